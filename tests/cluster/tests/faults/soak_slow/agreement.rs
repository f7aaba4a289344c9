//! Compares the desired state, the state that managers and nodes report, and the kernel's state.

use std::{collections::BTreeSet, time::Duration};

use cluster_tests::{Cluster, Host, TaskLine, is_alive, wait_up_to};

use super::{MANAGERS, NODES, clients::Client, operations::FIRST_PORT};

const SERVICES: &str = "service ls --format {{.Name}}|{{.Replicas}}";

/// Waits until there is no difference.
pub(super) fn wait(cluster: &Cluster) {
    let look = || compare(cluster);
    let agreed = wait_up_to(Duration::from_mins(3), "agreement", look, Result::is_ok);
    agreed.unwrap();
}

fn require(holds: bool, difference: impl FnOnce() -> String) -> Result<(), String> {
    holds.then_some(()).ok_or_else(difference)
}

/// Returns the first difference.
fn compare(cluster: &Cluster) -> Result<(), String> {
    let nodes = cluster.nodes(0);
    let ready = nodes
        .iter()
        .filter(|node| node.status == "Ready" && node.manager != "Unreachable");
    require(ready.count() == NODES, || format!("nodes: {nodes:?}"))?;
    let services = Client::Shoal.run(cluster.host(0), SERVICES)?;
    for manager in 1..MANAGERS {
        let other = Client::Shoal.run(cluster.host(manager), SERVICES)?;
        require(other == services, || {
            format!("managers: {other} and {services}")
        })?;
    }
    let mut tasks = Vec::new();
    for (name, replicas) in services.lines().filter_map(|line| line.split_once('|')) {
        let mut own = cluster.tasks(0, name);
        own.retain(|task| task.desired == "running" || task.state == "running");
        let is_complete =
            replicas == format!("{0}/{0}", own.len()) && own.iter().all(TaskLine::runs);
        require(is_complete, || format!("{name}: {replicas}, {own:?}"))?;
        tasks.extend(own);
    }
    let published = services
        .lines()
        .filter_map(|line| line.strip_prefix('s')?.split_once('|')?.0.parse().ok());
    let ports: Vec<u16> = published.map(|number: u16| FIRST_PORT + number).collect();
    for (index, host) in cluster.hosts().iter().enumerate() {
        let name = Cluster::hostname(index);
        let own: Vec<&TaskLine> = tasks.iter().filter(|task| task.node == name).collect();
        compare_node(host, &own).map_err(|difference| format!("{name}: {difference}"))?;
        for port in &ports {
            cluster.client().get(&cluster.url(index, *port))?;
        }
    }
    Ok(())
}

fn compare_node(host: &Host, tasks: &[&TaskLine]) -> Result<(), String> {
    let expected: BTreeSet<u32> = tasks.iter().map(|task| task.pid).collect();
    let containers =
        Client::Shoal.run(host, "ps --quiet --filter label=com.docker.swarm.task.id")?;
    let pid = |id| Client::Shoal.run(host, &format!("inspect --format {{{{.State.Pid}}}} {id}"));
    let pids = containers
        .lines()
        .map(|id| Ok(pid(id)?.trim().parse().unwrap()));
    let reported = pids.collect::<Result<BTreeSet<u32>, String>>()?;
    require(reported == expected, || {
        format!("containers {reported:?}, tasks {expected:?}")
    })?;
    // Every task runs `shoal/hello`, which is one process.
    let processes = host.inventory().processes;
    let running = processes
        .iter()
        .filter_map(|line| line.strip_suffix(" hello")?.parse().ok());
    let running: BTreeSet<u32> = running.filter(|pid| is_alive(*pid)).collect();
    require(running == expected, || {
        format!("processes {processes:?}, tasks {expected:?}")
    })?;
    // `doctor` fails if the kernel's network configuration differs from the desired one.
    Client::Shoal.run(host, "doctor").map(drop)
}
