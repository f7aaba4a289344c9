//! A daemon that an ordinary user starts with `--rootless`.

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::{TcpListener, TcpStream, UdpSocket},
    os::unix::fs::{MetadataExt, symlink},
    thread,
};

use cluster_tests::{
    DEADLINE, Host, is_alive,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    send, wait_for,
};
use nix::{
    sched::{CloneFlags, setns},
    sys::signal::Signal,
};

/// The host's address. pasta needs an interface with a default route.
pub(crate) const ADDRESS: &str = "192.0.2.2";
const CONNECT: &str = "ip link add eth0 type veth peer name switch; ip link set switch up; \
    ip link set eth0 up; ip address add 192.0.2.2/24 dev eth0; ip route add default via 192.0.2.1";

fn run_script(host: &Host, script: &str) {
    let status = host.in_network("sh").args(["-ec", script]).status();
    assert!(status.unwrap().success(), "{script}");
}

/// Starts a daemon, and moves the calling thread to the host's network.
pub(crate) fn start() -> Host {
    let mut host = Host::rootless().unwrap();
    run_script(&host, CONNECT);
    host.start();
    load_busybox(&host);

    let network = File::open(format!("/run/netns/{}", host.netns())).unwrap();
    setns(network, CloneFlags::CLONE_NEWNET).unwrap();
    host
}

fn in_container(host: &Host, flags: &str, script: &str) -> String {
    let words = format!("run --rm {flags} sh -ec");
    host.shoal(&words.split_whitespace().chain([script]).collect::<Vec<_>>())
}

#[track_caller]
fn page(host: &Host, address: &str) -> String {
    let url = format!("http://{address}/");
    wait_for(&url, || host.get(&url), Result::is_ok).unwrap()
}

#[track_caller]
fn wait_for_status(host: &Host, text: &str) {
    wait_for(
        text,
        || try_shoal(host, "status").stdout,
        |seen| seen.contains(text),
    );
}

#[test]
fn an_ordinary_user_builds_and_deploys_a_project_with_https() {
    let host = start();
    shoal(&host, "swarm init");
    run_script(
        &host,
        "echo 80 >/proc/sys/net/ipv4/ip_unprivileged_port_start",
    );

    // Replacing a lower layer's directory needs overlayfs's extended attributes.
    let dockerfile = "FROM busybox:1\nRUN mkdir /www && touch /www/old\n\
        RUN rm -r /www && mkdir /www && touch /www/new\n\
        RUN ls /www >/list && mv /list /www/index.html\nUSER www\nCMD [\"httpd\", \"-fh\", \"/www\"]";
    let project = "{name: site, services: {web: {build: ., ports: ['8080:80'], \
        x-routes: ['site.localhost:80'], deploy: {replicas: 2}}}}";
    fs::create_dir(host.path("site")).unwrap();
    fs::write(host.path("site/Dockerfile"), dockerfile).unwrap();
    fs::write(host.path("site/compose.yaml"), project).unwrap();
    host.shoal(&["deploy", "--yes", "--file", &host.path("site/compose.yaml")]);

    assert_eq!(page(&host, "127.0.0.1:8080"), "new\n");
    let ca = host.path("ca.pem");
    fs::write(&ca, shoal(&host, "router ca")).unwrap();
    run_script(
        &host,
        &format!("curl -fsS --cacert {ca} https://site.localhost | grep -x new"),
    );
    let process = fs::metadata(format!("/proc/{}", host.wait_running("site_web", 2)[0]));
    assert_eq!(process.unwrap().uid(), 3_000_032);
    assert_eq!(shoal(&host, "exec site_web.1 id -u"), "33\n");
    let doctor = try_shoal(&host, "doctor");
    if !doctor.status.success() {
        // The machine's pasta may be outdated.
        refused(&doctor, "1 difference found");
        contains_all(&doctor.stdout, &["Upgrade the package passt"]);
    }

    // The user's client finds the socket in the runtime directory.
    fs::create_dir(host.path("runtime")).unwrap();
    symlink(host.path("run"), host.path("runtime/shoal")).unwrap();
    symlink(host.path("shoal.sock"), host.path("run/shoal.sock")).unwrap();
    let info = host
        .as_daemon_user()
        .args(["info", "--format={{.SecurityOptions}}"])
        .output()
        .unwrap();
    contains_all(&String::from_utf8_lossy(&info.stdout), &["rootless"]);
}

#[test]
fn rootless_ports_are_published_on_exactly_their_addresses() {
    let host = start();
    let ports = format!("-p 127.0.0.1:8001:80 -p {ADDRESS}:8002:80 -p 8003:80");
    shoal(&host, &format!("run -d --name web {ports} shoal/hello"));
    for open in [
        "127.0.0.1:8001",
        "192.0.2.2:8002",
        "192.0.2.2:8003",
        "[::1]:8003",
    ] {
        page(&host, open);
    }
    for closed in ["192.0.2.2:8001", "127.0.0.1:8002"] {
        TcpStream::connect(closed).unwrap_err();
    }

    let _other = TcpListener::bind("0.0.0.0:8004").unwrap();
    for (port, reason) in [
        ("8003:80", "already allocated"),
        ("8004:80", "in use"),
        ("81:80", "ip_unprivileged_port_start=81"),
        ("8005:80/sctp", "cannot publish SCTP"),
    ] {
        let output = try_shoal(&host, &format!("run -d -p {port} shoal/hello"));
        contains_all(&output.refusal(port), &[reason]);
    }

    shoal(&host, "restart web");
    page(&host, "127.0.0.1:8003");
    shoal(&host, "rm --force web");
    wait_for(
        "the port to be free",
        || TcpListener::bind("0.0.0.0:8003"),
        Result::is_ok,
    )
    .unwrap();
}

#[test]
fn rootless_containers_reach_the_network_but_not_the_hosts_loopback_interface() {
    let host = start();
    let server = TcpListener::bind((ADDRESS, 9000)).unwrap();
    let name_server = UdpSocket::bind("127.0.0.53:53").unwrap();
    name_server.set_read_timeout(Some(DEADLINE)).unwrap();
    let private = TcpListener::bind("127.0.0.1:9001").unwrap();
    private.set_nonblocking(true).unwrap();

    thread::spawn(move || {
        let (mut stream, _) = server.accept().unwrap();
        assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
        stream
            .write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 7\r\n\r\noutside")
            .unwrap();
    });
    let flags = "--add-host up:host-gateway busybox:1";
    assert_eq!(in_container(&host, flags, "wget -qO- up:9000"), "outside");

    thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, client)) = name_server.recv_from(&mut query) {
            // The reply is the query with the flags of NXDOMAIN.
            query[2..4].copy_from_slice(&[0x81, 0x83]);
            name_server.send_to(&query[..length], client).unwrap();
        }
    });
    let reply = in_container(&host, "busybox:1", "nslookup -type=a outside.test. || true");
    contains_all(&reply, &["NXDOMAIN"]);

    // These are the gateway and the address of the daemon's namespace.
    in_container(
        &host,
        "busybox:1",
        "nc -w 1 192.0.0.5 9001 || nc -w 1 192.0.0.6 9001 || true",
    );
    refused(
        &try_shoal(&host, "pull localhost:9001/app"),
        "cannot reach the host's localhost",
    );
    private.accept().unwrap_err();
}

#[test]
fn a_rootless_daemon_enforces_a_setting_or_refuses_it() {
    let host = start();
    let hog = "run --name hog -m 16m --memory-swap 16m busybox:1 dd if=/dev/zero of=/dev/null bs=64M count=1";
    assert_eq!(try_shoal(&host, hog).status.code(), Some(137));

    for (line, reason) in [
        (
            "create --cpuset-cpus 0 busybox:1",
            "cpuset is not delegated",
        ),
        ("update --cpuset-cpus 0 hog", "cpuset is not delegated"),
        ("create --ulimit nofile=-1 busybox:1", "own hard limit"),
        ("create --network host busybox:1", "the host's network"),
        ("run --user 70000 busybox:1 id", "/etc/subuid"),
        ("run --group-add 70000 busybox:1 id", "/etc/subgid"),
        ("create --pid host busybox:1", "PID namespace"),
        (
            "create --device /dev/zero:/dev/z:r busybox:1",
            "restricted access",
        ),
        ("network create -d macvlan lan", "without root"),
        (
            "swarm join --token SWMTKN-1-0abc-9z 192.0.2.2",
            "rootless daemon cannot join",
        ),
    ] {
        contains_all(&try_shoal(&host, line).refusal(line), &[reason]);
    }

    shoal(&host, "swarm init");
    let protected = "service create -d --mount source=data,target=/v,volume-label=shoal.protect=true shoal/hello";
    refused(&try_shoal(&host, protected), "cannot mount btrfs");

    let on_host = "service create -d --network host shoal/hello";
    refused(&try_shoal(&host, on_host), "the host's network");

    let file = host.path("compose.yaml");
    fs::write(
        &file,
        "{name: low, services: {web: {image: shoal/hello, ports: ['81:80']}}}",
    )
    .unwrap();
    let deployed = host.try_shoal(&["deploy", "--yes", "--file", &file]);
    refused(&deployed, "ip_unprivileged_port_start=81");
    wait_for_status(&host, "ip_unprivileged_port_start=81");
    run_script(
        &host,
        "echo 81 >/proc/sys/net/ipv4/ip_unprivileged_port_start",
    );
    page(&host, "127.0.0.1:81");
}

#[test]
fn rootless_containers_survive_crashes_and_never_run_twice() {
    let mut host = start();
    shoal(
        &host,
        "run -d --name web --restart always -p 8080:80 shoal/hello",
    );
    let pid_of = |host: &Host| -> u32 {
        shoal(host, "inspect -f {{.State.Pid}} web")
            .trim()
            .parse()
            .unwrap()
    };
    let first = pid_of(&host);

    host.kill_daemon();
    page(&host, "127.0.0.1:8080");
    host.start();
    assert_eq!(pid_of(&host), first);

    let forwarder = host.forwarder_pids()[0];
    send(forwarder, Signal::SIGKILL);
    wait_for("its exit", || is_alive(forwarder), |is_alive| !is_alive);
    page(&host, "127.0.0.1:8080");

    // The namespaces end with the last helper, so the next daemon must replace the container.
    host.kill_daemon();
    let kill_helpers = || {
        let mut helpers = host.user_pids();
        helpers.retain(|pid| *pid != first);
        for pid in &helpers {
            send(*pid, Signal::SIGKILL);
        }
        helpers
    };
    wait_for("the helpers to exit", kill_helpers, Vec::is_empty);
    assert!(is_alive(first));
    host.start();
    page(&host, "127.0.0.1:8080");
    assert!(!is_alive(first));

    let as_root = [
        "purge",
        "--data-root",
        &host.data_root(),
        "--exec-root",
        &host.path("run"),
    ];
    refused(&host.try_shoal(&as_root), "belongs to a rootless daemon");
    host.purge().unwrap();
    wait_for("all processes to exit", || host.user_pids(), Vec::is_empty);
    assert!(!fs::exists(host.data_root()).unwrap());
}

#[test]
fn more_subordinate_ids_apply_after_a_restart_without_containers() {
    let mut host = start();
    let high = "run --rm --user 70000 busybox:1 id -u";
    shoal(&host, "run -d --name web shoal/hello");
    fs::write(host.path("subids"), "nobody:3000000:100000\n").unwrap();

    host.kill_daemon();
    host.start();
    contains_all(
        &try_shoal(&host, high).refusal(high),
        &["stop all containers"],
    );

    shoal(&host, "rm --force web");
    host.stop_daemon();
    host.start();
    assert_eq!(shoal(&host, high), "70000\n");
}

#[test]
fn a_rootless_daemon_restores_a_backup_with_its_owners() {
    let host = start();
    shoal(&host, "swarm init");
    let (target, file) = (host.path("backups"), host.path("recovery"));
    run_script(&host, &format!("install -d -o nobody -g nogroup {target}"));
    shoal(
        &host,
        &format!("backup init {target} --recovery-file {file}"),
    );
    shoal(
        &host,
        "service create -d --name db --mount source=data,target=/v shoal/hello",
    );
    host.wait_running("db", 1);
    in_container(
        &host,
        "-v data:/v busybox:1",
        "echo row >/v/f; chown 70:71 /v/f",
    );

    shoal(&host, "backup run data");
    shoal(&host, "volume restore data --from latest --as copy");
    let restored = in_container(
        &host,
        "-v copy:/v busybox:1",
        "cat /v/f; stat -c %u:%g /v/f",
    );
    assert_eq!(restored, "row\n70:71\n");
}

#[test]
fn a_rootless_node_sees_the_pages_and_data_of_a_project() {
    let host = start();
    shoal(&host, "swarm init");
    crate::project::checks::assert_facts_are_seen(host);
}
