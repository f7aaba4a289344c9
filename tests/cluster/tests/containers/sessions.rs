//! `shoal run`, `exec` and `attach` with pipes and terminals, and their exit codes.

use std::{
    io::{Read, Write},
    process::{Child, ChildStdin, Stdio},
    sync::{Arc, Mutex},
    thread,
};

use cluster_tests::{Host, REGISTRY, Registry, binary, busybox_tar, wait_for};

fn host() -> Host {
    let host = Host::local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    host
}

const RUN: [&str; 5] = ["run", "--rm", "--pull", "never", "busybox"];

#[test]
fn the_cli_returns_the_output_and_exit_code_of_a_program() {
    let host = host();
    let run = |words: &[&str]| host.try_shoal(&[&RUN[..], words].concat());
    let ended = run(&["sh", "-c", "echo out; echo err >&2; exit 3"]);
    assert_eq!(
        (ended.status.code(), &*ended.stdout, &*ended.stderr),
        (Some(3), "out\n", "err\n")
    );
    assert_eq!(run(&["no-such-program"]).status.code(), Some(127));
    assert_eq!(run(&["/etc"]).status.code(), Some(126));
    let missing = host.try_shoal(&["run", "--pull", "never", "no-such-image"]);
    assert_eq!(missing.status.code(), Some(125));
    assert!(missing.stderr.contains("No such image"), "{missing:?}");
    assert_eq!(host.shoal(&["ps", "--all", "--quiet"]), "");

    let name = ["run", "-d", "--pull", "never", "--name", "web", "busybox"];
    host.shoal(&[&name[..], &["sleep", "1000"]].concat());
    let ended = host.try_shoal(&["exec", "-e", "A=b", "web", "sh", "-c", "echo $A; exit 4"]);
    assert_eq!((ended.status.code(), &*ended.stdout), (Some(4), "b\n"));
    assert_eq!(
        host.shoal(&["exec", "web", "sh", "-c", "sleep 1000 & echo x"]),
        "x\n"
    );
    host.shoal(&["kill", "web"]);
    assert_eq!(host.shoal(&["wait", "web"]), "137\n");
    assert_eq!(host.shoal(&["rm", "web"]), "web\n");
}

#[test]
fn the_run_command_keeps_printing_container_output_after_stdin_closes() {
    let host = host();
    let mut bytes: Vec<u8> = (0..=255).cycle().take(3 << 20).collect();
    let mut command = host.in_network(binary());
    command
        .args(["--host", &host.socket()])
        .args(["run", "-i", "--rm", "--pull", "never", "busybox"])
        .args(["sh", "-c", "cat; echo end"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = bytes.clone();
    // Write on another thread, to avoid a deadlock when the output pipe fills.
    let writer = thread::spawn(move || stdin.write_all(&input));
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap().unwrap();
    assert!(output.status.success());
    bytes.extend(b"end\n");
    assert!(output.stdout == bytes, "{} bytes", output.stdout.len());
}

/// A shell in a terminal, from which `shoal` is used.
struct Terminal {
    child: Child,
    keys: ChildStdin,
    screen: Arc<Mutex<String>>,
}

impl Terminal {
    fn open(host: &Host) -> Self {
        let mut command = host.in_network("script");
        command
            .args(["--quiet", "--flush", "--command", "sh", "/dev/null"])
            .env("SHOAL", binary())
            .env("SHOAL_HOST", host.socket())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let screen = Arc::new(Mutex::new(String::new()));
        let (shown, mut output) = (screen.clone(), child.stdout.take().unwrap());
        // The thread exits when the terminal closes.
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut bytes) {
                let text = String::from_utf8_lossy(&bytes[..count]);
                shown.lock().unwrap().push_str(&text);
            }
        });
        let keys = child.stdin.take().unwrap();
        Self {
            child,
            keys,
            screen,
        }
    }

    /// Types `keys`, and waits until `expected` is shown after that.
    #[track_caller]
    fn types(&mut self, keys: &str, expected: &str) {
        self.screen.lock().unwrap().clear();
        self.keys.write_all(keys.as_bytes()).unwrap();
        wait_for(
            expected,
            || self.screen.lock().unwrap().clone(),
            |screen| screen.contains(expected),
        );
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_user_can_detach_from_a_container_and_attach_again() {
    let host = host();
    let mut terminal = Terminal::open(&host);
    terminal.types("PS1='host'\\>\\ ; stty rows 31 cols 97\n", "host> ");
    terminal.types(
        "$SHOAL run -it --pull never --name shell busybox sh\n",
        "/ # ",
    );
    terminal.types("stty size\n", "31 97");
    // Ctrl-C goes to the container, whose shell keeps running. Start a command first, because the
    // line editor would read Ctrl-C as a key.
    terminal.types("echo be''gun; sleep 1000\n", "begun");
    terminal.types("\x03", "/ # ");
    terminal.types("\x10\x11", "host> ");
    terminal.types("$SHOAL exec -it shell sh\n", "/ # ");
    terminal.types("\x10\x11", "host> ");
    let events = ["events", "--since=1h", "--until=0s", "--format={{.Action}}"];
    wait_for(
        "the detach events",
        || host.shoal(&events),
        |actions| {
            let has = |action: &str| actions.lines().any(|line| line == action);
            has("detach") && has("exec_detach")
        },
    );
    terminal.types("stty -a\n", " icanon");
    assert!(!host.shoal(&events).contains("exec_die"));
    terminal.types("$SHOAL attach shell\n", "/ # ");
    terminal.types("exit 7\n", "host> ");
    terminal.types("echo code $?\n", "code 7");
    terminal.types("stty -a\n", " icanon");
    terminal.types("$SHOAL start -ai shell\n", "/ # ");
    terminal.types("exit\n", "host> ");
}

#[test]
fn the_run_command_pulls_a_missing_image() {
    let host = Host::local();
    let registry = Registry::start(&host, false);
    registry.push("team/app", "1");
    let image = format!("{REGISTRY}/team/app:1");
    let run = |flags: &[&str]| {
        let words = [&["run", "--rm"], flags, &[&image, "echo", "out"]].concat();
        host.try_shoal(&words)
    };
    assert_eq!(run(&["--pull", "never"]).status.code(), Some(125));
    let pulled = run(&[]);
    assert_eq!(pulled.stdout, "out\n", "{pulled:?}");
    let told = format!("Unable to find image '{image}' locally\n");
    assert!(pulled.stderr.starts_with(&told), "{pulled:?}");
    assert!(pulled.stderr.contains("Status: Downloaded"), "{pulled:?}");
    let again = run(&["--pull", "always", "--quiet"]);
    assert_eq!((&*again.stdout, &*again.stderr), ("out\n", ""));
}

#[test]
fn a_task_can_be_addressed_by_service_name_and_replica_number() {
    let host = host();
    let create = ["service", "create", "--detach", "--name", "web", "busybox"];
    host.shoal(&[&create[..], &["sh", "-c", "echo ready; exec sleep 1000"]].concat());
    host.wait_running("web", 1);
    assert_eq!(host.shoal(&["exec", "web.1", "echo", "in"]), "in\n");
    wait_for(
        "its output",
        || host.shoal(&["logs", "web.1"]),
        |log| log == "ready\n",
    );
    assert!(host.shoal(&["top", "web.1"]).contains("sleep 1000"));
}
