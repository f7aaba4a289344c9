//! Mounts, layers, caching and timestamps of build steps.

use std::{fmt::Write as _, fs, os::unix::fs::symlink};

use cluster_tests::{
    Host, REGISTRY, Registry,
    line::{docker, try_docker},
};

use crate::build::{build, compose, directory, host, run};

const COMPOSE: (&str, &str) = ("compose.yaml", "services: {app: {build: ., image: app}}");

fn in_app(host: &Host, script: &str) -> String {
    host.docker(&["run", "--rm", "--pull", "never", "app", "sh", "-c", script])
}

#[test]
fn build_arguments_are_expanded_in_the_options_of_a_cache_mount() {
    let host = host();
    let file = "FROM busybox:1 AS seed
RUN mkdir /seed && echo seeded >/seed/file
FROM busybox:1
ARG UID=1000 HOW=locked
RUN --mount=type=cache,id=x,target=/a,sharing=$HOW --mount=type=cache,id=x,target=/b,sharing=locked \\
    echo same >/a/f && cp /b/f /out && chmod 666 /out
RUN --mount=type=cache,from=seed,source=/seed,target=/c cat /c/file >>/out
COPY --chmod=u=rwX,g=u,o= d /copied/
USER $UID
RUN --mount=type=cache,id=x,target=/a,uid=${UID} echo own >>/a/f && cat /a/f >>/out
USER 0
";
    let context = directory(&host, "app", &[("Dockerfile", file), ("d/e/f", "")]);
    build(&host, &format!("-t app {context}"));
    let seen = in_app(&host, "cat /out; busybox stat -c %a /copied/e /copied/e/f");
    assert_eq!(seen, "same\nseeded\nown\n770\n660\n");
}

#[test]
fn a_parallel_build_does_not_upload_unused_files() {
    let host = host();
    // Each stage waits for a file from the other.
    let file = "FROM busybox:1 AS other
RUN --mount=type=cache,target=/c touch /c/1; until [ -e /c/2 ]; do sleep 0.1; done; echo met >/met
FROM busybox:1
RUN --mount=type=cache,target=/c touch /c/2; until [ -e /c/1 ]; do sleep 0.1; done
ARG LATE=late
COPY --from=other /met /out/
COPY pack*.json link /out/
COPY ${LATE}/ /out/
";
    let files = [
        COMPOSE,
        ("Dockerfile", file),
        ("package.json", "pattern\n"),
        ("far/away", "link\n"),
        ("late/variable", "variable\n"),
    ];
    let context = directory(&host, "app", &files);
    symlink("far/away", format!("{context}/link")).unwrap();
    let unused = fs::File::create(format!("{context}/unused")).unwrap();
    unused.set_len(200 << 20).unwrap();
    let written = || -> u64 {
        let counters = fs::read_to_string(format!("/proc/{}/io", host.daemon_pid())).unwrap();
        let count = counters
            .lines()
            .find_map(|line| line.strip_prefix("wchar: "));
        count.unwrap().parse().unwrap()
    };
    let before = written();
    let said = compose(&host, &context, "build");
    assert!(written() - before < 50 << 20, "{said}");
    assert_eq!(
        in_app(&host, "cat /out/*"),
        "link\nmet\npattern\nvariable\n"
    );
}

#[test]
fn a_rebuilt_image_keeps_its_files_when_the_build_cache_is_pruned() {
    let host = host();
    let large = (0..60_000).fold(String::new(), |mut text, number| {
        writeln!(text, "{number}").unwrap();
        text
    });
    let file = ("Dockerfile", "FROM busybox:1\nCOPY src /src\n");
    let context = directory(
        &host,
        "app",
        &[file, ("src/large", &large), ("src/small", "1")],
    );
    build(&host, &format!("-t first {context}"));
    fs::write(format!("{context}/src/small"), "2").unwrap();
    build(&host, &format!("-t app {context}"));
    docker(&host, "rmi first");
    docker(&host, "builder prune --all --force");
    let look = || {
        in_app(
            &host,
            "cat /src/small; wc -l </src/large; busybox stat -c %h /src/large",
        )
    };
    assert_eq!(look(), "260000\n1\n");
    let archive = host.path("app.tar");
    docker(&host, &format!("save -o {archive} app"));
    docker(&host, "rmi app");
    docker(&host, &format!("load -i {archive}"));
    assert_eq!(look(), "260000\n1\n");
}

#[test]
fn source_date_epoch_sets_the_times_of_created_files() {
    let host = host();
    let file = "FROM busybox:1\nWORKDIR /w\nCOPY <<E /d/f\nE\n";
    let context = directory(&host, "app", &[("Dockerfile", file)]);
    build(
        &host,
        &format!("-t app --build-arg SOURCE_DATE_EPOCH=7 {context}"),
    );
    assert_eq!(in_app(&host, "busybox stat -c %Y /w /d /d/f"), "7\n7\n7\n");
}

#[test]
fn a_build_can_use_a_pushed_image_as_its_cache() {
    let host = host();
    let _registry = Registry::start(&host, false);
    let name = format!("{REGISTRY}/app:1");
    let project = format!(
        "services: {{app: {{image: '{name}', build: {{context: ., cache_from: ['{name}'], extra_hosts: ['h:host-gateway']}}}}}}"
    );
    let file = "FROM busybox:1\nWORKDIR /w\nCOPY Dockerfile .\nRUN grep -w h /etc/hosts && cat /proc/sys/kernel/random/uuid >id\n";
    let context = directory(
        &host,
        "app",
        &[("compose.yaml", &project), ("Dockerfile", file)],
    );
    let script =
        "git init -q && git add . && git -c user.name=a -c user.email=a@example.org commit -qm a";
    run(host
        .in_network("sh")
        .args(["-c", script])
        .current_dir(&context))
    .success(script);
    let id_after = |words: &str| {
        let said = compose(&host, &context, words);
        try_docker(&host, &format!("run --rm --pull never {name} cat id")).success(&said)
    };
    let kept = || {
        host.api("GET", "/system/df", None)["BuildCache"]
            .as_array()
            .unwrap()
            .len()
    };
    let first = id_after("build --push");
    docker(&host, &format!("save -o {context}.tar {REGISTRY}/app"));
    docker(&host, &format!("rmi {name}"));
    docker(
        &host,
        "builder prune --all --force --filter type=exec.cachemount",
    );
    assert_eq!(kept(), 3);
    docker(&host, "builder prune --all --force");
    assert_eq!(kept(), 0);
    assert_eq!(id_after("build"), first);
    assert_eq!(docker(&host, "images --quiet --filter dangling=true"), "");
    assert_ne!(id_after("build --no-cache"), first);
}

#[test]
fn recent_dockerfile_syntax_is_compatible_with_buildkit() {
    let host = host();
    let file = "# syntax=mirror.example:5000/docker/dockerfile:1
FROM busybox:1 AS files
RUN mkdir -p /e/f && chown -R 7 /e && chmod 700 /e
FROM busybox:1 AS last
ARG TARGETSTAGE NOBODY A=1
ARG B=$A
COPY --parents --from=files /e/f /
ADD --chown=$NOBODY s.t* /p/
RUN --mount=type=cache,target=/w/in --mount=target=/w,rw touch /w/in/x
RUN cat << EOF >/out
$TARGETSTAGE $B
EOF
";
    let context = directory(
        &host,
        "app",
        &[("Dockerfile", file), ("s.txt", ""), ("packed", "")],
    );
    run(host
        .in_network("tar")
        .args(["czf", "s.tgz", "packed"])
        .current_dir(&context))
    .success("tar");
    build(&host, &format!("-t app {context}"));
    let seen = in_app(&host, "cat /out; ls /p; busybox stat -c %u:%a /e /e/f");
    assert_eq!(seen, "last 1\npacked\ns.txt\n7:700\n7:755\n");
}

#[test]
fn a_build_step_shared_by_several_compose_services_runs_only_once() {
    let host = host();
    let file = "FROM busybox:1 AS deps\nRUN sleep 1; cat /proc/sys/kernel/random/uuid >/id\n\
                FROM deps AS a\nCOPY link/deep/a link/b /\nFROM deps AS b\n";
    let project =
        "services: {a: {image: a, build: {target: a}}, b: {image: b, build: {target: b}}}";
    let files = [
        ("compose.yaml", project),
        ("Dockerfile", file),
        ("real/deep/a", ""),
        ("real/b", ""),
    ];
    let context = directory(&host, "app", &files);
    symlink("real", format!("{context}/link")).unwrap();
    let said = compose(&host, &context, "build");
    let id =
        |name| try_docker(&host, &format!("run --rm --pull never {name} cat /id")).success(&said);
    assert_eq!(id("a"), id("b"));
}

#[test]
fn the_flags_of_dockerfile_copy_and_run_instructions_behave_as_in_buildkit() {
    let host = host();
    let file = "FROM busybox:1 AS made
RUN mkdir -m 700 /d && chown www /d
FROM busybox:1
ARG A=x B=${A}y
COPY --exclude=a --exclude=a/b a /named/
COPY --exclude=b --exclude=!b/c/keep a /back/
COPY --chmod=777 a /open
COPY l* /links/
RUN --mount=from=made,source=/d,target=/d --mount=source=a/[id],target=/i \\
    echo $B $(busybox stat -c %a:%u /d /open) $(cat /i) >/out
";
    let files = [
        ("Dockerfile", file),
        ("a/b/c/keep", ""),
        ("a/b/other", ""),
        ("a/[id]", "plain"),
    ];
    let context = directory(&host, "app", &files);
    symlink("nowhere", format!("{context}/link")).unwrap();
    build(&host, &format!("-t app {context}"));
    let seen = in_app(
        &host,
        "cat /out; find /named /back /links ! -type d | busybox sort",
    );
    let expected = "xy 700:33 777:0 plain\n/back/[id]\n/back/b/c/keep\n/links/link\n\
                    /named/[id]\n/named/b/c/keep\n/named/b/other\n";
    assert_eq!(seen, expected);
}

#[test]
fn the_copy_instruction_applies_chmod_and_chown_to_hard_links() {
    let host = host();
    let file = "FROM scratch\nCOPY --chown=7:8 --chmod=750 a b /\n";
    let context = directory(&host, "app", &[("Dockerfile", file), ("a", "")]);
    fs::hard_link(format!("{context}/a"), format!("{context}/b")).unwrap();
    let archive = host.path("files.tar");
    host.shoal(&["build", "-o", &format!("type=tar,dest={archive}"), &context]);
    let listed = run(host.in_network("tar").args(["tvf", &archive])).success("tar");
    let looks: Vec<&str> = listed.lines().map(|line| &line[..14]).collect();
    assert_eq!(looks, ["-rwxr-x--- 7/8", "hrwxr-x--- 7/8"]);
}

#[test]
fn rewriting_timestamps_makes_a_build_reproducible() {
    let host = host();
    let file = "FROM busybox:1\nCOPY a /d/\nRUN echo b >/d/b\n";
    let id = |seconds: u64| {
        let context = directory(&host, "app", &[("Dockerfile", file), ("a", "a")]);
        let changed = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
        let source = fs::File::open(format!("{context}/a")).unwrap();
        source.set_modified(changed).unwrap();
        let words = "build -q -t app --no-cache --build-arg SOURCE_DATE_EPOCH=7 -o type=image,rewrite-timestamp=true";
        host.shoal(&words.split(' ').chain([&*context]).collect::<Vec<_>>())
    };
    assert_eq!(id(100), id(200));
    assert_eq!(
        in_app(&host, "busybox stat -c %Y /d /d/a /d/b"),
        "7\n7\n7\n"
    );
}

#[test]
fn transferring_an_image_fails_if_it_lacks_the_requested_platform() {
    let host = host();
    let archive = host.path("image.tar");
    docker(&host, &format!("tag busybox:1 {REGISTRY}/b:1"));
    docker(&host, &format!("save -o {archive} busybox:1"));
    let platform = "platform=linux/s390x";
    for (method, path) in [
        ("GET", format!("get?names=busybox:1&{platform}")),
        ("POST", format!("{REGISTRY}/b/push?tag=1&{platform}")),
        ("POST", format!("load?{platform}")),
    ] {
        let socket = host.socket().replace("unix://", "");
        let (body, url) = (format!("@{archive}"), format!("http://x/images/{path}"));
        let mut curl = host.in_network("curl");
        curl.args(["-s", "--unix-socket", &socket, "-X", method, &url]);
        if path.starts_with("load") {
            curl.args(["--data-binary", &body]);
        }
        let said = run(&mut curl).stdout;
        assert!(
            said.contains("linux/s390x") && !said.contains("Loaded"),
            "{path}: {said:.200}"
        );
    }
}
