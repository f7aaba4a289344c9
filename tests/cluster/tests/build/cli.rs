//! `shoal build`: the context upload, the progress output and the exit status.

use std::{
    ffi::OsStr,
    fs::{self, File},
    os::unix::ffi::OsStrExt as _,
    process::{Command, Stdio},
};

use cluster_tests::{
    Host, Output, REGISTRY, Registry, binary,
    line::{contains_all, docker, refused},
    wait_for,
};

use crate::build::{Child, directory, host, run};

/// Returns a shell command that runs in `place`, where `shoal` connects to the host.
fn shell(host: &Host, place: &str, script: &str) -> Command {
    let mut command = host.in_network("sh");
    let script = format!(
        "shoal() {{ exec '{}' \"$@\"; }}; {script}",
        binary().display()
    );
    command
        .args(["-c", &script])
        .current_dir(place)
        .env("SHOAL_HOST", host.socket());
    command
}

fn sh(host: &Host, place: &str, script: &str) -> Output {
    run(&mut shell(host, place, script))
}

#[test]
fn a_build_exits_silently_when_its_output_pipe_closes() {
    let host = host();
    let place = directory(&host, "app", &[("Dockerfile", "FROM busybox:1\n")]);
    let script = "{ (shoal build --quiet --output - .); echo $? >&2; } | head -c 1 >/dev/null";
    assert_eq!(sh(&host, &place, script).stderr, "141\n");
}

#[test]
fn a_failed_parallel_build_shows_which_step_failed() {
    let host = host();
    // Each stage waits for a file from the other.
    let file = "FROM busybox:1 AS other
RUN --mount=type=cache,target=/c until [ -e /c/1 ]; do sleep 0.1; done; rm /c/1; echo why; exit 3
FROM busybox:1
RUN --mount=type=cache,target=/c touch /c/1; sleep 100
COPY --from=other /bin /x
";
    let place = directory(&host, "app", &[("Dockerfile", file)]);
    for flag in ["--progress=plain", "--progress=tty", "--quiet"] {
        let failed = sh(&host, &place, &format!("shoal build {flag} ."));
        assert_eq!((failed.status.code(), &*failed.stdout), (Some(1), ""));
        let told = [
            "exit 3:\nwhy\n------\nDockerfile:2\n",
            "   2 | >>> RUN",
            "exit code: 3\n",
        ];
        contains_all(&failed.stderr, &told);
        assert_eq!(
            failed.stderr.contains("CANCELED"),
            flag != "--quiet",
            "{failed:?}"
        );
    }
}

#[test]
fn a_build_exports_a_tar_even_if_stderr_is_redirected_to_stdout() {
    let host = host();
    let file = "FROM busybox:1\nRUN echo said\n";
    let place = directory(&host, "app", &[("Dockerfile", file)]);
    // Repeat, because the order of the two writes varies.
    for _ in 0..12 {
        let counted = sh(&host, &place, "shoal build -o - . 2>&1 | wc -c");
        assert!(counted.stdout.trim().parse::<u64>().unwrap() > 1 << 20);
    }
}

#[test]
fn invalid_builds_are_refused_before_any_step_runs() {
    let host = host();
    let place = directory(
        &host,
        "app",
        &[("Dockerfile", "FROM busybox:1\nRUN true\n")],
    );
    for (words, code, told) in [
        ("build --push .", 125, "--tag"),
        ("build -m x .", 125, "--memory"),
        ("build -m 1 .", 1, "6MB"),
        ("build --cpu-period 1 .", 1, "CpuPeriod"),
        ("build --cpuset-cpus 99999 .", 1, "not available"),
        ("run --cpuset-cpus 99999 busybox:1", 125, "not available"),
        ("build -o type=tar,dest=no/a .", 1, "--output no/a"),
        ("build 'http://127.0.0.1:1/a.git?ref=b'", 1, "URL#REFERENCE"),
    ] {
        let failed = sh(&host, &place, &format!("shoal {words}"));
        assert_eq!(failed.status.code(), Some(code), "{words}: {failed:?}");
        contains_all(&failed.stderr, &[told]);
    }
    assert_eq!(docker(&host, "ps -aq"), "");
}

#[test]
fn a_shared_layer_is_counted_only_once_in_the_reclaimed_space() {
    let host = host();
    let file = "FROM busybox:1\nCOPY a /\nARG N\nLABEL n=$N\n";
    let files = [("Dockerfile", file), ("a", "12345")];
    let place = directory(&host, "app", &files);
    for number in [1, 2] {
        let words = format!("shoal build --build-arg N={number} .");
        sh(&host, &place, &words).success("build");
    }
    contains_all(&docker(&host, "image prune -f"), &["space: 5B\n"]);
}

#[test]
fn a_second_build_uploads_only_changed_files() {
    let host = host();
    let file = "FROM busybox:1\nCOPY . /app\n";
    let place = directory(
        &host,
        "app",
        &[("dockerfile", file), ("small", "1"), ("gone", "")],
    );
    let large = File::create(format!("{place}/large")).unwrap();
    large.set_len(20 << 20).unwrap();
    let latin = host.dir().join("app").join(OsStr::from_bytes(b"gr\xfcn"));
    fs::write(latin, "3").unwrap();
    let read_by_client = || -> u64 {
        let said = sh(
            &host,
            &place,
            "(shoal build -q -t app . >&2) && grep rchar /proc/$$/io",
        );
        said.success("build")[6..].trim().parse().unwrap()
    };
    assert!(read_by_client() > 20 << 20);
    // Repeat the build, because the client uploads recently modified files every time.
    wait_for("a build with a small upload", read_by_client, |read| {
        *read < 5 << 20
    });
    let same_look = "cp -p small ../was && printf 2 >small && touch -r ../was small";
    sh(&host, &place, same_look).success(same_look);
    fs::remove_file(format!("{place}/gone")).unwrap();
    assert!(read_by_client() < 5 << 20);
    let script = "cat /app/small /app/gr?n; wc -c </app/large; ls /app | wc -l";
    let seen = host.docker(&["run", "--rm", "app", "sh", "-c", script]);
    assert_eq!(seen, "2320971520\n4\n");
}

#[test]
fn a_dockerfile_or_a_context_may_come_from_standard_input() {
    let host = host();
    let files = [
        ("Dockerfile", "FROM busybox:1\nCOPY a /said\n"),
        ("a", "a\n"),
        ("b", "b\n"),
    ];
    let place = directory(&host, "app", &files);
    for (script, expected) in [
        ("tar cz . | shoal build -t app -", "a\n"),
        (
            "sed s/' a '/' b '/ Dockerfile | shoal build -t app -f - .",
            "b\n",
        ),
        (
            "printf 'FROM busybox:1\\nRUN echo c >/said' | shoal build -t app -",
            "c\n",
        ),
    ] {
        sh(&host, &place, script).success(script);
        assert_eq!(
            docker(&host, "run --rm app cat /said"),
            expected,
            "{script}"
        );
    }
    refused(
        &sh(&host, &place, "shoal build - <Dockerfile"),
        "file not found",
    );
    refused(
        &sh(&host, &place, "shoal build -f none ."),
        "open none: no such file",
    );
    refused(&sh(&host, &place, "shoal build -f - - </dev/null"), "both");
}

#[test]
fn dockerignore_works_with_symlinks_and_tar_contexts() {
    let host = host();
    let files = [
        ("app/Dockerfile", "FROM busybox:1\nCOPY . /app\n"),
        ("app/.env", "secret"),
        ("shared", ".*\n"),
    ];
    let place = directory(&host, "project", &files);
    for script in [
        "ln -s ../shared app/.dockerignore && shoal build -t app app",
        "tar -C app -ch . | shoal build -t app -",
    ] {
        sh(&host, &place, script).success(script);
        assert_eq!(
            docker(&host, "run --rm app ls -A /app"),
            "Dockerfile\n",
            "{script}"
        );
    }
}

#[test]
fn registry_credentials_also_apply_when_an_arg_selects_the_base_image() {
    let host = host();
    let _registry = Registry::start(&host, true);
    let base = format!("{REGISTRY}/base:1");
    let file = "ARG BASE=busybox:1\nFROM $BASE\nRUN echo again >>/said\n";
    let place = directory(&host, "app", &[("Dockerfile", file)]);
    let with =
        |config: &str, words: &str| sh(&host, &place, &format!("shoal --config {config} {words}"));
    with(
        "mine",
        &format!("login -u diver -p 'open sesame' {REGISTRY}"),
    )
    .success("login");
    let words = format!("build --push --metadata-file told -t {base} .");
    with("mine", &words).success("push");
    let told = fs::read_to_string(format!("{place}/told")).unwrap();
    let pushed = docker(&host, &format!("inspect -f {{{{.RepoDigests}}}} {base}"));
    let digest = pushed
        .trim()
        .trim_end_matches(']')
        .split_once('@')
        .unwrap()
        .1;
    contains_all(&told, &[&format!(r#""containerimage.digest": "{digest}""#)]);
    docker(&host, &format!("rmi {base}"));
    let words = format!("build -t app --build-arg BASE={base} .");
    refused(&with("other", &words), "login");
    with("mine", &words).success("build");
    assert_eq!(docker(&host, "run --rm app cat /said"), "again\nagain\n");
}

#[test]
fn a_running_build_step_is_stopped_when_the_client_is_killed() {
    let host = host();
    let file = "FROM busybox:1\nRUN exec sleep 86399\n";
    let place = directory(&host, "app", &[("Dockerfile", file)]);
    let is_running = || {
        let processes = fs::read_dir("/proc").unwrap().flatten();
        let mut lines = processes.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
        lines.any(|line| line == b"sleep\x0086399\x00")
    };
    let mut client = shell(&host, &place, "shoal build .");
    let client = Child(client.stderr(Stdio::null()).spawn().unwrap());
    wait_for("the step", is_running, |runs| *runs);
    drop(client);
    wait_for("the end of the step", is_running, |runs| !runs);
}
