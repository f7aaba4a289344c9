//! `shoal oci` as a replacement for runc, called the way containerd and Podman call it.

use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

use cluster_tests::{binary, busybox_tar, is_alive, send, wait_for};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

/// An OCI bundle. Its containers are deleted on drop.
struct Bundle {
    directory: tempfile::TempDir,
}

impl Bundle {
    /// Creates a bundle that runs a shell script.
    fn new(script: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        busybox_tar(directory.path()).unwrap();
        let bundle = Self { directory };
        assert!(bundle.runtime(&["spec"]).status.success());
        bundle.change(|spec| {
            spec["process"]["terminal"] = json!(false);
            spec["process"]["args"] = json!(["sh", "-c", script]);
            spec["linux"]["cgroupsPath"] = json!(format!("{}/box", bundle.parent()));
        });
        bundle
    }

    /// Returns the parent cgroup of the bundle's containers.
    fn parent(&self) -> String {
        let name = self.directory.path().file_name().unwrap().to_str().unwrap();
        format!("/shoal-test-oci/{}", name.trim_start_matches('.'))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn change(&self, change: impl FnOnce(&mut Value)) {
        let path = self.path("config.json");
        let mut spec = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        change(&mut spec);
        fs::write(path, spec.to_string()).unwrap();
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(binary());
        let (root, log) = (self.path("state"), self.path("log"));
        command.args(["oci", "--log-format", "json", "--log"]);
        command.arg(log).arg("--root").arg(root).args(words);
        command
            .current_dir(self.directory.path())
            .stdin(Stdio::null());
        command
    }

    fn runtime(&self, words: &[&str]) -> Output {
        self.command(words).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its output without waiting for background
    /// processes.
    fn done(&self, words: &[&str]) -> String {
        let output = File::create(self.path("output")).unwrap();
        let errors = File::create(self.path("errors")).unwrap();
        let status = self.command(words).stdout(output).stderr(errors).status();
        let said = |name| fs::read_to_string(self.path(name)).unwrap();
        assert!(status.unwrap().success(), "{words:?}: {}", said("errors"));
        said("output")
    }

    /// Runs a command that must fail, and returns its exit code and logged error.
    fn failure(&self, words: &[&str]) -> (i32, String) {
        let _ = fs::remove_file(self.path("log"));
        let output = self.runtime(words);
        let log = fs::read_to_string(self.path("log")).unwrap();
        let line: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
        assert_eq!(line["level"], "error");
        assert!(line["time"].as_str().unwrap().ends_with('Z'));
        let message = line["msg"].as_str().unwrap().to_owned();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(said.trim_end(), message);
        (output.status.code().unwrap(), message)
    }

    fn state(&self, id: &str) -> Value {
        serde_json::from_str(&self.done(&["state", id])).unwrap()
    }

    fn await_status(&self, id: &str, status: &str) {
        wait_for(
            status,
            || self.state(id)["status"].clone(),
            |now| now == status,
        );
    }

    /// Returns the cgroups and state files that containers have left behind.
    fn remains(&self) -> Vec<PathBuf> {
        let trees = fs::read_dir("/sys/fs/cgroup").unwrap();
        let trees = trees.map(|entry| entry.unwrap().path());
        let parent = self.parent();
        let groups = trees
            .chain([PathBuf::from("/sys/fs/cgroup")])
            .map(|tree| tree.join(parent.trim_start_matches('/')));
        let places = groups.chain([self.path("state")]);
        let entries = places
            .filter_map(|place| fs::read_dir(place).ok())
            .flatten();
        let directories = entries.map(|entry| entry.unwrap().path());
        directories.filter(|path| path.is_dir()).collect()
    }
}

impl Drop for Bundle {
    fn drop(&mut self) {
        let list = self.runtime(&["list", "--quiet"]);
        for id in String::from_utf8_lossy(&list.stdout).lines() {
            self.runtime(&["delete", "--force", id]);
        }
        let trees = fs::read_dir("/sys/fs/cgroup")
            .into_iter()
            .flatten()
            .flatten();
        let trees = trees.map(|entry| entry.path());
        for tree in trees.chain([PathBuf::from("/sys/fs/cgroup")]) {
            let own = tree.join(self.parent().trim_start_matches('/'));
            if fs::remove_dir(&own).is_ok() {
                // This fails if other tests still have cgroups there.
                let _ = fs::remove_dir(own.parent().unwrap());
            }
        }
    }
}

#[test]
fn the_oci_runtime_cli_supports_the_whole_container_lifecycle() {
    let bundle = Bundle::new("echo $$ >/tmp/ran; exec sleep 1000");
    bundle.change(|spec| spec["root"]["readonly"] = json!(false));
    bundle.done(&["create", "--pid-file", "pid", "box"]);
    let pid: u32 = fs::read_to_string(bundle.path("pid"))
        .unwrap()
        .parse()
        .unwrap();
    let state = bundle.state("box");
    let expected = json!({
        "ociVersion": "1.2.0", "id": "box", "pid": pid, "status": "created", "owner": "root",
        "bundle": bundle.directory.path(), "rootfs": bundle.path("rootfs"), "created": state["created"],
    });
    assert_eq!(state, expected);
    let ran = bundle.path("rootfs/tmp/ran");
    assert!(!ran.exists());
    assert_eq!(
        bundle.failure(&["create", "box"]).1,
        "create failed: container with given ID already exists"
    );

    bundle.done(&["start", "box"]);
    assert_eq!(bundle.state("box")["status"], "running");
    let written = || fs::read_to_string(&ran).unwrap_or_default();
    wait_for("the program's PID", written, |text| text == "1\n");
    let again = bundle.failure(&["start", "box"]);
    assert_eq!(
        again,
        (1, "cannot start an already running container".to_owned())
    );
    let deleted = bundle.failure(&["delete", "box"]);
    assert_eq!(
        deleted,
        (
            1,
            "cannot delete container box that is not stopped: running".to_owned()
        )
    );

    let entered = bundle.runtime(&[
        "exec",
        "--env",
        "A=7",
        "--cwd",
        "/tmp",
        "box",
        "sh",
        "-c",
        "pwd; hostname; exit $A",
    ]);
    assert_eq!(String::from_utf8(entered.stdout).unwrap(), "/tmp\nshoal\n");
    assert_eq!(entered.status.code(), Some(7));
    let missing = bundle.failure(&["exec", "box", "frob"]);
    let expected = "exec failed: unable to start container process: exec: \"frob\": executable file not found in $PATH";
    assert_eq!(missing, (255, expected.to_owned()));
    bundle.done(&[
        "exec",
        "--detach",
        "--pid-file",
        "second",
        "box",
        "sleep",
        "1000",
    ]);
    let second: u32 = fs::read_to_string(bundle.path("second"))
        .unwrap()
        .parse()
        .unwrap();
    let pids: Vec<u32> =
        serde_json::from_str(&bundle.done(&["ps", "--format", "json", "box"])).unwrap();
    let mut expected = vec![pid, second];
    expected.sort_unstable();
    assert_eq!(pids, expected);

    bundle.done(&["pause", "box"]);
    assert_eq!(bundle.state("box")["status"], "paused");
    assert!(
        bundle
            .failure(&["exec", "box", "true"])
            .1
            .contains("paused container")
    );
    bundle.done(&["resume", "box"]);
    let list: Value = serde_json::from_str(&bundle.done(&["list", "--format", "json"])).unwrap();
    assert_eq!(list[0]["status"], "running");

    bundle.done(&["kill", "box", "KILL"]);
    bundle.await_status("box", "stopped");
    wait_for(
        "the end of the PID namespace",
        || is_alive(second),
        |alive| !alive,
    );
    let killed = bundle.failure(&["kill", "box", "KILL"]);
    assert_eq!(killed, (1, "container not running".to_owned()));
    bundle.done(&["delete", "box"]);
    for command in ["delete", "state", "start", "kill"] {
        let (code, message) = bundle.failure(&[command, "box"]);
        assert_eq!((code, message.as_str()), (1, "container does not exist"));
    }
    bundle.done(&["delete", "--force", "box"]);
    assert_eq!(bundle.remains(), [] as [PathBuf; 0]);
}

#[test]
fn the_oci_runtime_returns_the_container_output_and_exit_code() {
    let bundle = Bundle::new("cat; echo oh >&2; cat /proc/self/fd/3; kill -TERM $$");
    // PID 1 ignores a signal from itself, so use the host's PID namespace.
    bundle.change(|spec| {
        let namespaces = spec["linux"]["namespaces"].as_array_mut().unwrap();
        namespaces.retain(|namespace| namespace["type"] != "pid");
    });
    fs::write(bundle.path("given"), "kept").unwrap();
    let command = bundle.command(&["run", "--preserve-fds", "1", "box"]);
    // Pass a file descriptor through a shell redirection.
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "exec \"$0\" \"$@\" 3<given"])
        .arg(command.get_program());
    shell
        .args(command.get_args())
        .current_dir(bundle.directory.path());
    let mut run = shell
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    run.stdin.take().unwrap().write_all(b"typed ").unwrap();
    let output = run.wait_with_output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "typed kept");
    assert_eq!(String::from_utf8(output.stderr).unwrap(), "oh\n");
    assert_eq!(output.status.code(), Some(128 + 15));
    assert_eq!(bundle.remains(), [] as [PathBuf; 0]);
}

#[test]
fn the_oci_runtime_forwards_signals_to_the_container() {
    let bundle =
        Bundle::new("trap 'echo got; exit 5' USR1; echo ready; while :; do sleep 0.01; done");
    let mut run = bundle
        .command(&["run", "box"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = [0; 6];
    let mut output = run.stdout.take().unwrap();
    output.read_exact(&mut said).unwrap();
    send(run.id(), Signal::SIGUSR1);
    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "got\n");
    assert_eq!(run.wait().unwrap().code(), Some(5));
}

/// Receives terminals on a console socket, one at a time, and relays their input and output.
struct Console {
    socket: PathBuf,
    python: Child,
}

impl Console {
    /// Binds a relative path, because the full path may be too long for a socket address.
    fn listen(socket: &Path) -> Self {
        let script = "\
import os, socket, sys, threading
os.chdir(sys.argv[1])
listener = socket.socket(socket.AF_UNIX)
listener.bind('unready')
listener.listen()
os.rename('unready', sys.argv[2])
connection, _ = listener.accept()
_, fds, _, _ = socket.recv_fds(connection, 100, 1)
def copy(source, target):
    try:
        while data := os.read(source, 4096):
            os.write(target, data)
    except OSError:
        pass
threading.Thread(target=copy, args=(0, fds[0]), daemon=True).start()
copy(fds[0], 1)
";
        let python = Command::new("python3")
            .args(["-c", script])
            .arg(socket.parent().unwrap())
            .arg(socket.file_name().unwrap())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        wait_for("the socket", || socket.exists(), |is_there| *is_there);
        Self {
            socket: socket.to_owned(),
            python,
        }
    }

    fn word(&self) -> &str {
        self.socket.to_str().unwrap()
    }

    fn type_in(&mut self, text: &str) {
        let stdin = self.python.stdin.as_mut().unwrap();
        stdin.write_all(text.as_bytes()).unwrap();
    }

    /// Reads the terminal's output until it contains `text`.
    fn read_until(&mut self, text: &str) -> String {
        let mut shown = String::new();
        let mut buffer = [0; 256];
        while !shown.contains(text) {
            let count = self.python.stdout.as_mut().unwrap().read(&mut buffer);
            let count = count.unwrap();
            assert!(count > 0, "{text:?} is not in {shown:?}");
            shown.push_str(&String::from_utf8_lossy(&buffer[..count]));
        }
        shown
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        let _ = self.python.kill();
        let _ = self.python.wait();
    }
}

#[test]
fn the_oci_runtime_sends_the_container_pty_to_the_console_socket() {
    let bundle = Bundle::new(
        "tty; stty size; test -c /dev/console && read word && echo $word-$word; sleep 1000",
    );
    let refused = bundle.failure(&["create", "--console-socket", "none", "box"]);
    assert!(
        refused.1.contains("requires a process with a terminal"),
        "{refused:?}"
    );
    bundle.change(|spec| {
        spec["process"]["terminal"] = json!(true);
        spec["process"]["consoleSize"] = json!({"height": 33, "width": 77});
    });
    let refused = bundle.failure(&["create", "box"]);
    assert!(refused.1.contains("--console-socket"), "{refused:?}");
    // This path is too long for a socket address.
    let deep = bundle.path(&"d".repeat(120));
    fs::create_dir(&deep).unwrap();
    let mut first = Console::listen(&deep.join("first"));
    bundle.done(&["create", "--console-socket", first.word(), "box"]);
    bundle.done(&["start", "box"]);
    let shown = first.read_until("33 77");
    assert!(shown.contains("/dev/pts/0"), "{shown}");
    first.type_in("hey\n");
    first.read_until("hey-hey");

    let mut second = Console::listen(&bundle.path("second"));
    let process = json!({
        "args": ["sh"], "cwd": "/tmp", "terminal": true, "env": ["PATH=/bin", "PS1=> "],
        "user": {"uid": 33, "gid": 34, "additionalGids": [7]},
    });
    fs::write(bundle.path("process.json"), process.to_string()).unwrap();
    let words = [
        "exec",
        "--detach",
        "--process",
        "process.json",
        "--console-socket",
    ];
    bundle.done(&[&words[..], &[second.word(), "box"]].concat());
    second.type_in("id -u; id -G; pwd; tty\n");
    let shown = second.read_until("/dev/pts/1");
    for line in ["33\r\n", "34 7\r\n", "/tmp\r\n"] {
        assert!(shown.contains(line), "{shown:?}");
    }
}

#[test]
fn the_runtime_runs_oci_hooks_in_the_specified_order() {
    let bundle = Bundle::new("echo program >>/tmp/order");
    let order = bundle.path("rootfs/tmp/order");
    bundle.change(|spec| {
        spec["root"]["readonly"] = json!(false);
        // Container hooks run in the container's namespaces. The last one also runs in its root.
        let hook = |name: &str, file: &Path| {
            let script = format!("grep -o '\"status\":\"[a-z]*' | sed 's/.*\"/{name} /' >>{}", file.display());
            json!([{"path": "/bin/sh", "args": ["sh", "-c", script], "env": ["PATH=/bin:/usr/bin"]}])
        };
        spec["hooks"] = json!({
            "prestart": hook("prestart", &order),
            "createRuntime": hook("createRuntime", &order),
            "createContainer": hook("createContainer", &order),
            "startContainer": hook("startContainer", Path::new("/tmp/order")),
            "poststart": [{"path": "/bin/true"}],
            "poststop": hook("poststop", &order),
        });
    });
    assert!(bundle.runtime(&["run", "box"]).status.success());
    let expected = "prestart creating\ncreateRuntime creating\ncreateContainer creating\n\
        startContainer created\nprogram\npoststop stopped\n";
    assert_eq!(fs::read_to_string(&order).unwrap(), expected);
    bundle.change(|spec| {
        spec["hooks"]["createRuntime"] =
            json!([{"path": "/bin/sh", "args": ["sh", "-c", "echo no >&2; exit 1"]}]);
    });
    let (code, message) = bundle.failure(&["create", "box"]);
    assert_eq!(code, 1);
    assert!(
        message.contains("createRuntime hook /bin/sh: exit status: 1, output: no"),
        "{message}"
    );
    assert_eq!(bundle.remains(), [] as [PathBuf; 0]);
}

#[test]
fn a_user_namespace_maps_root_to_the_configured_host_uid() {
    let bundle = Bundle::new(
        "id -u; touch /tmp/made; echo x >/dev/null; echo 1 >/proc/sys/net/ipv4/ip_forward; exec sleep 1000",
    );
    bundle.change(|spec| {
        spec["root"]["readonly"] = json!(false);
        spec["linux"]["readonlyPaths"] = json!([]);
        let range = json!([{"containerID": 0, "hostID": 200_000, "size": 65_536}]);
        spec["linux"]["uidMappings"] = range.clone();
        spec["linux"]["gidMappings"] = range;
        let namespaces = spec["linux"]["namespaces"].as_array_mut().unwrap();
        namespaces.push(json!({"type": "user"}));
    });
    let root = bundle.path("rootfs");
    let owned = Command::new("chown")
        .args(["-R", "200000:200000"])
        .arg(&root)
        .status();
    assert!(owned.unwrap().success());
    bundle.done(&["run", "--detach", "box"]);
    let made = root.join("tmp/made");
    wait_for("the program", || made.exists(), |is_there| *is_there);
    assert_eq!(fs::metadata(made).unwrap().uid(), 200_000);
    let pid = bundle.state("box")["pid"].as_u64().unwrap();
    assert_eq!(fs::metadata(format!("/proc/{pid}")).unwrap().uid(), 200_000);
    let script = "id -u; cat /proc/self/uid_map; stat -c %u /proc/1; mknod /tmp/null c 1 3";
    let entered = bundle.runtime(&["exec", "--user", "5:6", "box", "sh", "-c", script]);
    let said = String::from_utf8(entered.stdout).unwrap();
    let words: Vec<&str> = said.split_whitespace().collect();
    assert_eq!(
        words,
        ["5", "0", "200000", "65536", "0"],
        "{:?}",
        entered.stderr
    );
    assert!(
        !entered.status.success(),
        "created a device in a user namespace"
    );
}

#[test]
fn an_invalid_bundle_fails_cleanly_with_a_descriptive_error() {
    let bundle = Bundle::new("true");
    let config = fs::read(bundle.path("config.json")).unwrap();
    let refused = |change: &dyn Fn(&mut Value), expected: &str| {
        fs::write(bundle.path("config.json"), &config).unwrap();
        bundle.change(change);
        let (code, message) = bundle.failure(&["run", "box"]);
        assert_eq!(code, 1);
        assert!(message.contains(expected), "{message}");
        assert_eq!(bundle.remains(), [] as [PathBuf; 0]);
    };
    refused(
        &|spec| spec["process"]["args"] = json!(["frob"]),
        "exec: \"frob\": executable file not found in $PATH",
    );
    refused(
        &|spec| spec["process"]["args"] = json!(["/etc/passwd"]),
        "exec: \"/etc/passwd\": permission denied",
    );
    refused(
        &|spec| spec["root"]["path"] = json!("nowhere"),
        "nowhere: no such file or directory",
    );
    refused(
        &|spec| spec["process"]["selinuxLabel"] = json!("a:b:c"),
        "process.selinuxLabel is not supported",
    );
    refused(
        &|spec| spec["linux"]["cgroupsPath"] = json!("/../x"),
        "linux.cgroupsPath: ",
    );
    refused(
        &|spec| spec["linux"]["sysctl"] = json!({"vm.swappiness": "1"}),
        "vm.swappiness",
    );
    refused(
        &|spec| spec["mounts"][0]["type"] = json!("frobfs"),
        "mount frobfs on /proc",
    );
    fs::write(bundle.path("config.json"), "{").unwrap();
    assert!(
        bundle
            .failure(&["create", "box"])
            .1
            .contains("config.json: ")
    );
    fs::write(bundle.path("config.json"), &config).unwrap();
    let (_, message) = bundle.failure(&["create", "../box"]);
    assert!(message.contains("invalid container ID"), "{message}");
    fs::remove_file(bundle.path("config.json")).unwrap();
    assert!(
        bundle
            .failure(&["create", "box"])
            .1
            .contains("config.json: no such file or directory")
    );
    assert!(
        bundle
            .failure(&["create", "--bundle", "/nowhere", "box"])
            .1
            .contains("/nowhere")
    );
    assert_eq!(
        bundle.runtime(&["checkpoint", "box"]).status.code(),
        Some(1)
    );
}

#[test]
fn the_oci_delete_command_cleans_up_a_partly_created_container() {
    let bundle = Bundle::new("true");
    bundle.change(|spec| {
        let script = "echo >hanging; exec sleep 1000";
        spec["hooks"] = json!({"createContainer": [
            {"path": "/bin/sh", "args": ["sh", "-c", format!("cd {}; {script}", bundle.directory.path().display())]}
        ]});
    });
    let start = || -> Child {
        let _ = fs::remove_file(bundle.path("hanging"));
        let create = bundle.command(&["create", "box"]).spawn().unwrap();
        let hanging = bundle.path("hanging");
        wait_for("the hook", || hanging.exists(), |is_there| *is_there);
        create
    };
    let mut create = start();
    assert_eq!(bundle.state("box")["status"], "creating");
    assert!(
        bundle
            .failure(&["delete", "box"])
            .1
            .contains("not stopped: creating")
    );
    create.kill().unwrap();
    create.wait().unwrap();
    assert_eq!(bundle.state("box")["status"], "stopped");
    assert!(!bundle.remains().is_empty());
    bundle.done(&["delete", "box"]);
    assert_eq!(bundle.remains(), [] as [PathBuf; 0]);

    // A `create` in progress fails if its container is deleted.
    let mut create = start();
    bundle.done(&["delete", "--force", "box"]);
    assert!(!create.wait().unwrap().success());
    assert_eq!(bundle.remains(), [] as [PathBuf; 0]);
}

#[test]
fn the_binary_acts_as_runc_when_invoked_by_that_name() {
    let bundle = Bundle::new("echo hello");
    let link = bundle.path("runc");
    symlink(binary(), &link).unwrap();
    let runc = |words: &[&str]| {
        let mut command = Command::new(&link);
        let output = command
            .args(words)
            .current_dir(bundle.directory.path())
            .output();
        let output = output.unwrap();
        assert!(output.status.success(), "{words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let root = bundle.path("state");
    assert_eq!(
        runc(&["--root", root.to_str().unwrap(), "run", "box"]),
        "hello\n"
    );
    assert!(runc(&["--version"]).contains("\nspec: 1."));
    let features: Value = serde_json::from_str(&runc(&["features"])).unwrap();
    assert_eq!(features["ociVersionMin"], "1.0.0");
    assert!(runc(&["--help"]).contains("create"));
}

#[test]
fn the_runtime_accepts_unusual_oci_spec_values_that_runc_also_accepts() {
    let script = "echo $A; echo x >/data/new && echo writable; head -c 3 /dev/zero | wc -c; \
                  cat /proc/sys/net/ipv4/ip_forward; grep -c ' /data .*noatime' /proc/mounts";
    let bundle = Bundle::new(script);
    fs::create_dir(bundle.path("data")).unwrap();
    let devices = json!([{"allow": false, "type": "", "access": "rwm"}]);
    bundle.change(|spec| {
        let bind = ["rbind", "ro", "rw", "rrw", "rnoatime", "mode=755"];
        spec["mounts"] = json!([
            {"destination": "/proc", "type": "proc"},
            {"destination": "data", "source": "data", "options": bind},
            {"destination": "/tmp", "type": "tmpfs", "options": ["lazytime", "silent", "nomand"]},
        ]);
        spec["process"]["env"] = json!(["PATH=/bin", "A=first", "A=last"]);
        spec["process"]["capabilities"]["bounding"] = json!(["CAP_KILL", "CAP_FUTURE"]);
        spec["linux"]["Sysctl"] = json!({"net/ipv4/ip_forward": "1"});
        spec["linux"]["resources"] = json!({
            "devices": devices, "memory": {"kernelTCP": 0}, "blockIO": {"leafWeight": 0}, "network": {},
            "hugepageLimits": [{"pageSize": "2MB", "limit": 0}],
        });
    });
    assert_eq!(bundle.done(&["run", "box"]), "last\nwritable\n3\n1\n1\n");
    let log = fs::read_to_string(bundle.path("log")).unwrap();
    assert!(
        log.contains("warning") && log.contains("CAP_FUTURE"),
        "{log}"
    );

    bundle.done(&["create", "box"]);
    let update = ["update", "--resources", "resources.json", "box"];
    let write =
        |resources: Value| fs::write(bundle.path("resources.json"), resources.to_string()).unwrap();
    write(json!({"devices": devices, "Pids": {"limit": 9}}));
    bundle.done(&update);
    write(json!({"devices": [{"allow": true}]}));
    assert!(
        bundle
            .failure(&update)
            .1
            .contains("linux.resources.devices")
    );
}

#[test]
fn the_oci_runtime_supports_unusual_mount_options() {
    let bundle = Bundle::new("head -c 3 /dev/zero | wc -c; touch /dev/x 2>&1; ls /merged/passwd");
    let long = |name: &str| {
        format!(
            "{}/{}{name}",
            bundle.path("rootfs").display(),
            "./".repeat(100)
        )
    };
    bundle.change(|spec| {
        let layers = format!("lowerdir={}:{}", long("etc"), long("bin"));
        spec["mounts"] = json!([
            {"destination": "/proc", "type": "proc"},
            {"destination": "/dev", "type": "tmpfs", "options": ["ro"]},
            {"destination": "/dev/pts", "type": "devpts"},
            {"destination": "/merged", "type": "overlay", "options": [layers]},
        ]);
    });
    let expected = "3\ntouch: /dev/x: Read-only file system\n/merged/passwd\n";
    assert_eq!(bundle.done(&["run", "box"]), expected);
}
