//! Services get GPUs through CDI. Instead of a GPU driver's CDI file, the tests use one that
//! describes `/dev/null`.

use std::fs;

use cluster_tests::{
    Cluster,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

const CDI: &str = "
cdiVersion: 0.6.0
kind: nvidia.com/gpu
devices:
  - {name: '0', containerEdits: {deviceNodes: [{path: /dev/gpu/0, hostPath: /dev/null}]}}
  - {name: '1', containerEdits: {deviceNodes: [{path: /dev/gpu/1, hostPath: /dev/null}]}}
";

const COMPOSE: &str = "
name: app
services:
  model:
    image: busybox:1
    command: sleep 1000
    stop_signal: KILL
    deploy:
      mode: global
      update_config: {monitor: 100ms}
      resources: {reservations: {devices: [{capabilities: [gpu], count: 2}]}}
";

#[test]
fn a_task_gets_the_gpu_devices_that_it_reserves() {
    let cluster = Cluster::with_hosts(2, |index, host| {
        let directory = host.path("cdi");
        fs::create_dir(&directory).unwrap();
        if index == 1 {
            fs::write(format!("{directory}/gpu.yaml"), CDI).unwrap();
        }
        Ok(host.with_args(&["--cdi-spec-dir", &directory]))
    });
    cluster.form(1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    load_busybox(manager);
    let devices = |service: &str, count: usize| {
        cluster.wait_running(0, service, count);
        let list = || shoal(worker, &format!("ps -q --filter name={service}"));
        let ids = wait_for("the containers", list, |ids| ids.lines().count() == count);
        let mut found: Vec<String> = ids
            .lines()
            .map(|id| shoal(worker, &format!("exec {id} ls /dev/gpu")))
            .collect();
        found.sort();
        found
    };

    // Each reservation gets a GPU of its own.
    let flags = "--name train --replicas 2 --generic-resource gpu=1 --stop-signal KILL";
    shoal(
        manager,
        &format!("service create -d {flags} busybox:1 sleep 1000"),
    );
    assert_eq!(devices("train", 2), ["0\n", "1\n"]);

    let file = manager.path("compose.yaml");
    let deploy = format!("deploy -q --yes -f {file}");
    fs::write(&file, COMPOSE.replace("count: 2", "count: 3")).unwrap();
    refused(&try_shoal(manager, &deploy), "which no node has");

    fs::write(&file, COMPOSE).unwrap();
    contains_all(&shoal(manager, &deploy), &["runs only on nodes that have"]);
    assert_eq!(devices("app_model", 1), ["0\n1\n"]);
}
