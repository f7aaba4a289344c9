//! With a mistyped, emptied or busy directory, a daemon neither takes over another daemon's
//! containers nor leaks its own.

use std::{
    fs::{self, File, Permissions},
    net::UdpSocket,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::Stdio,
    thread,
    time::Duration,
};

use cluster_tests::{Host, Network, binary, is_alive, send, wait_for};
use nix::{
    sched::{CloneFlags, setns},
    sys::signal::Signal,
};

fn serve(host: &Host) -> Vec<u32> {
    let words =
        "service create --quiet --detach --name web --replicas 2 --restart-delay 0s shoal/hello";
    host.shoal(&words.split(' ').collect::<Vec<_>>());
    host.wait_running("web", 2)
}

fn executable(host: &Host) -> PathBuf {
    fs::read_link(format!("/proc/{}/exe", host.daemon_pid())).unwrap()
}

/// Runs `shoal` in the host's directory, and asserts that it fails with `words`.
#[track_caller]
fn refused(host: &Host, shoal: &Path, command: &str, words: &str) {
    let mut run = host.in_network(shoal);
    run.args(command.split(' ')).current_dir(host.dir());
    let output = run.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && said.contains(words),
        "{run:?}: {output:?}"
    );
}

/// Empties the exec root, as a cleanup of `/run` would.
fn empty_exec_root(host: &Host) {
    let run = host.path("run");
    let mut find = host.in_network("find");
    find.args([&run, "-mindepth", "1", "-delete"]);
    // The mounted network namespaces cannot be deleted.
    find.stderr(Stdio::null()).status().unwrap();
    assert!(!Path::new(&host.path("run/supervisor.sock")).exists());
}

#[test]
fn the_directories_of_another_daemon_cannot_be_purged() {
    let mut host = Host::local();
    let pids = serve(&host);
    let shoal = executable(&host);
    // Imitate another daemon's data root.
    let other = host.dir().join("other");
    fs::create_dir(&other).unwrap();
    fs::write(other.join("instance"), "zzzzzz").unwrap();
    symlink(host.path("run"), host.path("link")).unwrap();

    let taken = "belongs to the daemon with --data-root";
    for exec in ["run", "run/", "./other/../run", "link"] {
        let purge = format!("purge --data-root other --exec-root {exec}");
        refused(&host, &shoal, &purge, taken);
    }
    for (roots, words) in [
        ("--data-root other --exec-root run/sub", "is inside"),
        ("--data-root other --exec-root /", "--exec-root"),
        ("--data-root other --exec-root data-root", "--exec-root"),
        ("--data-root data-root --exec-root run", "in use"),
        (
            "--data-root data-root --exec-root new",
            "were started with --exec-root",
        ),
        ("--data-root run --exec-root new", "--data-root"),
    ] {
        refused(&host, &shoal, &format!("purge {roots}"), words);
    }
    let second = "daemon --local -H unix://b.sock --pidfile b.pid --data-root new --exec-root run";
    refused(&host, &shoal, second, taken);
    assert_eq!(host.task_pids("web"), pids);

    // The commands are also refused when the daemon and the supervisor are dead.
    let supervisor = host.supervisor_pid();
    host.kill_daemon();
    send(supervisor, Signal::SIGKILL);
    refused(&host, &shoal, second, taken);
    refused(
        &host,
        &shoal,
        "purge --data-root other --exec-root run",
        taken,
    );
    assert!(!host.dir().join("new").exists(), "a directory was created");
    host.start();
    assert_eq!(host.wait_running("web", 2), pids);
}

#[test]
fn containers_are_replaced_after_the_runtime_directory_is_wiped() {
    let mut host = Host::local();
    let first = serve(&host);
    let shoal = executable(&host);
    let supervisor = host.supervisor_pid();
    cluster_tests::line::shoal(
        &host,
        "service create --detach --name published --publish 8099:80 shoal/hello",
    );
    let helpers = |host: &Host| [host.dns_pids(), host.proxy_pids()];
    let are_running = |pids: &[Vec<u32>; 2]| pids.iter().all(|pids| !pids.is_empty());
    let have_exited = |pids: &[Vec<u32>; 2]| pids.iter().all(Vec::is_empty);
    wait_for("the resolver and the proxy", || helpers(&host), are_running);
    host.stop_daemon();
    empty_exec_root(&host);
    wait_for("their exit", || helpers(&host), have_exited);
    let second = "daemon --local -H unix://b.sock --pidfile b.pid --data-root new --exec-root run";
    refused(
        &host,
        &shoal,
        second,
        "belongs to the daemon with --data-root",
    );
    assert!(first.iter().all(|pid| is_alive(*pid)));

    host.start();
    let second = wait_for(
        "new containers",
        || host.task_pids("web"),
        |pids| pids.len() == 2 && !pids.iter().any(|pid| first.contains(pid)),
    );
    assert!(!is_alive(supervisor), "the old supervisor still runs");
    assert!(!first.iter().any(|pid| is_alive(*pid)));

    let supervisor = host.supervisor_pid();
    empty_exec_root(&host);
    host.purge().unwrap();
    wait_for("their successors' exit", || helpers(&host), have_exited);
    let left = [supervisor].into_iter().chain(second);
    let left: Vec<u32> = left.filter(|pid| is_alive(*pid)).collect();
    assert!(left.is_empty(), "{left:?}");
    assert!(!host.dir().join("run").exists() && !fs::exists(host.data_root()).unwrap());
}

/// Binds a DNS server socket that never responds.
fn silent_name_server(network: &Network) -> UdpSocket {
    let path = Path::new("/run/netns").join(network.name());
    let server = thread::spawn(|| {
        setns(File::open(path).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
        UdpSocket::bind("127.0.0.1:53").unwrap()
    });
    let server = server.join().unwrap();
    server
        .set_read_timeout(Some(Duration::from_mins(1)))
        .unwrap();
    server
}

#[test]
fn a_hanging_dns_lookup_does_not_delay_daemon_shutdown() {
    let mut host = Host::new().unwrap();
    let name_server = silent_name_server(host.network());
    // The daemon sees a resolv.conf of its own.
    let (resolver, wrapper) = (host.path("resolv.conf"), host.path("wrapper"));
    let shoal = binary();
    fs::write(&resolver, "nameserver 127.0.0.1\noptions timeout:30\n").unwrap();
    let script = format!(
        "#!/bin/sh\nexec unshare --mount sh -c 'mount --bind {resolver} /etc/resolv.conf && exec \"$@\"' sh {} \"$@\"\n",
        shoal.display()
    );
    fs::write(&wrapper, script).unwrap();
    fs::set_permissions(&wrapper, Permissions::from_mode(0o755)).unwrap();
    host.set_binary(Path::new(&wrapper));
    host.start();
    host.set_binary(&shoal);

    let mut pull = host.in_network(&shoal);
    pull.args(["--host", &host.socket(), "pull", "registry.invalid/x"]);
    let pull = pull.stdout(Stdio::null()).stderr(Stdio::null());
    let mut pull = pull.spawn().unwrap();
    name_server.recv(&mut [0; 512]).unwrap();
    let daemon = host.daemon_pid();
    send(daemon, Signal::SIGTERM);
    // Purge without waiting for the daemon to exit. It gives up sooner than the DNS lookup would.
    let (data, exec) = (host.data_root(), host.path("run"));
    let purged = host.try_shoal(&["purge", "--data-root", &data, "--exec-root", &exec]);
    purged.success("purge right after the daemon was told to stop");
    assert!(!is_alive(daemon));
    pull.wait().unwrap();
}
