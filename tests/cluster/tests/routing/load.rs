//! No request fails while tasks are replaced, daemons are killed or upgraded, or other clients stall.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
};

use cluster_tests::{
    Cluster, Connections, DEADLINE, Load, another_build, binary, line::shoal, program_tar, wait_for,
};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Two routed services on a cluster, with requests to one and open WebSockets to the other through every node.
pub(crate) struct Site {
    cluster: Cluster,
    loads: Vec<Load>,
    websockets: Vec<TcpStream>,
    other_build: PathBuf,
    /// The directory of `other_build`. It is separate, because the harness attributes a process to
    /// a host if its command line names that host's directory.
    _directory: tempfile::TempDir,
}

impl Site {
    /// The application has no health check, starts in two seconds and exits at once on SIGTERM.
    pub(crate) fn start(managers: usize, workers: usize) -> Self {
        let cluster = Cluster::formed(managers, workers);
        // Under this load, an unoptimised daemon can take longer to restart than the default 4 s, after which its tasks are replaced.
        shoal(cluster.host(0), "swarm update --dispatcher-heartbeat 15s");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("programs/server.c");
        cluster.import("server", |directory| program_tar(directory, &source));
        for (name, replicas) in [("chat", 1), ("web", cluster.len())] {
            let route = format!("--route http://{name}.test:8000 --replicas {replicas}");
            shoal(
                cluster.host(0),
                &format!(
                    "service create -d --name {name} {route} --update-monitor 1ms server /program"
                ),
            );
        }
        cluster.wait_running(0, "chat", 1);
        cluster.wait_running(0, "web", cluster.len());
        let (mut loads, mut websockets) = (Vec::new(), Vec::new());
        for i in 0..cluster.len() {
            let (client, router) = (cluster.client(), SocketAddr::from((cluster.addr(i), 80)));
            for url in ["http://chat.test/", "http://web.test/"] {
                client.wait_routed(router.ip(), &[url]);
            }
            // The router may retry a GET request, but not a POST request that it has sent.
            for request in ["GET /", "POST /", "POST /slow"] {
                for connections in [Connections::New, Connections::Kept] {
                    loads.push(Load::routed(
                        client,
                        router,
                        "web.test",
                        request,
                        connections,
                    ));
                }
            }
            websockets.push(upgrade(client.connect(router, 1).unwrap().remove(0)));
        }
        let directory = tempfile::tempdir().unwrap();
        let other_build = another_build(directory.path()).unwrap();
        Self {
            cluster,
            loads,
            websockets,
            other_build,
            _directory: directory,
        }
    }

    pub(crate) fn update(&self, round: usize) {
        let order = ["stop-first", "start-first"][round % 2];
        shoal(
            self.cluster.host(0),
            &format!("service update --quiet --force --update-order {order} web"),
        );
    }

    pub(crate) fn kill_daemon(&mut self, round: usize) {
        let i = round % self.cluster.len();
        self.cluster.host_mut(i).kill_daemon();
        self.wait_for_quick_answers();
        self.cluster.host_mut(i).start();
        self.cluster.wait_ready(0, self.cluster.len());
    }

    /// Restarts a daemon with the other build, and waits until a router process runs that build
    /// too.
    pub(crate) fn upgrade(&mut self, round: usize) {
        let (i, turn) = (round % self.cluster.len(), round / self.cluster.len());
        let build = [self.other_build.clone(), binary()][turn % 2].clone();
        let host = self.cluster.host_mut(i);
        let before = host.router_pids();
        host.stop_daemon();
        host.set_binary(&build);
        host.start();
        wait_for(
            "a new router process",
            || host.router_pids(),
            |pids| pids.iter().any(|pid| !before.contains(pid)),
        );
        self.cluster.wait_ready(0, self.cluster.len());
        self.wait_for_quick_answers();
    }

    /// Opens connections that stall before the request, in its head, and in the TLS handshake.
    pub(crate) fn stall(&self, count: usize) -> Vec<TcpStream> {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
        let starts: [(u16, &[u8]); 4] = [
            (80, b""),
            (80, b"GET / HTTP/1.1\r\nHost: we"),
            (443, b""),
            (443, b"\x16\x03\x01"),
        ];
        let mut all = Vec::new();
        for (port, start) in starts {
            let router = SocketAddr::from((self.cluster.addr(0), port));
            for mut stream in self
                .cluster
                .client()
                .connect(router, count / starts.len())
                .unwrap()
            {
                stream.write_all(start).unwrap();
                all.push(stream);
            }
        }
        all
    }

    fn wait_for_quick_answers(&self) {
        let load = &self.loads[0];
        let before = load.answered();
        wait_for(
            "more answers",
            || load.answered(),
            |count| *count > before + 20,
        );
    }

    /// Checks that every request was answered, and that every WebSocket is still open.
    pub(crate) fn finish(self) {
        for load in &self.loads {
            load.stop();
        }
        for load in self.loads {
            let answers = load.finish();
            assert!(
                answers.failures.is_empty() && answers.answered > 0,
                "{answers:#?}"
            );
        }
        for mut websocket in self.websockets {
            let mut echo = [0; 4];
            websocket.write_all(b"ping").unwrap();
            websocket
                .read_exact(&mut echo)
                .expect("the WebSocket is open");
            assert_eq!(&echo, b"ping");
        }
    }
}

fn upgrade(mut stream: TcpStream) -> TcpStream {
    let request = "GET /echo HTTP/1.1\r\nHost: chat.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let (mut head, mut byte) = (String::new(), [0]);
    while !head.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte).unwrap();
        head.push(byte[0].into());
    }
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    stream
}

#[test]
fn the_router_stays_available_while_services_and_daemons_are_restarted() {
    let mut site = Site::start(1, 1);
    let _stalled = site.stall(5000);
    site.update(0);
    site.kill_daemon(1);
    site.upgrade(0);
    site.finish();
}

#[test]
fn a_task_shows_an_error_if_its_route_has_the_wrong_port() {
    let mut host = cluster_tests::Host::local();
    cluster_tests::line::load_busybox(&host);
    let options = "--health-cmd true --health-interval 100ms --stop-grace-period 0s --route http://web.test:8000";
    shoal(
        &host,
        &format!("service create -d --name web {options} busybox:1 busybox httpd -f -p 0.0.0.0:80"),
    );
    // The readiness probe continues even after a passed health check and a daemon restart.
    let containers = || shoal(&host, "ps --format {{.Status}}");
    wait_for("the health check", containers, |status| {
        status.contains("(healthy)")
    });
    host.kill_daemon();
    host.start();
    let status = || {
        shoal(
            &host,
            "service ps --no-trunc --format {{.CurrentState}}:{{.Error}} web",
        )
    };
    let shown = wait_for("the cause", status, |shown| shown.contains("not ready yet"));
    assert!(
        shown.starts_with("Starting") && shown.contains(":80, so check the route's port"),
        "{shown}"
    );
    let task = shoal(&host, "service ps -q web");
    shoal(
        &host,
        "service update -d --route-add http://web.test:80 web",
    );
    host.wait_running("web", 1);
    assert_eq!(shoal(&host, "service ps -q web"), task);
}
