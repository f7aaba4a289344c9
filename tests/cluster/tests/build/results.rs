//! The classic builder and BuildKit each give the results that they give in Docker.

use std::{fs, process::Command};

use cluster_tests::{
    Host, REGISTRY, Registry,
    line::{contains_all, docker, docker_json, refused, shoal, try_shoal},
};
use serde_json::Value;

use crate::build::{build, directory, guards::lines, host, run, try_build};

fn context(host: &Host, dockerfile: &str) -> String {
    directory(host, "app", &[("Dockerfile", dockerfile), ("f1.txt", "1")])
}

fn inspect(host: &Host, image: &str) -> Value {
    docker_json(host, &format!("image inspect {image}"))[0].take()
}

/// Posts a directory to `/build`, and returns the answer.
fn post(host: &Host, directory: &str, query: &str) -> String {
    let archive = host.path("context.tar");
    run(Command::new("tar").args(["-cf", &archive, "-C", directory, "."])).success("tar");
    let socket = host.socket().replace("unix://", "");
    let (body, url) = (format!("@{archive}"), format!("http://x/build?{query}"));
    let words = [
        "-sS",
        "--unix-socket",
        &socket,
        "--data-binary",
        &body,
        &url,
    ];
    run(host.in_network("curl").args(words)).success("curl")
}

#[test]
fn the_classic_builder_reuses_cached_steps() {
    let host = host();
    let id =
        |flags: &str, text: &str| build(&host, &format!("-q {flags} {}", context(&host, text)));
    let label = "FROM scratch\nLABEL a=b\n";
    assert_eq!(id("", label), id("", label));
    assert_ne!(id("", label), id("--no-cache", label));
    let copy = |source: &str| format!("FROM busybox:1\nENV a=b\nCOPY {source} /d/\n");
    let first = id("-t first", &copy("f1.txt"));
    assert_eq!(id("", &copy("f*.txt")), first);
    assert_ne!(
        id("--cache-from 127.0.0.1:1/missing", &copy("f1.txt")),
        first
    );
    assert_eq!(id("--cache-from first", &copy("f1.txt")), first);

    docker(&host, "run -d --name other busybox:1 sleep 600");
    let text = "FROM busybox:1 AS a\nENV a=env\nARG a=arg b=1\nRUN []\nFROM a\nWORKDIR /w/\n\
                RUN echo $a $(busybox readlink /proc/self/ns/net) >/seen\n";
    let app = context(&host, text);
    let answer = post(&host, &app, "t=app&networkmode=container:other");
    assert_eq!(
        answer.matches(r#"{"aux":{"ID":"sha256:"#).count(),
        2,
        "{answer}"
    );
    let network = docker(&host, "exec other busybox readlink /proc/self/ns/net");
    assert_eq!(
        docker(&host, "run --rm app cat /seen"),
        format!("env {network}")
    );
    contains_all(
        &docker(&host, "history --no-trunc app"),
        &["RUN |1 b=1 /bin/sh"],
    );
    let image = inspect(&host, "app");
    assert_eq!(image["Config"]["WorkingDir"], "/w");
    let created = format!("image create {}", image["Id"].as_str().unwrap());
    // The CLI rounds `--until 0s` down to a whole second, which can be before the build ended.
    let events = cluster_tests::wait_for(
        "the event of the last build",
        || docker(&host, "events --since 1 --until 0s --filter type=image"),
        |events| events.contains(&created),
    );
    assert_eq!(events.matches(&created).count(), 1, "{events}");

    fs::rename(format!("{app}/Dockerfile"), format!("{app}/dockerfile")).unwrap();
    contains_all(&post(&host, &app, "target=a"), &["Successfully built"]);
    // BuildKit needs no session for a context that is uploaded.
    contains_all(&post(&host, &app, "version=2&target=a"), &["moby.image.id"]);
}

#[test]
fn the_builder_produces_the_same_results_as_buildkit() {
    let host = host();
    let built = |flags: &str, text: &str| {
        shoal(
            &host,
            &format!("build -q -t app {flags} {}", context(&host, text)),
        )
    };
    let label = "FROM scratch\nLABEL a=b\n";
    assert_eq!(built("", label), built("", label));
    let text = "FROM busybox:1 AS a\nENV m=env\nARG m=arg b=1\nRUN echo $m >/seen\nFROM a\nWORKDIR /w/\n\
                RUN echo $m $(ulimit -n) $(busybox hostname) $PWD >>/seen\n";
    for limit in [100, 200] {
        built(&format!("--ulimit nofile={limit}"), text);
        let seen = docker(&host, "run --rm app cat /seen");
        assert_eq!(seen, format!("arg\nenv {limit} buildkitsandbox /w\n"));
    }
    contains_all(
        &docker(&host, "history --no-trunc app"),
        &["RUN |2 m=arg b=1 /bin/sh"],
    );
    assert_eq!(inspect(&host, "app")["Config"]["WorkingDir"], "/w/");

    let app = context(&host, "FROM scratch\nCOPY . /\n");
    for (name, content, message) in [
        (
            ".wh.file",
            &b""[..],
            "/.wh.file: it has a name that begins with .wh.",
        ),
        (
            ".dockerignore",
            b"\xff\xfea\0",
            ".dockerignore: it is encoded in UTF-16",
        ),
        (
            "Dockerfile",
            b"\xff\xfeF\0",
            "Dockerfile: it is encoded in UTF-16",
        ),
    ] {
        fs::write(format!("{app}/{name}"), content).unwrap();
        refused(&try_shoal(&host, &format!("build {app}")), message);
        fs::remove_file(format!("{app}/{name}")).unwrap();
    }
    context(&host, "FROM scratch\nWORKDIR /.wh.etc\n");
    refused(&try_build(&host, &app), "begins with .wh.");
    let reserved = "/.wh.etc: an image cannot hold a name that begins with .wh.";
    context(&host, "FROM busybox:1\nRUN touch /.wh.etc\n");
    refused(&try_build(&host, &app), reserved);
    docker(&host, "run --name reserved busybox:1 touch /.wh.etc");
    refused(&try_shoal(&host, "commit reserved lossy"), reserved);
    assert_eq!(docker(&host, "images -q lossy").trim(), "");
}

#[test]
fn the_pull_flag_does_not_overwrite_a_locally_built_base_image() {
    let host = host();
    let _registry = Registry::start(&host, false);
    let base = format!("{REGISTRY}/base:1");
    let version = |number: u8| {
        let app = context(&host, &format!("FROM scratch\nLABEL version={number}\n"));
        shoal(&host, &format!("build -q -t {base} {app}"));
    };
    let version_of = |image: &str| inspect(&host, image)["Config"]["Labels"]["version"].take();
    let build_on_it = |flags: &str| {
        let app = context(&host, &format!("FROM {base}\nENV a=b\n"));
        shoal(&host, &format!("build -q -t app {flags} {app}"));
        (version_of("app"), version_of(&base))
    };
    let push = || docker(&host, &format!("push -q {base}"));
    version(1);
    push();
    version(2);
    assert_eq!(build_on_it("--pull"), ("1".into(), "2".into()));
    docker(&host, &format!("rmi {base}"));
    assert_eq!(build_on_it(""), ("1".into(), "1".into()));
    docker(&host, &format!("tag {base} pulled"));
    version(3);
    push();
    docker(&host, &format!("tag pulled {base}"));
    assert_eq!(build_on_it("--pull"), ("3".into(), "3".into()));
}

#[test]
fn an_image_built_from_many_layers_contains_the_expected_files() {
    let host = host();
    let copies = |name: &str| lines(12, |n| format!("COPY f1.txt /d/{name}{n}"));
    let (a, b) = (copies("a"), copies("b"));
    let text = format!(
        "FROM busybox:1\n{a}RUN ln -s d /link\nCOPY f1.txt /link/linked\nRUN rm -r /d/a* /link\n{b}\
         WORKDIR /d/a1\nCOPY f1.txt /d/a1\nCOPY f1.txt /link/own\n"
    );
    shoal(&host, &format!("build -q -t app {}", context(&host, &text)));
    let seen = docker(
        &host,
        "run --rm app cat /d/linked /d/b12 /d/a1/f1.txt /link/own",
    );
    assert_eq!(seen, "1111");
    assert_eq!(docker(&host, "run --rm app ls /d").lines().count(), 14);
}
