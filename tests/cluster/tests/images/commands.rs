//! Image commands of the Docker CLI.

use cluster_tests::{
    Host, busybox_tar,
    line::{
        contains_all, create, docker, docker_json, load_busybox, refused, same, shoal, try_docker,
    },
    wait_for,
};

#[test]
fn the_docker_cli_can_manage_local_images() {
    let host = Host::local();
    load_busybox(&host);
    let tar = busybox_tar(host.dir()).unwrap();
    let imported = host.docker(&[
        "import",
        "--change",
        "CMD [\"/bin/sh\"]",
        "--message",
        "by hand",
        tar.to_str().unwrap(),
        "imported:2",
    ]);
    docker(&host, "tag imported:2 team/other:3");
    let image = &docker_json(&host, "image inspect team/other:3")[0];
    assert_eq!(image["Id"], imported.trim());
    assert_eq!(
        image["RepoTags"],
        serde_json::json!(["imported:2", "team/other:3"])
    );
    assert_eq!(image["Config"]["Cmd"], serde_json::json!(["/bin/sh"]));
    contains_all(&docker(&host, "history imported:2"), &["by hand"]);
    same(&host, "images");
    same(&host, "images --digests --no-trunc");
    same(&host, "image ls team/other");

    let saved = host.path("saved.tar");
    docker(&host, &format!("save --output {saved} team/other:3"));
    assert_eq!(
        docker(&host, "rmi team/other:3"),
        "Untagged: team/other:3\n"
    );
    let removed = docker(&host, "rmi imported:2");
    assert!(
        removed.starts_with("Untagged: imported:2\nDeleted: sha256:"),
        "{removed}"
    );
    refused(
        &try_docker(&host, "image inspect imported:2"),
        "No such image: imported:2",
    );
    assert_eq!(
        docker(&host, &format!("load --quiet --input {saved}")),
        "Loaded image: team/other:3\n"
    );
    assert_eq!(
        docker(&host, "images --quiet --no-trunc team/other"),
        imported,
        "the image ID changed"
    );
    refused(
        &try_docker(&host, "rmi nothing"),
        "No such image: nothing:latest",
    );

    docker(
        &host,
        "service create --quiet -d --name web --replicas 2 shoal/hello",
    );
    host.wait_running("web", 2);
    refused(
        &try_docker(&host, "rmi shoal/hello"),
        "is using its referenced image",
    );
    let usage = docker(&host, "system df");
    let row = |kind: &str| {
        let line = usage.lines().find(|line| line.starts_with(kind)).unwrap();
        line[kind.len()..]
            .split_whitespace()
            .take(2)
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(row("Images"), "3 1", "{usage}");
    assert_eq!(row("Containers"), "2 2", "{usage}");
    for options in ["", " --verbose", " --format json"] {
        // Shoal adds the logs at the end.
        let line = format!("system df{options}");
        let both = || (docker(&host, &line), shoal(&host, &line));
        cluster_tests::wait_for(&line, both, |(docker, shoal)| shoal.starts_with(docker));
    }
}

#[test]
fn prune_removes_only_unused_images() {
    let host = Host::local();
    load_busybox(&host);
    docker(&host, "network create -d overlay unused");
    docker(&host, "network create -d overlay used");
    create(
        &host,
        "--name web --network used",
        "while :; do sleep 0.1; done",
    );
    assert_eq!(
        docker(&host, "image prune --force"),
        "Total reclaimed space: 0B\n",
        "there are no dangling images"
    );
    assert_eq!(
        docker(&host, "network prune --force"),
        "Deleted Networks:\nunused\n\n"
    );
    let pruned = docker(&host, "image prune --all --force");
    assert!(
        !pruned.contains("busybox:1\n"),
        "pruned an image in use: {pruned}"
    );
    docker(&host, "service rm web");
    docker(&host, "network rm used");
    wait_for(
        "the image to go",
        || host.shoal(&["image", "prune", "--all", "--force"]),
        |pruned| pruned.contains("untagged: busybox:1\ndeleted: sha256:"),
    );
}

#[test]
fn the_commands_that_manage_images_behave_as_they_do_in_docker() {
    let host = Host::local();
    let usage = host.api("GET", "/system/df", None);
    assert_eq!(usage["Images"], serde_json::json!([]));
    assert_eq!(
        docker(&host, "image prune --all --force"),
        "Total reclaimed space: 0B\n"
    );
    let field = |image: &str, field: &str| {
        docker_json(&host, &format!("image inspect {image}"))[0][field].clone()
    };

    let tar = busybox_tar(host.dir()).unwrap();
    let tar = tar.display();
    docker(&host, &format!("import --message imported {tar} base"));
    docker(
        &host,
        &format!("import --platform linux/s390x {tar} foreign"),
    );
    assert_eq!(field("foreign", "Architecture"), "s390x");
    docker(&host, "create --name source base true");
    docker(&host, "commit --message committed source app");
    assert_eq!(field("app", "Comment"), "committed");
    let lower_case = serde_json::json!({"user": "1000", "env": ["A=1"]});
    host.api(
        "POST",
        "/commit?container=source&repo=other",
        Some(&lower_case),
    );
    let config = field("other", "Config");
    assert_eq!(config["User"], "1000");
    assert!(config["Env"].as_array().unwrap().contains(&"A=1".into()));

    assert_eq!(docker(&host, "images -q -f until=0s -f until=1000"), "");
    let between =
        "images --format {{.Repository}} -f since=shoal/hello -f since=base -f before=app";
    assert_eq!(docker(&host, between), "foreign\n");

    refused(
        &try_docker(&host, "tag app docker.io/library/sha256:word"),
        "ambiguous tag",
    );
    refused(
        &host.try_shoal(&["tag", "app", &"a".repeat(256)]),
        "255 characters",
    );
    refused(
        &host.try_shoal(&["tag", "app", &format!("a:{}", "t".repeat(129))]),
        "128 characters",
    );

    // A stopped container outlives the forced removal of its image.
    let id = field("app", "Id");
    let id = id.as_str().unwrap();
    docker(&host, "create --name stopped --network none app echo alive");
    refused(&try_docker(&host, &format!("rmi {id}")), "(must be forced)");
    assert_eq!(
        docker(&host, &format!("rmi --force {id}")),
        format!("Untagged: app:latest\nDeleted: {id}\n")
    );
    refused(
        &try_docker(&host, &format!("image inspect {id}")),
        "No such image",
    );
    assert!(!docker(&host, "images --all --quiet --no-trunc").contains(id));
    assert_eq!(docker(&host, "start --attach stopped"), "alive\n");
    docker(&host, "rm stopped");
    contains_all(&docker(&host, "image prune --force"), &[id]);
}
