//! A node removes what deployments leave behind, also while its disk has room.

use cluster_tests::{
    Host,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

use super::Project;

const COMPOSE: &str = r"
x-shoal-mounts: {./run.sh: files}
services:
  a:
    build: .
    command: sh /run.sh
    restart: always
    volumes: ['./run.sh:/shipped:ro']
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 1ms}}
";

fn project() -> Project {
    let host = Host::new().unwrap().with_disk(400).unwrap();
    Project::on(
        host.with_args(&["--min-free-disk", "15"]).into_local(),
        COMPOSE,
    )
}

#[test]
fn only_the_images_of_forgotten_deployments_are_removed() {
    let project = project();
    let host = &project.0;
    let deploy = |version: u32, flags: &str| {
        project.write("run.sh", &format!("exec sleep 100{version}"));
        project.deploy(flags);
        shoal(host, "images --quiet app-a").trim().to_owned()
    };

    // Like a deployment at its prompt, this one has built an image that no service names.
    let mut images = vec![deploy(0, "--dry-run"), deploy(1, "--yes")];
    shoal(host, "tag app-a mine:1");
    images.extend((2..=7).map(|version| deploy(version, "--yes")));

    let forgotten = images.remove(2);
    let list = || shoal(host, "images --all --format {{.ID}}/{{.Repository}}");
    wait_for("the removal of one build and two uploads", list, |list| {
        !list.contains(&forgotten) && list.matches("files.invalid/upload").count() == 6
    });
    let left = list();
    assert!(images.iter().all(|id| left.contains(id)), "{left}");

    project.deploy("--yes --rollback=3");
    assert_eq!(
        shoal(host, "exec app_a cat /run.sh /shipped"),
        "exec sleep 1003".repeat(2)
    );
}

#[test]
fn an_ended_task_loses_a_large_layer_but_keeps_its_log() {
    let project = project();
    let host = &project.0;
    let containers = [1, 2, 3].map(|version| {
        project.write(
            "run.sh",
            &format!("echo version {version}; exec sleep 1000"),
        );
        project.deploy("--yes");
        let running = || shoal(host, "ps --quiet");
        wait_for("the old task to end", running, |ids| {
            ids.lines().count() == 1
        });

        shoal(host, "exec app_a dd if=/dev/zero of=/cache bs=1M count=25");
        running().trim().to_owned()
    });

    let [oldest, newer, _] = &containers;
    let errors = || try_shoal(host, &format!("diff {oldest}")).stderr;
    wait_for("the deletion", errors, |text| text.contains("deleted"));
    refused(
        &try_shoal(host, &format!("cp {oldest}:/run.sh -")),
        "its files were deleted",
    );
    contains_all(&shoal(host, &format!("diff {newer}")), &["/cache"]);

    for line in [
        &format!("logs {oldest}"),
        "service logs app_a",
        "project -p app logs",
    ] {
        contains_all(&shoal(host, line), &["version 1"]);
    }
    shoal(host, "system df");
}

#[test]
fn a_build_removes_unused_cache_before_it_fails_for_lack_of_space() {
    let host = Host::new().unwrap().with_disk(400).unwrap().into_local();
    cluster_tests::line::load_busybox(&host);
    let context = host.path("context");
    std::fs::create_dir(&context).unwrap();

    let build = |bytes: u32| {
        let text = format!("FROM busybox:1\nRUN busybox yes | busybox head -c {bytes} >/big");
        std::fs::write(format!("{context}/Dockerfile"), text).unwrap();
        try_shoal(&host, &format!("build --tag big {context}"))
    };
    build(60_000_000).success("the first build");
    shoal(&host, "rmi big");

    // Unpacking keeps 128 MiB free.
    let disk = nix::sys::statvfs::statvfs(&*host.data_root()).unwrap();
    let spare = disk.blocks_available() * disk.fragment_size() - (120 << 20);
    let filler = vec![0; usize::try_from(spare).unwrap()];
    std::fs::write(host.dir().join("disk/filler"), filler).unwrap();

    let output = build(5_000_000);
    contains_all(&output.stderr, &["MB of unused build cache"]);
    output.success("the second build");
}
