//! The namespaces, privileges and cleanup of processes that are run in a container.

use crate::support;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use shoal_runtime::{ExecError, ExecOutcome, ExecSpec, OperationError, Phase};
use support::{DEFAULT_CAPABILITIES, Node, alive, pids, wait_for, within};

const SLEEPER: &str = "echo ready; while :; do sleep 1000; done";

fn command(args: &[&str]) -> ExecSpec {
    ExecSpec {
        args: args.iter().map(|word| (*word).to_owned()).collect(),
        timeout: Some(Duration::from_secs(15)),
        output_limit: 4096,
        ..ExecSpec::default()
    }
}

fn shell(script: &str) -> ExecSpec {
    command(&["sh", "-c", script])
}

async fn exec(node: &Node, id: &str, spec: ExecSpec) -> (i32, String) {
    let outcome = within(node.runtime.exec(id, spec)).await.expect("runs");
    let text = String::from_utf8(outcome.output).expect("UTF-8");
    assert!(!outcome.timed_out, "{text}");
    (outcome.status, text)
}

/// The host's processes whose command line holds `word`.
fn processes_with(word: &str) -> BTreeSet<u32> {
    let has = |pid: &u32| {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&command).contains(word) && alive(*pid)
    };
    pids().into_iter().filter(has).collect()
}

async fn pid_of(node: &Node, id: &str) -> u32 {
    let state = node.runtime.state(id).await.expect("an answer");
    let Phase::Running(started) = state.expect("the container exists").phase else {
        panic!("the container is not running");
    };
    started.pid
}

#[tokio::test]
async fn an_exec_process_shares_the_namespaces_of_its_container() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let first = pid_of(&node, &id).await;
    let links = "for n in pid net ipc mnt uts cgroup; do readlink /proc/self/ns/$n; done";
    let (code, text) = exec(&node, &id, shell(links)).await;
    let expected: Vec<String> = ["pid", "net", "ipc", "mnt", "uts", "cgroup"]
        .iter()
        .map(|name| {
            let link = std::fs::read_link(format!("/proc/{first}/ns/{name}")).expect("a link");
            format!("{}\n", link.display())
        })
        .collect();
    let expected = expected.concat();
    assert_eq!((code, text), (0, expected));
    let (_, text) = exec(
        &node,
        &id,
        shell("hostname; pwd; ls /; echo $$; cat /proc/1/comm; cat /etc/hostname"),
    )
    .await;
    assert!(text.starts_with("box\n/\n"), "{text}");
    assert!(
        text.contains("sh\nbox\n"),
        "process 1 is the container's: {text}"
    );
    let host = std::fs::read_to_string(format!("/proc/{first}/cgroup")).expect("its cgroups");
    let (mut theirs, mut ours) = (BTreeSet::new(), BTreeSet::new());
    let outcome = tokio::spawn({
        let (runtime, id) = (node.runtime.clone(), id.clone());
        async move { runtime.exec(&id, command(&["sleep", "987651"])).await }
    });
    wait_for("the process", || !processes_with("987651").is_empty()).await;
    let pid = *processes_with("987651")
        .first()
        .expect("the container is not running");
    let own = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("its cgroups");
    for (text, set) in [(&host, &mut theirs), (&own, &mut ours)] {
        set.extend(
            text.lines()
                .filter(|line| line.contains(&id))
                .map(str::to_owned),
        );
    }
    assert!(!theirs.is_empty());
    for line in &theirs {
        assert!(
            ours.iter().any(|other| other.starts_with(line.as_str())),
            "{line} is not among {ours:?}"
        );
    }
    node.runtime.kill(&id).await.expect("kill the container");
    let ended = within(outcome)
        .await
        .expect("no panic")
        .expect("an outcome");
    assert_eq!(ended.status, 137);
    within(node.runtime.wait(&id)).await.expect("ends");
    node.finish().await;
}

#[tokio::test]
async fn an_exec_process_inherits_the_settings_of_its_container_by_default() {
    let node = Node::start().await;
    let mut request = node.shell(SLEEPER);
    request.user = "app".to_owned();
    let process = request.spec.process_mut().as_mut().expect("a process");
    process.set_env(Some(vec![
        "PATH=/bin".to_owned(),
        "A=1".to_owned(),
        "B=2".to_owned(),
    ]));
    process.set_cwd("/tmp".into());
    let id = node.run(request).await;
    let script = "id -u; id -g; id -G; echo $A$B$HOME; pwd; echo out >/dev/stdout";
    let (_, text) = exec(&node, &id, shell(script)).await;
    assert_eq!(text, "1000\n1001\n1001 2000\n12/home/app\n/tmp\nout\n");
    let own = ExecSpec {
        env: vec!["B=3".to_owned(), "C=x y".to_owned()],
        user: Some("root:extra".to_owned()),
        cwd: Some("/etc".to_owned()),
        ..shell("id -u; id -g; echo $A$B$C; pwd")
    };
    assert_eq!(exec(&node, &id, own).await.1, "0\n2000\n13x y\n/etc\n");
    node.finish().await;
}

#[tokio::test]
async fn exec_has_the_same_confinement_as_the_container() {
    let node = Node::start().await;
    let mut request = node.shell(SLEEPER);
    let process = request.spec.process_mut().as_mut().expect("a process");
    process.set_no_new_privileges(Some(true));
    let id = node.run(request).await;
    let first = pid_of(&node, &id).await;
    let of = |text: &str| -> Vec<String> {
        let names = ["Cap", "NoNewPrivs", "Seccomp", "Groups", "Uid", "Gid"];
        let known = |line: &&str| names.iter().any(|name| line.starts_with(name));
        text.lines().filter(known).map(str::to_owned).collect()
    };
    let theirs = std::fs::read_to_string(format!("/proc/{first}/status")).expect("a status");
    let (_, ours) = exec(&node, &id, command(&["cat", "/proc/self/status"])).await;
    assert_eq!(of(&ours), of(&theirs));
    assert!(
        ours.contains(&format!("CapBnd:\t{DEFAULT_CAPABILITIES:016x}")),
        "{ours}"
    );
    assert!(ours.contains("Seccomp:\t2"), "{ours}");
    let limits = |text: &str| text.lines().skip(1).map(str::to_owned).collect::<Vec<_>>();
    let theirs = std::fs::read_to_string(format!("/proc/{first}/limits")).expect("limits");
    let (_, ours) = exec(&node, &id, command(&["cat", "/proc/self/limits"])).await;
    assert_eq!(limits(&ours), limits(&theirs));
    // Mounting fails, because the seccomp filter denies it and the process lacks the capability.
    assert_ne!(
        exec(&node, &id, shell("mount -t tmpfs x /tmp 2>&1"))
            .await
            .0,
        0
    );
    assert_ne!(exec(&node, &id, shell("unshare -m true 2>&1")).await.0, 0);
    let (_, open) = exec(&node, &id, shell("ls /proc/self/fd")).await;
    assert_eq!(open, "0\n1\n2\n3\n", "a supervisor descriptor leaked");
    node.finish().await;
}

#[tokio::test]
async fn the_runtime_truncates_captured_exec_output_to_4_kib() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let text = exec(&node, &id, shell("echo out; echo err >&2; exit 7")).await;
    assert_eq!(text, (7, "out\nerr\n".to_owned()));
    assert_eq!(exec(&node, &id, shell("kill -9 $$")).await.0, 137);
    let many = within(node.runtime.exec(&id, shell("seq 1 200000"))).await;
    let many = many.expect("runs");
    assert_eq!(
        (many.status, many.output.len(), many.truncated),
        (0, 4096, true)
    );
    assert!(many.output.starts_with(b"1\n2\n3\n"));
    for (spec, code, words) in [
        (
            command(&["nothing"]),
            127,
            "exec: \"nothing\": executable file not found in $PATH",
        ),
        (
            command(&["/etc/passwd"]),
            126,
            "exec: \"/etc/passwd\": permission denied",
        ),
    ] {
        let error = within(node.runtime.exec(&id, spec))
            .await
            .expect_err("cannot run");
        let ExecError::Start { message, exit_code } = &error else {
            panic!("{error:?}");
        };
        assert_eq!((message.as_str(), *exit_code), (words, code));
    }
    let nobody = ExecSpec {
        user: Some("nobody".to_owned()),
        ..shell("true")
    };
    let error = within(node.runtime.exec(&id, nobody))
        .await
        .expect_err("no such user");
    assert!(
        error.to_string().contains("unable to find user nobody"),
        "{error}"
    );
    let error = node
        .runtime
        .exec(&id, command(&[]))
        .await
        .expect_err("no command");
    assert!(matches!(error, ExecError::Invalid(_)), "{error:?}");
    node.finish().await;
}

#[tokio::test]
async fn exec_requires_a_running_container() {
    let node = Node::start().await;
    let created = node.shell(SLEEPER);
    let id = created.id.clone();
    node.runtime
        .create(created)
        .await
        .expect("create the container");
    let error = node
        .runtime
        .exec(&id, shell("true"))
        .await
        .expect_err("is not running");
    assert!(
        matches!(error, ExecError::Operation(OperationError::State(_))),
        "{error:?}"
    );
    let error = node.runtime.exec(&support::fresh_id(), shell("true")).await;
    let error = error.expect_err("there is none");
    assert!(
        matches!(error, ExecError::Operation(OperationError::NotFound(_))),
        "{error:?}"
    );
    node.finish().await;
}

#[tokio::test]
async fn a_timeout_kills_the_exec_and_its_children() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let script = "echo begun; trap '' TERM; (sleep 987652 &) ; setsid sleep 987652 & while :; do sleep 987652; done";
    let spec = ExecSpec {
        timeout: Some(Duration::from_secs(3)),
        ..shell(script)
    };
    let began = Instant::now();
    let outcome = within(node.runtime.exec(&id, spec))
        .await
        .expect("an outcome");
    assert!(began.elapsed() >= Duration::from_secs(3));
    assert_eq!(
        outcome,
        ExecOutcome {
            status: 137,
            output: b"begun\n".to_vec(),
            truncated: false,
            timed_out: true
        }
    );
    assert_eq!(processes_with("987652"), BTreeSet::new());
    // Background processes are killed when their parent exits.
    assert_eq!(
        exec(&node, &id, shell("sleep 987653 & echo done")).await.1,
        "done\n"
    );
    assert_eq!(processes_with("987653"), BTreeSet::new());
    assert!(alive(pid_of(&node, &id).await), "the container exited");
    node.finish().await;
}

#[tokio::test]
async fn restarting_the_supervisor_kills_only_the_exec_processes() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let first = pid_of(&node, &id).await;
    let begin = |word: &'static str| {
        let (runtime, id) = (node.runtime.clone(), id.clone());
        tokio::spawn(async move {
            let script = format!("(setsid sleep {word} &); sleep {word}");
            runtime.exec(&id, shell(&script)).await
        })
    };
    let killed = begin("987654");
    wait_for("both processes", || {
        processes_with("sleep\0987654").len() == 2
    })
    .await;
    let old = node.kill_supervisor().await;
    node.new_supervisor_than(old).await;
    let error = within(killed)
        .await
        .expect("no panic")
        .expect_err("is lost");
    assert!(matches!(error, ExecError::Interrupted), "{error:?}");
    wait_for("their end", || processes_with("987654").is_empty()).await;

    let upgraded = begin("987655");
    wait_for("both processes", || {
        processes_with("sleep\0987655").len() == 2
    })
    .await;
    let exe = node.config.supervisor_exe.clone();
    within(node.runtime.upgrade(&exe)).await.expect("upgrades");
    let error = within(upgraded)
        .await
        .expect("no panic")
        .expect_err("is lost");
    assert!(matches!(error, ExecError::Interrupted), "{error:?}");
    assert_eq!(processes_with("987655"), BTreeSet::new());

    // Exec still works, and no zombie prevents the container from exiting.
    assert!(alive(first));
    assert_eq!(exec(&node, &id, shell("echo still")).await.1, "still\n");
    node.runtime.kill(&id).await.expect("kill the container");
    assert_eq!(
        within(node.runtime.wait(&id)).await.expect("ends").code,
        137
    );
    node.finish().await;
}

#[tokio::test]
async fn an_exec_process_ends_when_the_daemon_disconnects_from_the_supervisor() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let other = shoal_runtime::Runtime::open(node.config.clone())
        .await
        .expect("opens");
    let (runtime, asked) = (other.clone(), id.clone());
    let lost =
        tokio::spawn(async move { runtime.exec(&asked, command(&["sleep", "987656"])).await });
    wait_for("the process", || !processes_with("987656").is_empty()).await;
    lost.abort();
    let _ = lost.await;
    drop(other);
    wait_for("its end", || processes_with("987656").is_empty()).await;
    node.finish().await;
}

#[tokio::test]
async fn concurrent_execs_leak_no_resources() {
    let node = Node::start().await;
    let id = node.run(node.shell(SLEEPER)).await;
    let supervisor = node
        .runtime
        .supervisor_pid()
        .await
        .expect("the container is not running");
    // Exclude the four descriptors of each prepared sandbox.
    let descriptors = || {
        let entries = std::fs::read_dir(format!("/proc/{supervisor}/fd"));
        let count = entries.expect("its descriptors").count();
        count.saturating_sub(4 * node.sandboxes().len())
    };
    let before = (descriptors(), node.traces());
    let mut all = tokio::task::JoinSet::new();
    for number in 0..40 {
        let (runtime, id) = (node.runtime.clone(), id.clone());
        all.spawn(async move {
            let script = format!("echo {number}; exit {number}");
            let outcome = runtime.exec(&id, shell(&script)).await.expect("runs");
            assert_eq!(outcome.status, number);
            assert_eq!(outcome.output, format!("{number}\n").into_bytes());
        });
    }
    // New containers still get their own PID namespaces in the meantime.
    let (status, text) = node.output(node.shell("echo $$")).await;
    assert_eq!((status.code, text.as_str()), (0, "1\n"));
    while let Some(result) = within(all.join_next()).await {
        result.expect("no panic");
    }
    wait_for("as many descriptors as before", || {
        descriptors() == before.0
    })
    .await;
    assert_eq!(node.traces(), before.1);
    node.finish().await;
}
