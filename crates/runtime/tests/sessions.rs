//! Interactive exec sessions with their own streams.

use crate::support;

use std::mem::take;

use shoal_runtime::{
    ExecError, ExecStart, ExecStreams, ExecTerminal, OperationError, Phase, Runtime, TerminalSize,
};
use support::{Node, alive, wait_for, within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SLEEPER: &str = "while :; do sleep 1000; done";

fn command(args: &[&str]) -> ExecStart {
    ExecStart {
        args: args.iter().map(|word| (*word).to_owned()).collect(),
        stdout: true,
        ..ExecStart::default()
    }
}

fn shell(script: &str) -> ExecStart {
    command(&["sh", "-c", script])
}

/// Runs a process until its output ends, and returns its exit code and output.
async fn run(node: &Node, id: &str, spec: ExecStart) -> (i32, String) {
    let mut running = within(node.runtime.start_exec(id, spec))
        .await
        .expect("runs");
    let ExecStreams::Pipes { stdout, .. } = take(&mut running.streams) else {
        panic!("expected pipes");
    };
    let mut text = String::new();
    let mut stdout = stdout.expect("is connected");
    within(stdout.read_to_string(&mut text))
        .await
        .expect("text");
    (within(running.wait()).await.expect("ends"), text)
}

async fn read_until(terminal: &mut ExecTerminal, end: &str) -> String {
    let mut text = Vec::new();
    while !text.ends_with(end.as_bytes()) {
        let read = within(terminal.read_buf(&mut text)).await.expect("reads");
        let seen = String::from_utf8_lossy(&text);
        assert!(read > 0, "{seen:?} does not end with {end:?}");
    }
    String::from_utf8(text).expect("UTF-8")
}

#[tokio::test]
async fn an_exec_session_is_connected_to_the_standard_streams_of_its_program() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let spec = ExecStart {
        stdin: true,
        stderr: true,
        ..shell("cat; echo bad >&2; exit 7")
    };
    let mut running = node.runtime.start_exec(&id, spec).await.expect("runs");
    assert!(alive(running.pid));
    let ExecStreams::Pipes {
        stdin: Some(mut stdin),
        stdout: Some(mut stdout),
        stderr: Some(mut stderr),
    } = take(&mut running.streams)
    else {
        panic!("expected three streams");
    };
    let long = "0123456789".repeat(50_000);
    let (sent, mut read, mut bad) = (long.clone(), String::new(), String::new());
    let writing = tokio::spawn(async move { stdin.write_all(sent.as_bytes()).await });
    within(stdout.read_to_string(&mut read))
        .await
        .expect("text");
    within(stderr.read_to_string(&mut bad)).await.expect("text");
    writing.await.expect("no panic").expect("writes");
    assert!(read == long, "{} bytes", read.len());
    assert_eq!(bad, "bad\n");
    assert_eq!(within(running.wait()).await.expect("ends"), 7);
    assert_eq!(within(running.wait()).await.expect("is remembered"), 7);
    let size = TerminalSize {
        rows: 1,
        columns: 1,
    };
    assert!(running.resize(size).is_err());
    node.finish().await;
}

#[tokio::test]
async fn an_exec_session_has_the_requested_user_and_privileges() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let spec = ExecStart {
        env: vec!["A=b".to_owned()],
        user: Some("app".to_owned()),
        cwd: Some("/tmp".to_owned()),
        ..shell("id -un; echo $A; pwd; echo again > /dev/stdout; hostname; kill -9 $$")
    };
    let expected = (137, "app\nb\n/tmp\nagain\nbox\n".to_owned());
    assert_eq!(run(&node, &id, spec).await, expected);
    let capabilities = "grep CapEff /proc/self/status";
    let (_, usual) = run(&node, &id, shell(capabilities)).await;
    assert_eq!(usual, "CapEff:\t00000000a80425fb\n");
    let spec = ExecStart {
        privileged: true,
        ..shell(capabilities)
    };
    let own = std::fs::read_to_string("/proc/self/status").expect("a status");
    assert!(own.contains(&run(&node, &id, spec).await.1), "{own}");
    node.finish().await;
}

#[tokio::test]
async fn an_exec_session_can_have_an_interactive_terminal() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let size = TerminalSize {
        rows: 30,
        columns: 100,
    };
    let spec = ExecStart {
        terminal: true,
        size: Some(size),
        user: Some("app".to_owned()),
        ..shell("busybox tty; busybox stty size; cat; busybox stty size")
    };
    let mut running = node.runtime.start_exec(&id, spec).await.expect("runs");
    let ExecStreams::Terminal(mut terminal) = take(&mut running.streams) else {
        panic!("expected a terminal");
    };
    let shown = read_until(&mut terminal, "30 100\r\n").await;
    assert_eq!(shown, "/dev/pts/0\r\n30 100\r\n");
    let size = TerminalSize { rows: 31, ..size };
    running.resize(size).expect("is resized");
    // Ctrl-D signals the end of the input.
    terminal.write_all(b"\x04").await.expect("writes");
    read_until(&mut terminal, "31 100\r\n").await;
    let mut rest = Vec::new();
    within(terminal.read_to_end(&mut rest)).await.expect("ends");
    assert_eq!(within(running.wait()).await.expect("ends"), 0);

    let spec = ExecStart {
        terminal: true,
        ..command(&["sleep", "1000"])
    };
    let running = node.runtime.start_exec(&id, spec).await.expect("runs");
    let (pid, ended) = (running.pid, running.wait());
    drop(running);
    // Closing the terminal ends the process with SIGHUP.
    assert_eq!(within(ended).await.expect("ends"), 129);
    assert!(!alive(pid));
    node.finish().await;
}

#[tokio::test]
async fn background_processes_outlive_the_exec_session_that_started_them() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let script = "sleep 987001 > /dev/null & cut -d' ' -f4 /proc/self/stat > /dev/null; echo $!";
    let (code, inside) = run(&node, &id, shell(script)).await;
    assert_eq!(code, 0);
    let found = format!("kill -0 {inside}");
    assert_eq!(
        run(&node, &id, shell(&found)).await.0,
        0,
        "the background process exited"
    );
    node.runtime.kill(&id).await.expect("kill the container");
    assert_eq!(
        within(node.runtime.wait(&id)).await.expect("ends").code,
        137
    );
    node.finish().await;
}

#[tokio::test]
async fn an_exec_session_that_cannot_start_returns_the_docker_error_message() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let before = node.traces();
    for terminal in [false, true] {
        let spec = ExecStart {
            terminal,
            ..command(&["nothing"])
        };
        let error = within(node.runtime.start_exec(&id, spec)).await;
        let Err(ExecError::Start { message, exit_code }) = error else {
            panic!("{error:?}");
        };
        let words = "exec: \"nothing\": executable file not found in $PATH";
        assert_eq!((message.as_str(), exit_code), (words, 127));
    }
    let error = node.runtime.start_exec(&id, command(&[])).await;
    assert!(matches!(error, Err(ExecError::Invalid(_))), "{error:?}");
    node.runtime.pause(&id).await.expect("pause the container");
    assert!(node.runtime.list().await.expect("a list")[0].paused);
    let old = node.kill_supervisor().await;
    node.new_supervisor_than(old).await;
    assert!(node.runtime.list().await.expect("a list")[0].paused);
    let error = node.runtime.start_exec(&id, command(&["true"])).await;
    let text = error.expect_err("pause the container").to_string();
    assert_eq!(text, "the container is paused");
    node.runtime.unpause(&id).await.expect("goes on");
    assert_eq!(run(&node, &id, command(&["true"])).await.0, 0);
    assert_eq!(node.traces(), before);
    node.runtime.kill(&id).await.expect("kill the container");
    within(node.runtime.wait(&id)).await.expect("ends");
    let error = node.runtime.start_exec(&id, command(&["true"])).await;
    let state = matches!(error, Err(ExecError::Operation(OperationError::State(_))));
    assert!(state, "{error:?}");
    node.finish().await;
}

#[tokio::test]
async fn an_exec_session_survives_a_restart_of_the_supervisor() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let state = node.runtime.state(&id).await.expect("an answer");
    let Some(Phase::Running(started)) = state.map(|state| state.phase) else {
        panic!("the container is not running");
    };
    let waits = |code: u8| ExecStart {
        stdout: false,
        ..shell(&format!(
            "while ! test -e /tmp/go{code}; do usleep 1000; done; exit {code}"
        ))
    };
    let open = |code: u8| {
        let gate = format!("/proc/{}/root/tmp/go{code}", started.pid);
        std::fs::write(gate, "").expect("create the gate file");
    };
    let daemon = Runtime::open(node.config.clone()).await.expect("connects");
    let left = daemon.start_exec(&id, waits(1)).await.expect("runs").pid;
    drop(daemon);

    let killed = node.runtime.start_exec(&id, waits(2)).await.expect("runs");
    // The supervisor records a process after reporting it. A further request waits for that record.
    node.runtime.state(&id).await.expect("an answer");
    let waiting = tokio::spawn(killed.wait());
    let old = node.kill_supervisor().await;
    node.new_supervisor_than(old).await;
    open(2);
    assert_eq!(within(waiting).await.expect("no panic").expect("ends"), 2);

    let upgraded = node.runtime.start_exec(&id, waits(3)).await.expect("runs");
    let waiting = tokio::spawn(upgraded.wait());
    let exe = node.config.supervisor_exe.clone();
    within(node.runtime.upgrade(&exe)).await.expect("upgrades");
    open(3);
    assert_eq!(within(waiting).await.expect("no panic").expect("ends"), 3);

    assert!(alive(left));
    open(1);
    wait_for("its end", || !alive(left)).await;
    // No zombie keeps the container's pid namespace from ending.
    node.runtime.kill(&id).await.expect("kill the container");
    assert_eq!(
        within(node.runtime.wait(&id)).await.expect("ends").code,
        137
    );
    node.finish().await;
}

#[tokio::test]
async fn repeated_exec_sessions_do_not_leak_resources() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let before = node.traces();
    for _ in 0..50 {
        let spec = command(&["true"]);
        let running = node.runtime.start_exec(&id, spec).await.expect("runs");
        assert_eq!(running.wait().await.expect("ends"), 0);
    }
    assert_eq!(node.traces(), before);
    node.finish().await;
}

#[tokio::test]
async fn exec_processes_are_not_leaked_when_the_supervisor_crashes() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    for round in 0_u32..12 {
        let word = format!("9872{round:02}");
        let supervisor = node.runtime.supervisor_pid().await.expect("a supervisor");
        let starting = tokio::spawn({
            let (runtime, id, word) = (node.runtime.clone(), id.clone(), word.clone());
            async move { runtime.start_exec(&id, command(&["sleep", &word])).await }
        });
        // Vary the time of the kill in each round.
        let begun = std::time::Instant::now();
        while begun.elapsed() < std::time::Duration::from_micros(u64::from(round) * 400) {
            tokio::task::yield_now().await;
        }
        support::kill(supervisor);
        let started = within(starting).await.expect("no panic");
        node.new_supervisor_than(supervisor).await;
        let known = |pid: &u32| {
            let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&command).contains(&word) && alive(*pid)
        };
        match started {
            Ok(running) => {
                // A process that was reported just before the crash may have been killed already.
                let ended = running.wait();
                support::kill(running.pid);
                assert_eq!(within(ended).await.expect("ends"), 137);
            }
            Err(ExecError::Interrupted) => {}
            Err(error) => panic!("{error:?}"),
        }
        wait_for("its end", || !support::pids().iter().any(known)).await;
    }
    node.runtime.kill(&id).await.expect("kill the container");
    let status = within(node.runtime.wait(&id)).await.expect("ends");
    assert_eq!(status.code, 137);
    node.finish().await;
}
