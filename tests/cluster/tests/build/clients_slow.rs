//! The newest docker CLI, buildx and Compose of conda-forge.

use std::{fs, os::unix::fs::symlink, path::Path};

use cluster_tests::{
    Host, Output, REGISTRY, Registry, cache,
    line::{contains_all, docker, refused, shoal, try_shoal},
};

use super::ci::{PLATFORMS, context, published};
use crate::{
    build::{directory, host, run},
    containers::programs_slow::host_with_image,
};

/// Runs the docker CLI with its plugins.
fn try_newest(host: &Host, line: &str) -> Output {
    let programs = cache().unwrap().join("clients/bin");
    let plugins = host.dir().join("newest/cli-plugins");
    if !plugins.exists() {
        fs::create_dir_all(&plugins).unwrap();
        for name in ["docker-buildx", "docker-compose"] {
            symlink(programs.join(name), plugins.join(name)).unwrap();
        }
    }
    run(host
        .in_network("timeout")
        .arg("100")
        .arg(programs.join("docker"))
        .args(line.split_whitespace())
        .env("DOCKER_CONFIG", host.path("newest"))
        .env("DOCKER_HOST", host.socket()))
}

#[track_caller]
fn newest(host: &Host, line: &str) -> String {
    try_newest(host, line).success(line)
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn buildx_builds_several_platforms_with_external_caches() {
    let host = host();
    let _registry = Registry::start(&host, false);
    let (app, name) = (context(&host, "1"), format!("{REGISTRY}/app:1"));
    let (folder, out) = (host.path("cache"), host.path("out"));
    let caches = format!(
        "--cache-to type=local,dest={folder},mode=max --cache-to type=registry,ref={REGISTRY}/app:cache,mode=max"
    );
    let id = newest(
        &host,
        &format!("buildx build -q {PLATFORMS} {caches} --push -t {name} {app}"),
    );
    let (architectures, digest) = published(&host, &name);
    assert_eq!(architectures, ["s390x", "amd64", "arm64"]);
    // buildx reports the image's ID, or from 0.36 on its digest.
    let digests = docker(
        &host,
        &format!("image inspect -f {{{{.RepoDigests}}}} {id}"),
    );
    contains_all(&digests, &[&digest]);

    let id_after = |build: &dyn Fn(&str) -> String, from: &str| {
        docker(&host, "builder prune --all --force");
        build(&format!(
            "build -q {PLATFORMS} --cache-from {from} -o {out} {app}"
        ));
        let read = |name: &str| fs::read_to_string(format!("{out}/linux_s390x/{name}")).unwrap();
        assert_eq!(read("link"), "s390x\n");
        read("id")
    };
    let buildx = |line: &str| newest(&host, &format!("buildx {line}"));
    let local = format!("type=local,src={folder}");
    let first = id_after(&buildx, &local);
    assert_eq!(id_after(&buildx, &format!("{REGISTRY}/app:cache")), first);
    assert_eq!(id_after(&|line| shoal(&host, line), &local), first);

    let archive = host.path("app.tar");
    buildx(&format!(
        "build {PLATFORMS} -t packed -o type=oci,dest={archive} {app}"
    ));
    newest(&host, &format!("load --platform linux/s390x -i {archive}"));
    assert_eq!(
        docker(&host, "image inspect -f {{.Architecture}} packed"),
        "s390x\n"
    );
    refused(
        &try_newest(
            &host,
            &format!("buildx build -o type=oci,tar=false,dest={out} {app}"),
        ),
        "tar=false",
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn buildx_can_run_buildkit_in_a_container() {
    let host = host_with_image("systems");
    // The driver tries to pull its image, and then uses the local one.
    let image = "127.0.0.1:1/buildkit";
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/build/buildkit");
    host.shoal(&["build", "-q", "-t", image, source.to_str().unwrap()]);
    let options = format!("--driver-opt image={image} --driver-opt cgroup-parent=buildx");
    newest(
        &host,
        &format!("buildx create --name ci --driver docker-container {options} --bootstrap"),
    );

    let file = "FROM scratch\nCOPY busybox /\nRUN [\"/busybox\", \"cp\", \"/proc/sys/kernel/random/uuid\", \"/id\"]\n";
    let (app, out) = (
        directory(&host, "app", &[("Dockerfile", file)]),
        host.path("out"),
    );
    fs::copy("/bin/busybox", format!("{app}/busybox")).unwrap();
    let build = || {
        newest(
            &host,
            &format!("buildx build --builder ci --network none -o {out} {app}"),
        );
        fs::read_to_string(format!("{out}/id")).unwrap()
    };
    let first = build();
    // The builder's cache is in a volume.
    newest(&host, "buildx stop ci");
    assert_eq!(build(), first);
    newest(&host, "buildx rm ci");
    assert_eq!(docker(&host, "ps -aq") + &docker(&host, "volume ls -q"), "");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_latest_docker_clients_work_without_an_api_downgrade() {
    let host = host();
    assert_ne!(newest(&host, "version -f {{.Client.APIVersion}}"), "1.51\n");
    let project = "services:\n  web:\n    image: busybox:1\n    command: sleep 600\n    init: true\n    volumes: [data:/data]\nvolumes:\n  data:\n";
    let compose = format!(
        "compose --project-directory {}",
        directory(&host, "shop", &[("compose.yaml", project)])
    );
    newest(&host, &format!("{compose} up --wait"));
    contains_all(&newest(&host, &format!("{compose} ps")), &["shop-web-1"]);
    contains_all(
        &newest(&host, "network inspect shop_default"),
        &["\"IPsInUse\": 4"],
    );
    let counts = newest(&host, "system df --format {{.Type}}={{.Active}}");
    contains_all(&counts, &["Images=1", "Containers=1", "Local Volumes=1"]);
    contains_all(
        &newest(&host, "system df -v"),
        &["shop-web-1", "shop_data", "busybox"],
    );
    contains_all(&newest(&host, "events --since 1 --until 0s"), &["busybox"]);
    newest(&host, &format!("{compose} down --volumes"));

    shoal(&host, "swarm init --advertise-addr 127.0.0.1");
    newest(
        &host,
        "service create -d --name a --replicas 0 --limit-memory 64m --memory-swap 32m busybox:1",
    );
    let swap = newest(
        &host,
        "service inspect -f {{.Spec.TaskTemplate.Resources.SwapBytes}} a",
    );
    assert_eq!(swap, "33554432\n");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_refusal_of_a_custom_frontend_names_its_image() {
    let host = host();
    let app = directory(&host, "app", &[("Dockerfile", "FROM scratch\n")]);

    let line = format!("build --build-arg BUILDKIT_SYNTAX=me/mine {app}");
    contains_all(
        &try_newest(&host, &line).stderr,
        &["frontend me/mine", "docker-container"],
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_build_policy_is_not_skipped_silently() {
    let host = host();
    let app = directory(&host, "app", &[("Dockerfile", "FROM scratch\nCOPY . /\n")]);
    let build = |flags: &str| try_newest(&host, &format!("build {flags} {app}"));
    let warns = |output: Output| {
        assert!(output.status.success(), "{output:?}");
        output.stderr.contains("policy has no effect")
    };
    assert!(!warns(build("")));

    let policy = "package docker\ndecision := {\"allow\": false}\n";
    fs::write(format!("{app}/other.rego"), policy).unwrap();
    assert!(warns(build("--policy filename=other.rego")));

    fs::write(format!("{app}/Dockerfile.rego"), policy).unwrap();
    refused(&build(""), "the build policy Dockerfile.rego");
    assert!(warns(build("--policy disabled=true")));
    assert!(warns(try_shoal(&host, &format!("build {app}"))));
}
