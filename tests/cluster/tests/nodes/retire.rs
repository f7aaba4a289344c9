//! `shoal node retire`, through the socket of the node itself.

use cluster_tests::{
    Cluster, Servers,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

const MEDIA: &str = "
name: shop
services:
  media:
    image: shoal/hello
    restart: always
    stop_grace_period: 0s
    volumes: ['/srv/media:/media']
    deploy: {placement: {constraints: [node.hostname==NODE]}, update_config: {monitor: 200ms}}
";

#[test]
fn the_only_manager_hands_its_data_and_role_to_a_worker() {
    let cluster = Cluster::formed(1, 1);
    let (old, new) = (cluster.host(0), cluster.host(1));
    let retire = format!("node retire --yes {}", Cluster::hostname(0));

    // Only the old node has the image and the volumes.
    load_busybox(old);
    shoal(
        old,
        "run --name seed --network none -v data:/a -v unused:/b busybox:1 touch /a/row /b/file",
    );
    let volumes = || shoal(old, "volume ls --cluster");
    wait_for("the volumes", volumes, |all| {
        all.contains("data") && all.contains("unused")
    });
    shoal(
        old,
        "service create -d --name db --stop-signal KILL --constraint node.role==manager \
         --mount src=data,dst=/a busybox:1 sleep 1000",
    );
    cluster.wait_running(0, "db", 1);

    refused(&try_shoal(old, &retire), "keep its server");
    contains_all(
        &shoal(old, &format!("{retire} --plan")),
        &["promote", "move volume unused", "container seed"],
    );
    shoal(old, "rm seed");
    contains_all(&shoal(old, &retire), &["The server may be deleted"]);

    let nodes = || try_shoal(new, "node ls --quiet").stdout;
    wait_for("the removal", nodes, |ids| ids.lines().count() == 1);
    shoal(new, "exec db.1 ls /a/row");
    contains_all(&shoal(new, "volume ls"), &["unused"]);

    contains_all(&shoal(new, &retire), &["The server may be deleted"]);
    refused(
        &try_shoal(new, "node retire --yes no-such-node"),
        "not found",
    );
    contains_all(&shoal(old, &retire), &["is retired"]);
    let status = try_shoal(old, "status");
    assert!(!status.status.success());
    contains_all(&status.stdout, &["was retired"]);
}

#[test]
fn the_only_copy_of_an_image_that_a_rollback_needs_keeps_its_server() {
    let cluster = Cluster::formed(1, 1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    let retire = format!("node retire --yes {}", Cluster::hostname(1));

    load_busybox(worker);
    shoal(
        manager,
        "service create -d --name web --replicas 0 --no-resolve-image busybox:1",
    );
    shoal(manager, "service update -d --image shoal/hello web");
    let output = try_shoal(manager, &retire);
    refused(&output, "keep its server");
    contains_all(&output.stdout, &["image busybox:1 is on no other node"]);

    load_busybox(manager);
    contains_all(&shoal(manager, &retire), &["The server may be deleted"]);
}

#[test]
fn files_in_a_host_path_keep_their_server_after_the_service_has_moved() {
    let servers = Servers::new(2);
    let run = |line: &str| servers.try_sh(line).success(line);
    run("shoal node add --no-check --no-packages root@node1 root@node2");
    run("shoal backup off");
    servers.server(0).sh("mkdir -p /srv/media");
    servers
        .server(1)
        .sh("mkdir -p /srv/media; touch /srv/media/photo");

    let deploy_on = |node: &str| {
        let project = MEDIA.replace("NODE", node);
        std::fs::write(servers.home().join("compose.yaml"), project).unwrap();
        run("shoal deploy --yes --accept detach:/srv/media")
    };
    let wait_status = |wanted: &str| {
        let status = || servers.try_shoal(&["status"]).stdout;
        wait_for(wanted, status, |text| text.contains(wanted));
    };
    let assert_kept = || {
        let output = servers.try_sh("shoal node retire --yes node2");
        refused(&output, "keep its server");
        contains_all(&output.stdout, &["host path /srv/media"]);
        assert!(!output.stdout.contains("may be deleted"), "{output:?}");
    };

    deploy_on("node2");
    assert_kept();
    refused(&servers.try_sh("shoal node rm node2"), "/srv/media");
    contains_all(&deploy_on("node1"), &["stays on node2"]);
    assert_kept();

    // After a revert, no data is left behind.
    deploy_on("node2");
    wait_status("No problems");

    // Without the earlier tasks, only the node's report shows the files.
    run("shoal swarm update --task-history-limit 1");
    deploy_on("node1");
    wait_status("earlier files are on node2");
    assert_kept();
    run("shoal stack rm shop");
    assert_kept();
}
