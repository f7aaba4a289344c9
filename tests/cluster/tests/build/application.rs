//! Builds and runs a three-service application with each client.

use std::process::Command;

use cluster_tests::{Host, REGISTRY, Registry, binary, line::docker, wait_for};

use crate::{
    build::{host, run},
    clients::python_sdk::environment,
};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/guestbook");
const SERVICES: [&str; 3] = ["web", "api", "worker"];

fn client(host: &Host, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = host.in_network("timeout");
    command
        .arg("100")
        .arg(program)
        .current_dir(SOURCES)
        .env("DOCKER_HOST", host.socket());
    command
}

/// The images are called `PREFIX-SERVICE`.
fn compose(host: &Host, prefix: &str, words: &str) {
    let mut command = client(host, environment("docker-compose"));
    run(command.args(words.split(' ')).env("PREFIX", prefix)).success(words);
}

/// Starts the application with `up`, checks all three services, then removes it and the build
/// cache.
fn try_out(host: &Host, prefix: &str, up: &str, signature: &str) {
    compose(host, prefix, up);
    for (path, expected) in [
        (
            "",
            format!("<h1>Guest book</h1>\n<footer>{signature}</footer>\n"),
        ),
        ("cgi-bin/guests", format!("3 guests, {signature}\n")),
    ] {
        let ask = || host.get(&format!("http://127.0.0.1:8087/{path}"));
        wait_for(prefix, ask, |page| page.as_ref() == Ok(&expected)).unwrap();
    }
    compose(host, prefix, "down --timeout 0 --volumes --rmi all");
    docker(host, "builder prune --all --force");
}

#[test]
fn the_sample_application_works_when_built_with_compose() {
    let host = host();
    let _registry = Registry::start(&host, false);
    let prefix = format!("{REGISTRY}/book");
    try_out(&host, &prefix, "up --detach --build --pull never", "signed");
    compose(&host, &prefix, "build --push");
    docker(
        &host,
        &format!("rmi {prefix}-web {prefix}-api {prefix}-worker"),
    );
    try_out(
        &host,
        &prefix,
        "up --detach --no-build --pull always",
        "signed",
    );
}

/// The classic builder's clients have no way to pass a secret.
#[test]
fn shoal_and_docker_clients_can_build_the_sample_application() {
    let host = host();
    let script =
        "import docker, sys; docker.from_env().images.build(tag=sys.argv[-2], path=sys.argv[-1])";
    let secret = ["build", "--secret", "id=signature,src=signature.txt"];
    for (prefix, program, words, kit, signature) in [
        ("shoal", binary(), &secret[..], "1", "signed"),
        ("older", environment("older-docker"), &secret, "1", "signed"),
        ("docker", "docker".into(), &["build"], "0", "unsigned"),
        (
            "sdk",
            environment("python"),
            &["-c", script],
            "0",
            "unsigned",
        ),
    ] {
        for service in SERVICES {
            let mut command = client(&host, &program);
            command
                .args(words)
                .args(["--tag", &format!("{prefix}-{service}"), service])
                .env("DOCKER_BUILDKIT", kit);
            run(&mut command).success(prefix);
        }
        try_out(
            &host,
            prefix,
            "up --detach --no-build --pull never",
            signature,
        );
    }
}
