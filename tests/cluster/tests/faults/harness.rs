//! Checks that the harness really injects and reverts each fault. Each daemon is a single-node
//! cluster.

use std::{fs::File, net::UdpSocket, path::Path, time::Duration};

use cluster_tests::{Cluster, Host, Network, is_alive, wait_for};
use nix::sched::{CloneFlags, setns};

const PORT: u16 = 8080;

fn serve(host: &Host) {
    let (addr, hostname) = ("127.0.0.1", "shoal/hello");
    host.shoal(&["swarm", "init", "--advertise-addr", addr]);
    let publish = ["--name", "hello", "--publish", "8080:80", hostname];
    host.shoal(&[&["service", "create", "--detach"], &publish[..]].concat());
    host.wait_running("hello", 1);
    let get = || host.get("http://127.0.0.1:8080/");
    wait_for("a response", get, Result::is_ok).unwrap();
}

/// Runs `act` on a thread inside of a network.
fn within<T: Send>(network: &Network, act: impl FnOnce() -> T + Send) -> T {
    let path = Path::new("/run/netns").join(network.name());
    std::thread::scope(|scope| {
        let inside = scope.spawn(|| {
            setns(File::open(path).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
            act()
        });
        inside.join().unwrap()
    })
}

/// Sends 1,000 datagrams, and returns the number that arrive.
fn delivered(cluster: &Cluster, from: usize, to: usize) -> usize {
    let address = (cluster.addr(to), 9000);
    let receiver = within(cluster.host(to).network(), || UdpSocket::bind(address)).unwrap();
    let sender = within(cluster.host(from).network(), || {
        UdpSocket::bind("0.0.0.0:0")
    })
    .unwrap();
    let mut buffer = [0; 8];
    let mut arrived = 0;
    for _ in 0..1000 {
        sender.send_to(b"x", address).unwrap();
        // Drain the socket, so that a full queue causes no additional loss.
        receiver.set_nonblocking(true).unwrap();
        arrived += std::iter::from_fn(|| receiver.recv(&mut buffer).ok()).count();
    }
    // Collect the datagrams that are still in flight.
    receiver.set_nonblocking(false).unwrap();
    let silence = Some(Duration::from_millis(200));
    receiver.set_read_timeout(silence).unwrap();
    arrived + std::iter::from_fn(|| receiver.recv(&mut buffer).ok()).count()
}

#[test]
fn the_test_harness_can_simulate_network_faults() {
    let cluster = Cluster::new(3);
    serve(cluster.host(2));
    let from = |i: usize| cluster.host(i).get(&cluster.url(2, PORT));
    let seen = wait_for(
        "an answer to the client",
        || cluster.client().get(&cluster.url(2, PORT)),
        Result::is_ok,
    );
    let client = format!("client: {}", cluster.client_addr());
    assert!(seen.as_ref().unwrap().contains(&client), "{seen:?}");
    assert!(from(0).is_ok() && from(1).is_ok());

    cluster.part(&[0], &[2]);
    assert!(from(1).is_ok());
    assert_eq!(delivered(&cluster, 0, 2), 0);
    assert_eq!(delivered(&cluster, 2, 0), 0);
    cluster.isolate(&[2]);
    assert_eq!(delivered(&cluster, 1, 2), 0);
    assert!(cluster.client().get(&cluster.url(2, PORT)).is_ok());
    cluster.heal();
    assert!(from(0).is_ok() && from(1).is_ok());

    cluster.cut_one_way(&[0], &[2]);
    assert_eq!(delivered(&cluster, 0, 2), 0);
    assert!(delivered(&cluster, 2, 0) > 0);
    cluster.heal();

    // Fill the ARP caches first, because a lost ARP request is retried slowly. At 50% loss, between
    // 300 and 700 of the 1,000 datagrams arrive.
    wait_for(
        "a first datagram",
        || delivered(&cluster, 0, 1),
        |n| *n > 900,
    );
    cluster.lose(50, &[0, 1, 2]);
    let half = delivered(&cluster, 0, 1);
    assert!((300..700).contains(&half), "{half} of 1000");
    cluster.heal();
    assert!(delivered(&cluster, 0, 1) > half);
}

#[test]
fn a_host_reboots_from_its_disk_after_a_power_cut() {
    let mut cluster = Cluster::new(2);
    let before = cluster.host(0).inventory();
    serve(cluster.host(0));
    serve(cluster.host(1));
    let pids = cluster.host(0).task_pids("hello");
    let others = cluster.host(1).task_pids("hello");
    let (daemon, supervisor) = (
        cluster.host(0).daemon_pid(),
        cluster.host(0).supervisor_pid(),
    );

    cluster.host_mut(0).cut_power();
    for pid in pids.iter().chain([&daemon, &supervisor]) {
        assert!(!is_alive(*pid), "{pid} is alive");
    }
    assert!(cluster.host(0).parent_cgroups().is_empty());
    assert!(!Path::new(&cluster.host(0).path("run")).exists());
    assert!(Path::new(&cluster.host(0).data_root()).exists());
    assert_eq!(cluster.host(1).task_pids("hello"), others);

    cluster.host_mut(0).boot();
    // The old PID is reported until the node has checked its tasks.
    wait_for(
        "another process of the task",
        || cluster.host(0).task_pids("hello"),
        |after| after.len() == 1 && *after != pids,
    );
    wait_for(
        "an answer",
        || cluster.host(1).get(&cluster.url(0, PORT)).is_ok(),
        |answered| *answered,
    );
    cluster.host(0).shoal(&["swarm", "leave", "--force"]);
    wait_for(
        "the containers' removal",
        || cluster.host(0).inventory().processes,
        |processes| processes.len() <= before.processes.len(),
    );
}

#[test]
fn a_frozen_daemon_does_not_respond_until_it_is_resumed() {
    let cluster = Cluster::new(1);
    let host = cluster.host(0);
    serve(host);
    let pids = host.task_pids("hello");
    host.freeze();
    // The length of the timeout does not matter, because a frozen daemon never responds.
    let ping = || {
        let socket = host.path("shoal.sock");
        let mut curl = host.in_network("curl");
        curl.args(["-sS", "--max-time", "1", "--unix-socket", &socket]);
        curl.arg("http://localhost/_ping").output().unwrap().status
    };
    assert!(!ping().success());
    assert!(host.get("http://127.0.0.1:8080/").is_ok());
    host.resume();
    wait_for("a response", ping, std::process::ExitStatus::success);
    assert_eq!(host.wait_running("hello", 1), pids);
}

#[test]
fn the_test_harness_can_simulate_a_full_disk_and_a_changed_clock() {
    let cluster = Cluster::with_hosts(1, |_, host| host.with_disk(256)?.with_clock());
    let host = cluster.host(0);
    serve(host);
    let time = || host.shoal(&["info", "--format", "{{.SystemTime}}"]);
    assert!(!time().starts_with("2001"), "{}", time());
    host.set_clock(1_000_000_000 - now());
    assert!(time().starts_with("2001-09-09"), "{}", time());
    host.set_clock(0);

    host.fill_disk();
    let more = ["service", "create", "--detach", "--name", "more"];
    let image = ["--replicas", "2", "shoal/hello"];
    let refused = host.try_shoal(&[&more[..], &image].concat());
    assert!(
        host.get("http://127.0.0.1:8080/").is_ok(),
        "the task stopped serving"
    );
    host.free_disk();
    if !refused.status.success() {
        host.shoal(&[&more[..], &image].concat());
    }
    host.wait_running("more", 2);
    host.wait_running("hello", 1);
}

fn now() -> i64 {
    let now = std::time::SystemTime::now();
    let since = now.duration_since(std::time::UNIX_EPOCH).unwrap();
    i64::try_from(since.as_secs()).unwrap()
}
