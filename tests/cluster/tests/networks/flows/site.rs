//! A cluster with a server and its clients, and every way from a client to that server.

use std::{
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    path::Path,
};

use cluster_tests::{
    Cluster, TaskLine, busybox_tar, line::shoal, program_tar, try_inside, wait_for,
};

use super::client::{Flow, HOST, Manner, Place, wait_all};

/// The manager. It gets the server only if an event needs another node.
pub(crate) const SPARE: usize = 0;
/// The node on which the server starts.
pub(crate) const HOME: usize = 1;
/// The node of the client task, which is also the one that external clients connect to.
pub(crate) const ENTRY: usize = 2;

pub(crate) const PORT: u16 = 7000;
const HOST_PORT: u16 = 7001;
pub(crate) const MESH_PORT: u16 = 7002;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// The service's name, which resolves to its virtual IP.
    Name,
    /// The task's own address, as with `tasks.NAME` or DNS round robin.
    Task,
    /// The routing mesh of another node. IPv6 clients pass through the proxy.
    Mesh,
    /// The routing mesh of the server's own node.
    HomeMesh,
    HostPort,
    Route,
    /// A connection that the server has opened to the client task.
    Back,
}

impl Way {
    /// Whether the client connects to the server's own machine.
    pub(crate) fn needs_home(self) -> bool {
        matches!(self, Self::HomeMesh | Self::HostPort)
    }
}

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    pub(crate) client: TaskLine,
}

impl Site {
    pub(crate) fn new(is_encrypted: bool) -> Self {
        let cluster = Cluster::formed(1, 2);
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("programs/flows.c");
        cluster.import("flows", |directory| program_tar(directory, &source));
        cluster.import("busybox", busybox_tar);

        let manager = cluster.host(SPARE);
        if is_encrypted {
            shoal(manager, "swarm update --encrypt");
        }
        shoal(manager, "network create --driver overlay --ipv6 back");
        shoal(
            manager,
            "service create --detach --name client --network back --stop-grace-period 0s \
             --constraint node.hostname==node3 busybox /bin/sleep 100000",
        );
        let client = cluster.wait_running(SPARE, "client", 1).remove(0);
        Self { cluster, client }
    }

    #[track_caller]
    pub(crate) fn shoal(&self, line: &str) {
        shoal(self.cluster.host(SPARE), line);
    }

    pub(crate) fn set_availability(&self, node: usize, availability: &str) {
        let name = Cluster::hostname(node);
        self.shoal(&format!("node update --availability {availability} {name}"));
    }

    /// Creates the service `server`, with a port in the routing mesh.
    pub(crate) fn create_server(&self, options: &str) {
        self.shoal(&format!(
            "service create --detach --name server --network back --restart-delay 1s {options} \
             --publish {MESH_PORT}:{PORT} --publish {MESH_PORT}:{PORT}/udp flows /program"
        ));
    }

    /// Starts one server on [`HOME`]. Returns it with flows of datagrams that began before it did.
    pub(crate) fn start_server(&self) -> (TaskLine, Vec<(Way, Flow)>) {
        self.set_availability(SPARE, "pause");
        let host_port = format!("--publish mode=host,published={HOST_PORT},target={PORT}");
        self.create_server(&format!(
            "--replicas 0 --constraint node.hostname!=node3 --route http://{HOST}:{PORT},drain=0s \
             {host_port} {host_port},protocol=udp"
        ));

        let mut flows = Vec::new();
        for way in [Way::Name, Way::Mesh, Way::HomeMesh, Way::HostPort] {
            for (label, from, to) in self.ends(way) {
                flows.push((way, Flow::datagrams(&label, &from, to)));
            }
        }
        let all = || flows.iter().map(|(_, flow)| flow);
        wait_all("datagrams without a task", all(), |_, seen| seen.sent > 3);

        self.shoal("service scale --detach server=1");
        let server = self.cluster.wait_running(SPARE, "server", 1).remove(0);
        wait_all("the first task's answers", all(), |_, seen| {
            seen.answers > 0
        });
        (server, flows)
    }

    /// Opens a connection of each kind on each way.
    pub(crate) fn connect(&self, server: &TaskLine) -> Vec<(Way, Flow)> {
        use Manner::{HalfClosed, Idle, Request, Sending, Waiting};

        let mut flows = Vec::new();
        let plain = [Idle, Waiting, HalfClosed, Sending];
        for (way, manners) in [
            // A router gives a half-closed WebSocket only a short time.
            (Way::Route, [Request, Idle, Waiting, Sending]),
            (Way::Name, plain),
            (Way::Task, plain),
            (Way::Mesh, plain),
            (Way::HomeMesh, plain),
            (Way::HostPort, plain),
        ] {
            for (label, from, to) in self.ends(way) {
                let connect = |manner| (way, Flow::connect(&label, &from, to, manner));
                flows.extend(manners.map(connect));
            }
        }

        for addr in self.resolve("tasks.client") {
            let listener = Place::of_task(&self.client).enter(|| TcpListener::bind((addr, 0)));
            let listener = listener.unwrap();
            let to = listener.local_addr().unwrap();
            // The test holds the server's end, so it is never closed, however the server ends.
            let stream = Place::of_task(server).enter(|| TcpStream::connect(to));
            let (stream, (accepted, _)) = (stream.unwrap(), listener.accept().unwrap());
            let label = format!("from the server to {to}");
            let held = Flow::over(&label, stream, Manner::Held, String::new());
            let accepted = Flow::over(&label, accepted, Waiting, String::new());
            flows.extend([(Way::Back, held), (Way::Back, accepted)]);
        }
        flows
    }

    /// Returns a label, the client's place and the address to connect to, for both IP versions.
    pub(crate) fn ends(&self, way: Way) -> [(String, Place, SocketAddr); 2] {
        let inside = |name| (Place::of_task(&self.client), self.resolve(name), PORT);
        let outside = |node, port| {
            let addrs = [
                self.cluster.addr(node).into(),
                self.cluster.addr6(node).into(),
            ];
            (Place::of_network(self.cluster.client()), addrs, port)
        };
        let (from, addrs, port) = match way {
            Way::Name => inside("server"),
            Way::Task | Way::Back => inside("tasks.server"),
            Way::Mesh => outside(ENTRY, MESH_PORT),
            Way::HomeMesh => outside(HOME, MESH_PORT),
            Way::HostPort => outside(HOME, HOST_PORT),
            Way::Route => outside(ENTRY, 80),
        };
        addrs.map(|addr| {
            let to = SocketAddr::new(addr, port);
            (format!("by {way:?} at {to}"), from.clone(), to)
        })
    }

    /// Waits until the name has an IPv4 and an IPv6 address in the client task.
    fn resolve(&self, name: &str) -> [IpAddr; 2] {
        ["a", "aaaa"].map(|kind| {
            let what = format!("an address of {name}");
            wait_for(&what, || self.look_up(name, kind), Option::is_some).unwrap()
        })
    }

    pub(crate) fn look_up(&self, name: &str, kind: &str) -> Option<IpAddr> {
        let kind = format!("-type={kind}");
        let text = try_inside(self.client.pid, &["nslookup", &kind, name]).stdout;
        // The address before the `Name:` line is that of the DNS server.
        let (_, answer) = text.split_once("Name:")?;
        answer.split_whitespace().find_map(|word| word.parse().ok())
    }
}
