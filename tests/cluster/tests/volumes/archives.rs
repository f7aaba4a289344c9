//! `volume export` and `volume import`: compression, other nodes, and exports that are interrupted.

use std::{
    fs,
    io::Read,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use cluster_tests::{
    Cluster, Host, binary,
    line::{load_busybox, refused, shoal, try_shoal},
    wait_for,
};

fn file(host: &Host, volume: &str, name: &str) -> PathBuf {
    Path::new(&host.data_root()).join(format!("volumes/{volume}/_data/{name}"))
}

/// Starts a container and a task, which append to their own files in the volume `data`.
pub(crate) fn host_with_writers() -> Host {
    let host = Host::local();
    load_busybox(&host);
    for (name, start) in [
        ("container", "run --detach --name writer -v data:/d"),
        (
            "task",
            "service create --detach --stop-grace-period 0s --mount source=data,target=/d",
        ),
    ] {
        let script = format!("while true; do echo row >>/d/{name}; sleep 0.05; done");
        let start: Vec<&str> = start.split(' ').collect();
        host.shoal(&[&start[..], &["busybox:1", "sh", "-c", &script]].concat());
    }
    wait_for_writes(&host);
    // This file exceeds the buffers between the daemon and the client's reader.
    let ballast = fs::File::create(file(&host, "data", "ballast")).unwrap();
    ballast.set_len(64 << 20).unwrap();
    host
}

#[track_caller]
pub(crate) fn wait_for_writes(host: &Host) {
    for name in ["container", "task"] {
        let size = || fs::metadata(file(host, "data", name)).map_or(0, |found| found.len());
        let before = size();
        wait_for(&format!("a write by the {name}"), size, |size| {
            *size > before
        });
    }
}

#[track_caller]
pub(crate) fn wait_state(host: &Host, state: &str) {
    let states = || shoal(host, "ps --format {{.State}}");
    wait_for(state, states, |states| states.lines().eq([state; 2]));
}

/// Starts an export, and stops reading its output after the first byte.
pub(crate) fn stalled_export(host: &Host) -> Child {
    let mut command = host.in_network(binary());
    command.args(["--host", &host.socket()]);
    command.args(["volume", "export", "--pause", "data"]);
    let mut export = command.stdout(Stdio::piped()).spawn().unwrap();
    let output = export.stdout.as_mut().unwrap();
    output.read_exact(&mut [0]).unwrap();
    wait_state(host, "paused");
    export
}

#[track_caller]
pub(crate) fn assert_fails(export: Child) {
    assert!(!export.wait_with_output().unwrap().status.success());
}

#[test]
fn killing_a_volume_export_resumes_the_paused_containers() {
    let mut host = host_with_writers();
    let mut export = stalled_export(&host);
    let second = format!("volume export --pause --output {} data", host.path("tar"));
    refused(&try_shoal(&host, &second), "paused for another export");
    export.kill().unwrap();
    assert_fails(export);
    wait_for_writes(&host);
    wait_state(&host, "running");

    let export = stalled_export(&host);
    host.kill_daemon();
    assert_fails(export);
    host.start();
    wait_for_writes(&host);
    wait_state(&host, "running");
    shoal(&host, "rm --force writer");
}

#[test]
fn a_gzipped_volume_archive_can_be_imported_on_another_node() {
    let cluster = Cluster::formed(1, 1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    shoal(manager, "volume create data");
    fs::write(file(manager, "data", "rows"), "order").unwrap();
    let (plain, cut) = (manager.path("data.tar"), manager.path("cut.tar.gz"));
    shoal(manager, &format!("volume export --output {plain} data"));

    // A device is not replaced, and the failure of the only write is reported.
    let full = manager.path("full");
    symlink("/dev/full", &full).unwrap();
    let export = try_shoal(manager, &format!("volume export --output {full} data"));
    refused(&export, "no space left on device");

    assert!(Command::new("gzip").arg(&plain).status().unwrap().success());
    let whole = format!("{plain}.gz");
    let import = |path: &str| {
        let line = format!("volume import --node node2 --input {path} copy");
        try_shoal(manager, &line)
    };

    refused(&import(&manager.data_root()), "is a directory");
    // Cut off only the gzip trailer, which holds the checksum and the length.
    let bytes = fs::read(&whole).unwrap();
    fs::write(&cut, &bytes[..bytes.len() - 8]).unwrap();
    refused(&import(&cut), "Error processing tar file");
    assert_eq!(shoal(worker, "volume ls --quiet"), "");

    import(&whole).success("import");
    assert_eq!(fs::read(file(worker, "copy", "rows")).unwrap(), b"order");
    assert_eq!(shoal(manager, "volume ls --quiet"), "data\n");
    let list = "volume ls --cluster --filter name=copy --format {{.Copies}}";
    assert_eq!(shoal(manager, list), "node2\n");
    refused(&import(&whole), "it is not empty");
}

#[test]
fn exec_waits_for_a_pause_of_the_engine_but_not_for_one_of_the_user() {
    let host = host_with_writers();
    let mut export = stalled_export(&host);
    std::thread::scope(|scope| {
        let exec = scope.spawn(|| shoal(&host, "exec writer echo ran"));
        // These requests give the exec time to find the container paused.
        for _ in 0..10 {
            wait_state(&host, "paused");
        }
        export.kill().unwrap();
        assert_eq!(exec.join().unwrap(), "ran\n");
    });
    assert_fails(export);
    wait_state(&host, "running");

    shoal(&host, "pause writer");
    refused(&try_shoal(&host, "exec writer true"), "is paused");
}

#[test]
fn an_export_is_of_one_instant_while_its_writers_keep_running() {
    let host = host_with_writers();
    let start = |options: &[&str]| {
        let mut command = host.in_network(binary());
        command
            .args(["--host", &host.socket(), "volume", "export", "data"])
            .args(options);
        let mut export = command.stdout(Stdio::piped()).spawn().unwrap();
        export
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0])
            .unwrap();
        export
    };
    let has_late_row = |export: Child| {
        let output = export.wait_with_output().unwrap();
        assert!(output.status.success());
        let end = &output.stdout[64 << 20..];
        end.windows(8).any(|text| text == b"late-row")
    };

    // Both readers stall in the ballast, which precedes the other files.
    let (instant, live) = (start(&[]), start(&["--live"]));
    wait_for_writes(&host);
    fs::write(file(&host, "data", "task"), "late-row").unwrap();
    assert_eq!([instant, live].map(has_late_row), [false, true]);

    // A volume without writers is read in place, so a new one spoils the archive.
    let service = shoal(&host, "service ls --quiet");
    shoal(&host, &format!("service rm {}", service.trim()));
    shoal(&host, "rm --force writer");
    wait_for("no writer", || shoal(&host, "ps --quiet"), String::is_empty);
    let export = start(&[]);
    shoal(&host, "run --rm -v data:/d busybox:1 touch /d/new");
    assert_fails(export);
}
