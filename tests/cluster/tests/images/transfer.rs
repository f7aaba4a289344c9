//! Images travel between nodes over the cluster port.

use std::{fs, io::Read as _, path::Path};

use cluster_tests::{
    Cluster, GuardedRegistry, Host, REGISTRY, Registry,
    line::{docker, load_busybox, shoal},
    wait_for,
};

/// Creates the service `app` without waiting for its tasks.
fn create(manager: &Host, options: &str, image: &str) {
    let create = "service create --detach --name app --stop-signal KILL";
    docker(manager, &format!("{create} {options} {image} sleep 1000"));
}

/// Changes one byte in the middle of each of the host's large blobs.
fn corrupt_layer(host: &Host) {
    let blobs = fs::read_dir(Path::new(&host.data_root()).join("image/blobs/sha256")).unwrap();
    for entry in blobs {
        let path = entry.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if bytes.len() > 100_000 {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 0xff;
            fs::write(path, bytes).unwrap();
        }
    }
}

#[test]
fn a_manager_repairs_a_corrupt_layer_by_fetching_it_from_workers() {
    let cluster = Cluster::formed(1, 3);
    let manager = cluster.host(0);
    load_busybox(manager);
    let id = shoal(manager, "image inspect --format {{.Id}} busybox:1");
    create(manager, "--constraint node.role==manager", "busybox:1");
    let lacks_image = |i: &usize| {
        let inspected = cluster.host(*i).try_shoal(&["image", "inspect", id.trim()]);
        !inspected.status.success()
    };
    let others = wait_for(
        "three copies of the image",
        || (0..4).filter(lacks_image).collect::<Vec<usize>>(),
        |others| others.len() == 1,
    );

    // Managers are asked first.
    corrupt_layer(manager);
    let hostname = Cluster::hostname(others[0]);
    let placement =
        format!("--constraint-rm node.role==manager --constraint-add node.hostname=={hostname}");
    shoal(manager, &format!("service update --detach {placement} app"));
    wait_for(
        "the task to run on the node without a copy",
        || cluster.running(0, "app"),
        |tasks| tasks.iter().any(|task| task.node == hostname),
    );
    let log = cluster.host(others[0]).log();
    assert!(log.contains("failed to fetch a layer from a node"), "{log}");

    wait_for(
        "the manager to repair its copy",
        || manager.log(),
        |log| log.contains("repaired the blob of a layer"),
    );
    let archive = manager.path("repaired.tar");
    manager.shoal(&["save", "--output", &archive, "busybox:1"]);
    Host::local().shoal(&["load", "--input", &archive]);
}

#[test]
fn a_task_reports_the_progress_of_an_ongoing_image_transfer() {
    let cluster = Cluster::formed(1, 1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    let context = manager.path("context");
    fs::create_dir(&context).unwrap();
    let mut noise = vec![0; 16 << 20];
    let mut random = fs::File::open("/dev/urandom").unwrap();
    random.read_exact(&mut noise).unwrap();
    fs::write(format!("{context}/file"), noise).unwrap();
    fs::write(format!("{context}/Dockerfile"), "FROM scratch\nCOPY file /").unwrap();
    shoal(manager, &format!("build --tag app:1 {context}"));
    let limit = "qdisc add dev eth0 root tbf rate 8mbit burst 64k latency 50ms";
    let limited = manager.in_network("tc").args(limit.split(' ')).status();
    assert!(limited.unwrap().success());

    create(
        manager,
        "--replicas 0 --constraint node.role==worker",
        "app:1",
    );
    let partial = Path::new(&worker.data_root()).join("image/tmp");
    let count = || fs::read_dir(&partial).unwrap().count();
    wait_for("the copy to start", count, |count| *count > 0);
    shoal(manager, "service scale --detach app=1");
    let message = || {
        let task = manager.tasks("app").pop();
        task.map(|task| task["Status"]["Message"].to_string())
    };
    wait_for("the task's progress", message, |message| {
        message
            .as_ref()
            .is_some_and(|text| text.contains(" MB of "))
    });
    shoal(manager, "service rm app");
}

#[test]
fn a_cluster_downloads_a_private_image_once() {
    let cluster = Cluster::with_hosts(3, |_, host| {
        Ok(host.with_args(&["--insecure-registry", "0.0.0.0/0"]))
    });
    cluster.form(2);
    let manager = cluster.host(0);
    Registry::start(manager, false).push("team/app", "1");
    let layer = fs::metadata(manager.path("save/layer.tar")).unwrap().len();
    let registry = GuardedRegistry::start(manager, cluster.addr(0));
    manager.docker(&["login", "-u", "diver", "-p", "open sesame", &registry.name]);

    let (_, before) = registry.passed();
    let image = format!("{}/team/app:1", registry.name);
    create(manager, "--mode global --with-registry-auth", &image);
    cluster.wait_running(0, "app", 3);
    let passed = registry.passed().1 - before;
    assert!(
        passed < layer * 3 / 2,
        "{passed} bytes for a layer of {layer}"
    );
}

#[test]
fn a_worker_pulls_an_image_itself_if_the_manager_cannot() {
    let cluster = Cluster::formed(1, 1);
    // The registry listens on the worker's loopback interface.
    let registry = Registry::start(cluster.host(1), false);
    let image = format!("{REGISTRY}/team/app@{}", registry.push("team/app", "1"));
    create(
        cluster.host(0),
        "--no-resolve-image --constraint node.role==worker",
        &image,
    );
    cluster.wait_running(0, "app", 1);
    let log = cluster.host(1).log();
    assert!(log.contains("pulling it directly"), "{log}");
}
