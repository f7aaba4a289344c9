//! A Dockerfile gets no access that its client has not granted, and cannot exhaust the daemon.

use std::{fmt::Write as _, fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use cluster_tests::{
    Host,
    line::{contains_all, docker, refused, shoal, try_shoal},
};

use crate::{
    build::inputs_and_outputs::agent,
    build::{build, directory, host, run, try_build},
};

fn context(host: &Host, dockerfile: &str) -> String {
    directory(host, "app", &[("Dockerfile", dockerfile)])
}

/// One line for each number from 1 to `count`.
pub(super) fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (1..=count).fold(String::new(), |mut text, number| {
        writeln!(text, "{}", line(number)).unwrap();
        text
    })
}

#[test]
fn a_build_is_killed_before_a_larger_application_and_then_fails() {
    let host = host();
    let hold = |size: &str| {
        format!(
            "busybox dd if=/dev/zero bs={size} count=1 | {{ busybox head -c 1; echo full; sleep 60; }}"
        )
    };
    host.shoal(&[
        "run",
        "-d",
        "--name",
        "db",
        "busybox:1",
        "sh",
        "-c",
        &hold("100M"),
    ]);
    cluster_tests::wait_for(
        "the application's memory",
        || shoal(&host, "logs db"),
        |log| log.contains("full"),
    );

    // The cgroup of all containers stands for the node's memory.
    for group in host.parent_cgroups() {
        for (file, value) in [
            ("memory.limit_in_bytes", "160M"),
            ("memory.swappiness", "0"),
            ("memory.max", "160M"),
            ("memory.swap.max", "0"),
        ] {
            if group.join(file).exists() {
                fs::write(group.join(file), value).unwrap();
            }
        }
    }

    let step = "RUN busybox dd if=/dev/zero of=/dev/null bs=80M count=1 & wait";
    let app = context(&host, &format!("FROM busybox:1\n{step}\n"));
    refused(
        &try_shoal(&host, &format!("build {app}")),
        "The node ran out of memory",
    );
    let processes = shoal(&host, "exec db busybox ps -o comm,args");
    assert!(
        processes
            .lines()
            .any(|line| line.starts_with("busybox") && line.contains("100M")),
        "{processes}"
    );
}

#[test]
fn build_steps_need_permission_to_access_the_host() {
    let host = host();
    let step = "RUN --network=host busybox readlink /proc/self/ns/net >/seen";
    let app = context(&host, &format!("FROM busybox:1\n{step}\n"));
    let of_host = fs::read_link(format!("/proc/{}/ns/net", host.daemon_pid())).unwrap();
    for flag in ["--allow network.host", "--network host"] {
        shoal(&host, &format!("build -q --no-cache -t app {flag} {app}"));
        let seen = docker(&host, "run --rm app cat /seen");
        assert_eq!(Path::new(seen.trim()), of_host);
    }
    build(&host, &format!("--network host {app}"));
    // A step needs the client's permission even if its result is cached.
    let denied = "network.host is not allowed";
    refused(&try_shoal(&host, &format!("build {app}")), denied);
    refused(&try_build(&host, &app), denied);
    context(
        &host,
        &format!("FROM busybox:1 AS a\nONBUILD {step}\nFROM a\n"),
    );
    refused(&try_shoal(&host, &format!("build {app}")), denied);
    let insecure = try_shoal(&host, &format!("build --allow security.insecure {app}"));
    refused(&insecure, "security.insecure");

    // A heredoc's delimiter must not be used as a path on the node.
    let outside = host.path("outside");
    context(
        &host,
        &format!("FROM busybox:1\nRUN <<{outside}\n#!/bin/sh\n{outside}\n"),
    );
    shoal(&host, &format!("build -q {app}"));
    assert!(!Path::new(&outside).exists());
}

#[test]
fn the_builder_uses_only_ssh_keys_from_the_client_for_git() {
    let mut host = Host::new().unwrap();
    let (_agent, socket, key) = agent(&host);
    let (log, repository) = (host.path("ssh.log"), host.path("node/repository"));
    // This fake `ssh` logs its arguments, home directory and keys. It serves the repository only if
    // it can reach an SSH agent.
    let ssh = format!(
        "#!/bin/sh\n[ \"$1\" = -F ] || exit 9\necho \"$* $HOME\" >{log}\nssh-add -l >>{log} || exit 255\nexec git upload-pack {repository}\n"
    );
    let rewrite = "[url \"ssh://git@127.0.0.1/rewritten/\"]\ninsteadOf = git@127.0.0.1:\n";
    let files = [
        ("bin/ssh", &*ssh),
        (".gitconfig", rewrite),
        ("repository/dockerfile", "FROM scratch\nCOPY file /\n"),
        ("repository/file", "private"),
    ];
    let node = directory(&host, "node", &files);
    fs::set_permissions(format!("{node}/bin/ssh"), fs::Permissions::from_mode(0o755)).unwrap();
    let script =
        "git init -q && git add . && git -c user.name=a -c user.email=a@example.org commit -qm a";
    run(Command::new("sh")
        .args(["-c", script])
        .current_dir(&repository))
    .success(script);
    let path = format!("{node}/bin:{}", std::env::var("PATH").unwrap());
    for (name, value) in [("PATH", &path), ("HOME", &node), ("SSH_AUTH_SOCK", &socket)] {
        host = host.with_daemon_variable(name, value);
    }
    host.start();

    let url = "git@127.0.0.1:team/private.git";
    let app = context(&host, &format!("FROM scratch\nADD {url} /\n"));
    for (number, source) in [app.as_str(), url].into_iter().enumerate() {
        refused(
            &try_shoal(&host, &format!("build {source}")),
            "--ssh default",
        );
        let out = host.path(&format!("out{number}"));
        shoal(
            &host,
            &format!("build --ssh default={socket} -o {out} {source}"),
        );
        assert_eq!(
            fs::read_to_string(format!("{out}/file")).unwrap(),
            "private"
        );
        let seen = fs::read_to_string(&log).unwrap();
        contains_all(&seen, &[&key, "-F /dev/null", "IdentityFile=none"]);
        assert!(
            !seen.contains("rewritten") && !seen.contains(&node),
            "{seen}"
        );
    }
}

#[test]
fn a_dockerfile_cannot_exhaust_daemon_resources() {
    let host = host();
    let chain = |count| lines(count, |n| format!("FROM s{} AS s{n}", n - 1));
    let doubled =
        |word: &str, count| format!("{word} a=x\n{}", format!("{word} a=$a$a\n").repeat(count));
    let large = doubled("ENV", 19);
    for (steps, limit) in [
        (chain(3000), "stages: the limit is 1000"),
        (
            format!("ENV a={}{}", "${b:-".repeat(10_000), "}".repeat(10_000)),
            "limit of 64 levels",
        ),
        (doubled("ENV", 30), "limit of 1 MiB"),
        (doubled("ARG", 30), "limit of 1 MiB"),
        (format!("{large}COPY <<E /f\n$a$a$a\nE\n"), "limit of 1 MiB"),
        (
            large.clone() + &lines(20, |n| format!("LABEL l{n}=$a")),
            "limit of 4 MiB",
        ),
        (large.clone() + &chain(900), "limit of 32 MiB"),
        (
            format!("WORKDIR {}", "a/".repeat(50_000)),
            "limit of 4095 bytes",
        ),
        (
            format!("ONBUILD ARG a\n{}", "ONBUILD ARG a\n".repeat(1000))
                + &lines(10, |n| format!("FROM s0 AS t{n}"))
                + &lines(9, |n| format!("COPY --from=t{n} none* /")),
            "ONBUILD triggers: the limit is 10000",
        ),
    ] {
        let app = context(&host, &format!("FROM scratch AS s0\n{steps}\n"));
        refused(&try_shoal(&host, &format!("build -q {app}")), limit);
    }
    // A chain of stages at the length limit builds. An `ONBUILD` trigger can refer to an otherwise
    // unused stage.
    let first = "FROM scratch AS extra\nCOPY Dockerfile /f\nFROM scratch AS s0\nONBUILD COPY --from=extra /f /\n";
    let app = context(&host, &format!("{first}{}", chain(998)));
    let out = host.path("out");
    shoal(&host, &format!("build -q -o {out} {app}"));
    assert!(Path::new(&out).join("f").exists());
    build(&host, &format!("-q {app}"));
}
