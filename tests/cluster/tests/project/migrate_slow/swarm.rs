//! A Swarm of three nodes, each with data.

use cluster_tests::{Servers, wait_for};
use nix::sys::signal::Signal;

use super::{
    Docker, FILES, ImageStore, LAST_PASS, MIGRATE, Version,
    compare::{Contents, open_ports},
    inserts, interrupt,
    next::next_command,
    sh,
};

const PORTS: [u16; 4] = [5433, 5434, 5435, 5436];
const TASKS: &str = "shoal stack ps --quiet --filter desired-state=running bank | sort";

/// Runs the stack `bank` on the first three servers. `node3` alone has the image `app:1`, and its
/// firewall closes port 5435.
fn start(servers: &Servers) -> [Docker<'_>; 3] {
    let all = [0, 1, 2]
        .map(|index| Docker::on(servers.server(index), Version::System, ImageStore::Classic));
    let (manager, address) = (servers.server(0), servers.server(0).address());
    let token = manager.sh(&format!(
        "docker swarm init --advertise-addr {address} >&2; docker swarm join-token --quiet worker"
    ));
    for worker in &all[1..] {
        worker.0.sh(&format!(
            "docker swarm join --token {} {address}:2377",
            token.trim()
        ));
    }
    servers.server(2).sh("mkdir -p /opt/ledger
         docker run --name app pg:15 sh -c 'mkdir /app; echo 1 >/app/release'
         docker commit app app:1; docker rm app
         iptables -I DOCKER-USER -p tcp -m conntrack --ctorigdstport 5435 -j DROP");
    manager.sh("docker node update --label-add disk=ssd node3
         KEY=k3y docker stack deploy --resolve-image never -c /srv/bank/stack.yaml bank");
    placement(servers);

    for docker in &all {
        docker.0.sh(
            "for volume in /var/lib/docker/volumes/bank_spool /var/lib/docker/volumes/shard-*; do
                 echo ${volume##*/} $(hostname) >$volume/_data/origin
             done",
        );
    }
    all
}

/// Waits for all of Swarm's tasks, and returns their nodes.
fn placement(servers: &Servers) -> String {
    let list = "docker stack ps --filter desired-state=running --format '{{.Name}} {{.Node}} {{.CurrentState}}' bank \
        | cut -d' ' -f1-3 | sort";
    wait_for(
        "Swarm's tasks",
        || servers.server(0).sh(list),
        |tasks| tasks.matches("Running").count() == 11,
    )
}

#[test]
fn a_swarm_of_three_nodes_migrates_under_load_and_returns() {
    let servers = &Servers::new(6);
    let _docker = start(servers);
    sh(servers, "shoal node add root@node4 root@node5 root@node6");
    let load = [5433, 5434, 5436].map(|port| inserts(servers, port));
    let progress = |after: &str| {
        for inserts in &load {
            inserts.wait_for_progress(after);
        }
    };
    let placed = placement(servers);
    let services = [(1, "bank_db"), (2, "bank_ledger")];
    let contents = services.map(|(index, name)| {
        Contents::in_docker(
            servers.server(index),
            &format!("$(docker ps --quiet --filter name={name})"),
        )
    });
    let ports =
        |nodes: [usize; 3]| nodes.map(|index| open_ports(servers, servers.server(index), &PORTS));
    let open = ports([0, 1, 2]);

    for (flags, reason) in [
        (
            "--ssh node3=root@node3:23",
            "node3 may have data, and cannot be reached",
        ),
        ("", "--accept expose:bank_ledger:5435"),
        ("--leave node3", "has data on other Swarm nodes (node3)"),
        ("--node node4", "bank_data has separate data on several"),
    ] {
        let refusal = servers.try_sh(&format!("{MIGRATE} {flags}")).refusal(flags);
        assert!(refusal.contains(reason), "{refusal}");
    }
    assert_eq!(sh(servers, "shoal service ls --quiet"), "");

    servers.server(5).sh("nft 'add table inet own; add chain inet own early { type filter hook prerouting priority -150; }
             add rule inet own early tcp dport 5435 drop'");
    let command = &format!("{MIGRATE} --accept expose:bank_ledger:5435");
    for phase in ["Copying the data", LAST_PASS] {
        interrupt(servers, command, phase, Signal::SIGKILL)
            .wait()
            .unwrap();
        progress(phase);
        assert_eq!(placement(servers), placed);
    }
    // The second command begins while Swarm is still starting its tasks.
    for phase in [LAST_PASS, "Starting"] {
        interrupt(servers, command, phase, Signal::SIGKILL)
            .wait()
            .unwrap();
    }
    let output = sh(servers, command);
    progress("the migration");

    assert_eq!(
        services.map(|(_, name)| Contents::in_cluster(servers, &format!("{name}.1"))),
        contents
    );
    assert_eq!(ports([3, 4, 5]), open);
    assert_eq!(
        sh(
            servers,
            "shoal exec bank_ledger.1 cat /run/secrets/password"
        ),
        "hunter2\n"
    );
    for index in 0..3 {
        let found = servers.server(index + 3).sh("for name in agent shard; do shoal exec $(shoal ps --quiet --filter name=bank_$name) cat /own/origin; done");
        assert_eq!(
            found,
            servers
                .server(index)
                .sh("docker ps --quiet; cat /var/lib/docker/volumes/*/_data/origin")
        );
    }

    let tasks = sh(servers, TASKS);
    let deploy = next_command(&output).replace("FILE", &format!("{FILES}/bank/stack.yaml"));
    let refusal = servers.try_sh(&deploy).refusal(&deploy);
    assert!(refusal.contains("would lose KEY"), "{refusal}");
    sh(servers, &format!("KEY=k3y {deploy} --detach=false"));
    assert_eq!(sh(servers, TASKS), tasks);
    progress("the next deployment");
    drop(load);

    sh(servers, &format!("{MIGRATE} --undo bank"));
    assert_eq!(placement(servers), placed);
}
