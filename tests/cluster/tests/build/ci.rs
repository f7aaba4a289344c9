//! Builds as CI systems run them: for several platforms, and with a cache that outlives the node.

use std::fs;

use cluster_tests::{
    Host, REGISTRY, Registry,
    line::{contains_all, docker, docker_json, refused, shoal, try_shoal},
};
use serde_json::Value;

use crate::build::{compose, directory, host, try_build};

/// The step writes a random ID each time that it runs, so an unchanged ID proves a cache hit.
pub(super) const CROSS: &str = "FROM --platform=$BUILDPLATFORM busybox:1 AS build
RUN cat /proc/sys/kernel/random/uuid >/id
ARG TARGETARCH
COPY note /
RUN mkdir /out && cp /id /note /out && echo $TARGETARCH >/out/arch && ln /out/arch /out/link
FROM scratch
COPY --from=build /out /
";
pub(super) const PLATFORMS: &str = "--platform linux/s390x,linux/amd64,linux/arm64";

pub(super) fn context(host: &Host, note: &str) -> String {
    directory(host, "app", &[("Dockerfile", CROSS), ("note", note)])
}

/// Returns the architectures that the registry lists for an image, and its digest.
pub(super) fn published(host: &Host, name: &str) -> (Vec<String>, String) {
    let found = host.api("GET", &format!("/distribution/{name}/json"), None);
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let platforms = found["Platforms"].as_array().unwrap().iter();
    let architectures = platforms.map(|platform| text(&platform["architecture"]));
    (
        architectures.collect(),
        text(&found["Descriptor"]["digest"]),
    )
}

/// Returns a file of one platform of an image.
fn file_of(host: &Host, image: &str, architecture: &str, file: &str) -> String {
    let dockerfile = format!("FROM {image}\n");
    let reader = directory(host, "reader", &[("Dockerfile", &dockerfile)]);
    let out = host.path("read");
    shoal(
        host,
        &format!("build -q --platform {architecture} -o {out} {reader}"),
    );
    let text = fs::read_to_string(format!("{out}/{file}")).unwrap();
    fs::remove_dir_all(out).unwrap();
    text
}

#[test]
fn the_build_command_can_push_a_multi_platform_image() {
    let host = host();
    let _registry = Registry::start(&host, false);
    let (app, name) = (context(&host, "first"), format!("{REGISTRY}/app:1"));
    shoal(
        &host,
        &format!("build -q {PLATFORMS} --push -t {name} {app}"),
    );
    let (architectures, digest) = published(&host, &name);
    assert_eq!(architectures, ["s390x", "amd64", "arm64"]);
    assert_eq!(
        docker_json(&host, &format!("image inspect {digest}"))[0]["RepoTags"][0],
        *name
    );

    // A change to one platform only must reach the registry, too.
    let labelled = "FROM scratch AS amd64\nFROM scratch AS arm64\nFROM scratch AS s390x\nARG N\nLABEL n=$N\nFROM $TARGETARCH\nCOPY note /\n";
    let other = directory(&host, "other", &[("Dockerfile", labelled), ("note", "")]);
    let digests = [1, 2].map(|number| {
        let name = format!("{REGISTRY}/other:1");
        shoal(
            &host,
            &format!("build -q {PLATFORMS} --build-arg N={number} --push -t {name} {other}"),
        );
        published(&host, &name).1
    });
    assert_ne!(digests[0], digests[1]);

    // Files are exported by platform, and a step that all platforms share has run once.
    let out = host.path("out");
    shoal(
        &host,
        &format!("build -q --no-cache {PLATFORMS} -o {out} {app}"),
    );
    let read = |path: &str| fs::read_to_string(format!("{out}/{path}")).unwrap();
    assert_eq!(read("linux_s390x/link"), "s390x\n");
    assert_eq!(read("linux_arm64/id"), read("linux_amd64/id"));

    // Every platform of a local image can be used as a base image, even without the build cache.
    let archive = host.path("app.tar");
    shoal(
        &host,
        &format!("build -q {PLATFORMS} -t packed -o type=oci,dest={archive} {app}"),
    );
    docker(&host, "builder prune --all --force");
    shoal(&host, &format!("load -i {archive}"));
    assert_eq!(file_of(&host, "packed", "s390x", "arch"), "s390x\n");

    // After other platforms of a base image are pulled, its tag and digest still refer to this
    // node's platform.
    let own = || {
        docker(
            &host,
            &format!("image inspect -f {{{{.Id}}}} {name} {REGISTRY}/app@{digest}"),
        )
    };
    let before = own();
    docker(&host, &format!("rmi {name}"));
    let dockerfile = format!("FROM {name}\nLABEL a=b\n");
    let derived = directory(&host, "derived", &[("Dockerfile", &dockerfile)]);
    shoal(&host, &format!("build -q {PLATFORMS} -t derived {derived}"));
    assert_eq!(own(), before);
    assert_eq!(file_of(&host, "derived", "arm64", "arch"), "arm64\n");

    refused(&try_build(&host, &format!("{PLATFORMS} {app}")), "platform");
    refused(
        &try_shoal(
            &host,
            &format!("build --platform amd64,windows/amd64 {app}"),
        ),
        "linux only",
    );
}

#[test]
fn an_exported_cache_covers_all_build_stages() {
    let host = host();
    let _registry = Registry::start(&host, false);
    let (folder, out) = (host.path("cache"), host.path("out"));
    // Builds with an empty cache, and returns the ID that the first step has written.
    let id_after = |flags: &str, note: &str| {
        docker(&host, "builder prune --all --force");
        shoal(
            &host,
            &format!("build -q {flags} -o {out} {}", context(&host, note)),
        );
        assert_eq!(fs::read_to_string(format!("{out}/note")).unwrap(), note);
        fs::read_to_string(format!("{out}/id")).unwrap()
    };
    for (from, to) in [
        (
            format!("{REGISTRY}/app:cache"),
            format!("type=registry,ref={REGISTRY}/app:cache"),
        ),
        (
            format!("type=local,src={folder}"),
            format!("type=local,dest={folder}"),
        ),
    ] {
        // The first run finds no cache. The second exports steps that it has only imported.
        let both = format!("--cache-from {from} --cache-to {to},mode=max");
        let first = id_after(&both, "1");
        assert_eq!(id_after(&both, "2"), first);
        // By default, the layers of earlier stages stay private.
        assert_eq!(
            id_after(&format!("--cache-from {from} --cache-to {to}"), "3"),
            first
        );
        assert_ne!(id_after(&format!("--cache-from {from}"), "3"), first);
    }

    // A damaged layer is a cache miss.
    let first = id_after(
        &format!("--cache-to type=local,dest={folder},mode=max"),
        "1",
    );
    for blob in fs::read_dir(format!("{folder}/blobs/sha256")).unwrap() {
        let path = blob.unwrap().path();
        if !fs::read(&path).unwrap().starts_with(b"{") {
            fs::write(path, "damaged").unwrap();
        }
    }
    assert_ne!(
        id_after(&format!("--cache-from type=local,src={folder}"), "1"),
        first
    );

    let app = context(&host, "1");
    let export = |to: &str| try_shoal(&host, &format!("build -q --cache-to {to} {app}"));
    refused(
        &export("type=registry,ref=127.0.0.1:1/a"),
        "failed to export the cache to 127.0.0.1:1/a",
    );
    export("type=registry,ref=127.0.0.1:1/a,ignore-error=true").success("ignore-error");
    refused(
        &export("type=registry,ref=127.0.0.1:1/a,mode=all"),
        "mode must be min or max",
    );
}

/// Compose contains buildx.
#[test]
fn compose_builds_several_platforms_with_a_cache_directory() {
    let host = host();
    let _registry = Registry::start(&host, false);
    let (app, folder, name) = (
        context(&host, "1"),
        host.path("cache"),
        format!("{REGISTRY}/app:1"),
    );
    let project = format!(
        "services:
  app:
    image: {name}
    build:
      platforms: [linux/amd64, linux/s390x]
      cache_from: ['type=local,src={folder}']
      cache_to: ['type=local,dest={folder},mode=max']
"
    );
    fs::write(format!("{app}/compose.yaml"), project).unwrap();
    let ids = [0, 1].map(|_| {
        docker(&host, "builder prune --all --force");
        let said = compose(&host, &app, "build --push");
        contains_all(&said, &["writing cache manifest"]);
        assert_eq!(published(&host, &name).0, ["amd64", "s390x"]);
        file_of(&host, &name, "s390x", "id")
    });
    assert_eq!(ids[0], ids[1]);
}

#[test]
fn disabling_the_build_cache_also_skips_entries_with_future_dates() {
    let host = host();
    let file = "FROM busybox:1\nRUN cat /proc/sys/kernel/random/uuid >/id\n";
    let app = directory(&host, "app", &[("Dockerfile", file)]);
    let id_after = |flags: &str| {
        shoal(&host, &format!("build -q {flags} {app}"));
        docker(&host, "run --rm app cat /id")
    };
    // The image's steps get a creation time in the future.
    let first = id_after("-t app -t future --build-arg SOURCE_DATE_EPOCH=4000000000");
    docker(&host, "builder prune --all --force");
    assert_eq!(id_after("-t app --cache-from future"), first);
    assert_ne!(id_after("-t app --no-cache"), first);
}
