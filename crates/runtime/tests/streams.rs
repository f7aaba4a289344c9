//! Attaching to a running container's input and output.

use crate::support;

use std::time::Duration;

use shoal_runtime::{
    ContainerOutput, CreateRequest, Input, LogConfig, OperationError, Phase, Stream, TerminalSize,
};
use support::{Node, alive, within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Reads all frames, and merges consecutive frames of the same stream.
async fn frames(mut socket: ContainerOutput) -> Vec<(u8, String)> {
    let mut frames: Vec<(u8, String)> = Vec::new();
    let mut bytes = Vec::new();
    within(socket.read_to_end(&mut bytes)).await.expect("reads");
    let mut rest = bytes.as_slice();
    while let Some((head, after)) = rest.split_first_chunk::<8>() {
        assert_eq!(head[1..4], [0, 0, 0]);
        let length = u32::from_be_bytes([head[4], head[5], head[6], head[7]]) as usize;
        let text = String::from_utf8(after[..length].to_vec()).expect("UTF-8");
        match frames.last_mut() {
            Some((kind, last)) if *kind == head[0] => last.push_str(&text),
            _ => frames.push((head[0], text)),
        }
        rest = &after[length..];
    }
    assert_eq!(rest, b"", "a frame was cut off");
    frames
}

async fn read_until(socket: &mut ContainerOutput, end: &str) -> String {
    let mut text = Vec::new();
    while !text.ends_with(end.as_bytes()) {
        let read = within(socket.read_buf(&mut text)).await.expect("reads");
        let seen = String::from_utf8_lossy(&text);
        assert!(read > 0, "{seen:?} does not end with {end:?}");
    }
    String::from_utf8(text).expect("UTF-8")
}

fn with_terminal(mut request: CreateRequest) -> CreateRequest {
    let process = request.spec.process_mut().as_mut().expect("a process");
    process.set_terminal(Some(true));
    request
}

async fn create(node: &Node, request: CreateRequest) -> String {
    let id = request.id.clone();
    node.runtime
        .create(request)
        .await
        .expect("create the container");
    id
}

#[tokio::test]
async fn attaching_before_a_container_starts_captures_all_its_output() {
    let node = Node::start().await;
    for discard in [false, true] {
        let mut request = node.shell("printf 'a prompt> '; echo bad >&2; exit 3");
        request.log = LogConfig {
            discard,
            ..LogConfig::default()
        };
        let id = create(&node, request).await;
        let both = node
            .runtime
            .attach(&id, true, true)
            .await
            .expect("attaches");
        let errors = node.runtime.attach(&id, false, true).await;
        node.runtime.start(&id).await.expect("starts");
        let expected = [(1, "a prompt> ".to_owned()), (2, "bad\n".to_owned())];
        // The streams are separate pipes, so they can arrive in either order.
        let mut received = frames(both).await;
        received.sort();
        assert_eq!(received, expected);
        assert_eq!(frames(errors.expect("attaches")).await, expected[1..]);
        let state = node.runtime.state(&id).await.expect("an answer");
        let phase = state.expect("the container exists").phase;
        assert!(matches!(phase, Phase::Exited(status) if status.code == 3));
        let late = node
            .runtime
            .attach(&id, true, true)
            .await
            .expect("attaches");
        assert_eq!(frames(late).await, []);
        let logged = node.text(&id).await;
        assert_eq!(logged.is_empty(), discard);
    }
    node.finish().await;
}

#[tokio::test]
async fn an_attached_client_receives_all_output_even_if_the_supervisor_is_killed() {
    const LINES: usize = 400_000;
    let node = Node::start().await;
    let expected: Vec<String> = (1..=LINES).map(|number| format!("{number}\n")).collect();
    for discard in [false, true] {
        // Kill the supervisor before the container starts. The container exits before the client
        // reads its output.
        let mut request = node.shell("printf short");
        request.log.discard = discard;
        let id = create(&node, request).await;
        let output = node.runtime.attach(&id, true, true).await;
        node.new_supervisor_than(node.kill_supervisor().await).await;
        node.runtime.start(&id).await.expect("starts");
        within(node.runtime.wait(&id)).await.expect("ends");
        node.runtime
            .delete(&id)
            .await
            .expect("delete the container");
        let short = [(1, "short".to_owned())];
        assert_eq!(frames(output.expect("attaches")).await, short);

        // Repeat while output is queued for a slow client.
        let mut request = node.shell(&format!("seq 1 {LINES}"));
        request.log.discard = discard;
        let id = create(&node, request).await;
        let output = node.runtime.attach(&id, true, true).await;
        let mut output = output.expect("attaches");
        node.runtime.start(&id).await.expect("starts");
        let mut first = vec![0; 1 << 20];
        within(output.read_exact(&mut first)).await.expect("reads");
        node.new_supervisor_than(node.kill_supervisor().await).await;
        let all = frames(Box::pin(std::io::Cursor::new(first).chain(output))).await;
        assert!(all == [(1, expected.concat())], "{} bytes", all[0].1.len());
    }
    node.finish().await;
}

#[tokio::test]
async fn stdin_can_be_configured_to_close_when_the_client_disconnects() {
    let node = Node::start().await;
    let mut request = node.shell("cat; echo the end; exec sleep 1000");
    request.input = Input::Once;
    let id = create(&node, request).await;
    let mut output = node
        .runtime
        .attach(&id, true, false)
        .await
        .expect("attaches");
    let mut input = node.runtime.input(&id).await.expect("a writer");
    input.write_all(b"before ").await.expect("writes");
    node.runtime.start(&id).await.expect("starts");
    read_until(&mut output, "before ").await;
    input.write_all(b"after\n").await.expect("writes");
    read_until(&mut output, "after\n").await;
    drop(input);
    read_until(&mut output, "the end\n").await;
    node.finish().await;
}

#[tokio::test]
async fn a_container_receives_stdin_data_that_was_written_before_it_started() {
    let node = Node::start().await;
    for init in [false, true] {
        let mut request = node.request(&["cat", "/dev/stdin"]);
        (request.input, request.init) = (Input::Once, init);
        let id = create(&node, request).await;
        let mut input = node.runtime.input(&id).await.expect("a writer");
        input.write_all(b"words").await.expect("writes");
        drop(input);
        node.runtime.start(&id).await.expect("starts");
        assert_eq!(within(node.runtime.wait(&id)).await.expect("ends").code, 0);
        assert_eq!(node.text(&id).await, "words");
    }
    node.finish().await;
}

#[tokio::test]
async fn an_interactive_container_accepts_input_from_successive_clients_until_it_exits() {
    let node = Node::start().await;
    let mut request = node.shell("while read word; do echo \"<$word>\"; done; echo the end");
    request.input = Input::Open;
    let id = node.run(request).await;
    let old = node.kill_supervisor().await;
    for word in ["one", "two"] {
        let mut input = node.runtime.input(&id).await.expect("a writer");
        input.write_all(word.as_bytes()).await.expect("writes");
        input.write_all(b"\n").await.expect("writes");
        drop(input);
        node.wait_for_output(&id, &format!("<{word}>\n")).await;
    }
    node.new_supervisor_than(old).await;
    let mut input = node.runtime.input(&id).await.expect("a writer");
    node.runtime.kill(&id).await.expect("kill the container");
    within(node.runtime.wait(&id)).await.expect("ends");
    let error = input.write_all(b"more").await.expect_err("nobody reads");
    assert_eq!(error.kind(), std::io::ErrorKind::BrokenPipe);
    assert_eq!(node.text(&id).await, "<one>\n<two>\n");
    node.finish().await;
}

#[tokio::test]
async fn stdin_and_terminal_operations_fail_on_a_noninteractive_container() {
    let node = Node::start().await;
    let id = node.run(node.shell("exec sleep 1000")).await;
    let size = TerminalSize {
        rows: 1,
        columns: 1,
    };
    let errors = [
        node.runtime.input(&id).await.map(drop),
        node.runtime.resize(&id, size).await,
    ];
    for (error, word) in errors.into_iter().zip(["stdin", "terminal"]) {
        let error = error.expect_err("is refused");
        assert!(matches!(&error, OperationError::State(text) if text.contains(word)));
    }
    for unknown in [support::fresh_id().as_str(), "../x"] {
        let error = node.runtime.input(unknown).await.expect_err("is unknown");
        assert!(matches!(error, OperationError::NotFound(_)), "{error}");
        let error = node.runtime.attach(unknown, true, true).await.map(drop);
        let error = error.expect_err("is unknown");
        assert!(matches!(error, OperationError::NotFound(_)), "{error}");
    }
    node.finish().await;
}

#[tokio::test]
async fn a_container_can_have_an_interactive_terminal() {
    let node = Node::start().await;
    let request = with_terminal(node.shell("while read word; do eval \"$word\"; done"));
    let id = create(&node, request).await;
    let mut screen = node
        .runtime
        .attach(&id, true, true)
        .await
        .expect("attaches");
    let size = TerminalSize {
        rows: 24,
        columns: 99,
    };
    node.runtime
        .resize(&id, size)
        .await
        .expect("has a terminal");
    node.runtime.start(&id).await.expect("starts");
    let mut keys = node.runtime.input(&id).await.expect("a writer");
    keys.write_all(b"busybox stty size\n")
        .await
        .expect("writes");
    // The terminal also echoes the input.
    assert_eq!(
        read_until(&mut screen, "24 99\r\n").await,
        "busybox stty size\r\n24 99\r\n"
    );
    let old = node.kill_supervisor().await;
    node.new_supervisor_than(old).await;
    let size = TerminalSize { rows: 50, ..size };
    node.runtime
        .resize(&id, size)
        .await
        .expect("has a terminal");
    // The size and the input travel separately, so the input can arrive first.
    let command = b"until busybox stty size | busybox grep ^50; do usleep 1000; done; exit 4\n";
    keys.write_all(command).await.expect("writes");
    assert!(
        read_until(&mut screen, "50 99\r\n")
            .await
            .contains("exit 4")
    );
    assert_eq!(within(node.runtime.wait(&id)).await.expect("ends").code, 4);
    node.finish().await;
}

#[tokio::test]
async fn a_terminal_delivers_output_even_when_its_input_buffer_is_full() {
    let node = Node::start().await;
    let request = with_terminal(node.shell(
        "busybox stty raw -echo; echo ready; while ! test -e /tmp/go; do usleep 1000; done; \
         seq 1 9999; head -c 300000 | wc -c",
    ));
    let id = node.run(request).await;
    node.wait_for_output(&id, "ready").await;
    let mut keys = node.runtime.input(&id).await.expect("a writer");
    let typing = tokio::spawn(async move { keys.write_all(&vec![b'x'; 300_000]).await });
    let state = node.runtime.state(&id).await.expect("an answer");
    let Some(Phase::Running(started)) = state.map(|state| state.phase) else {
        panic!("the container is not running");
    };
    std::fs::write(format!("/proc/{}/root/tmp/go", started.pid), "").expect("create the gate file");
    within(node.runtime.wait(&id)).await.expect("ends");
    within(typing)
        .await
        .expect("no panic")
        .expect("all is read");
    let text = node.text(&id).await;
    assert!(
        text.ends_with("9999\n300000\n"),
        "{}",
        &text[text.len() - 40..]
    );
    node.finish().await;
}

#[tokio::test]
async fn container_output_is_blocked_while_an_attached_client_is_not_reading() {
    const LINES: usize = 600_000;
    let node = Node::start().await;
    let request = node.shell(&format!("seq 1 {LINES}; echo done >&2"));
    let id = create(&node, request).await;
    let slow = node
        .runtime
        .attach(&id, true, true)
        .await
        .expect("attaches");
    let gone = node
        .runtime
        .attach(&id, true, true)
        .await
        .expect("attaches");
    let started = node.runtime.start(&id).await.expect("starts");
    // Other containers are not blocked.
    assert_eq!(node.output(node.shell("echo fine")).await.1, "fine\n");
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(alive(started.pid), "4 MB of output caused no backpressure");
    drop(gone);
    let all = frames(slow).await;
    assert_eq!(within(node.runtime.wait(&id)).await.expect("ends").code, 0);
    let (mut out, mut err) = (String::new(), String::new());
    for (kind, text) in all {
        if kind == 1 { &mut out } else { &mut err }.push_str(&text);
    }
    let expected: Vec<String> = (1..=LINES).map(|number| format!("{number}\n")).collect();
    assert!(out == expected.concat(), "{} bytes", out.len());
    assert_eq!(err, "done\n");
    let options = shoal_runtime::LogOptions {
        tail: Some(1),
        stdout: true,
        ..shoal_runtime::LogOptions::default()
    };
    let last = node.lines(&id, options).await;
    assert_eq!(
        (last[0].stream, last[0].bytes.as_slice()),
        (Stream::Stdout, &b"600000\n"[..])
    );
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tty_works_with_and_without_the_sandbox_pool() {
    let node = Node::start().await;
    let script = "busybox tty; ls -l /dev/console | cut -c1; read word; echo \"<$word>\"";
    let at_once = node.run(with_terminal(node.shell(script))).await;
    assert!(!node.is_of_sandbox(&at_once));
    let request = || with_terminal(node.shell(script));
    let in_sandbox = node.run_in_sandbox(request).await;
    for id in [&at_once, &in_sandbox] {
        // The terminal echoes input at once, so wait for the earlier output.
        node.wait_for_output(id, "c\r\n").await;
        let mut keys = node.runtime.input(id).await.expect("a writer");
        keys.write_all(b"typed\n").await.expect("writes");
        within(node.runtime.wait(id)).await.expect("ends");
        assert_eq!(
            node.text(id).await,
            "/dev/pts/0\r\nc\r\ntyped\r\n<typed>\r\n"
        );
    }
    node.finish().await;
}
