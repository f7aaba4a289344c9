//! The commands for nodes, the cluster and the daemon.

use crate::cluster::sweep::step::{Step, command};

/// Offers a request in a FIFO that stays open. At the end of the input, the response may be lost.
const REQUEST: &str = r"mkfifo request$N; exec >/dev/null 2>&1
    (printf 'GET /_ping HTTP/1.1\r\nHost: shoal\r\n\r\n'; exec sleep 60) >request$N &";

pub(super) fn views() -> Vec<Step> {
    vec![
        command("version", ""),
        command("info", ""),
        command("completion", "bash"),
        // The status is 1 if the cluster has a problem.
        command("status", "").exits_with(&[0, 1]),
        command("doctor", ""),
        command("system df", ""),
        command("system dial-stdio", "<request$N")
            .before(REQUEST)
            .until("200 OK"),
        command("events", "--since 1 --until $VALUE").before("date +%s"),
        command("node ls", "").prints("node2"),
        command("node inspect", "node2"),
        command("node ps", "node1 node2").prints("shop_web"),
        command("node balance", "--plan"),
        command("swarm ca", ""),
        command("swarm join-token", "worker"),
    ]
}

pub(super) fn changes() -> Vec<Step> {
    const LEAVE: &str = "shoal swarm leave --force";
    const LOCK: &str = "shoal swarm init --autolock --advertise-addr $SPARE";

    let with_spare = |name, arguments| {
        command(name, arguments)
            .before("join_spare")
            .after("remove_spare")
    };
    vec![
        command("node update", "--label-add sample=$N node2"),
        command("swarm update", "--task-history-limit $((5 + N))"),
        command("swarm reset-clock", ""),
        command("node promote", "node2").after("await shoal node demote node2"),
        command("node demote", "node2").before(
            "shoal node promote node2
                await prints reachable shoal node inspect --format \
                '{{.ManagerStatus.Reachability}}' node2",
        ),
        with_spare(
            "swarm join",
            "--advertise-addr $SPARE --token $VALUE $MANAGER:2377",
        )
        .on_spare()
        .before("on_manager swarm join-token --quiet worker"),
        with_spare("swarm leave", "").on_spare(),
        with_spare("node rm", "--force node3"),
        with_spare("node retire", "--yes node3"),
        command("swarm init", "--advertise-addr $SPARE")
            .on_spare()
            .after(LEAVE),
        command("swarm unlock-key", "")
            .on_spare()
            .before(LOCK)
            .after(LEAVE),
        command("swarm unlock", "<unlock-key")
            .on_spare()
            .before(
                "shoal swarm init --autolock --advertise-addr $SPARE
                shoal swarm unlock-key --quiet >unlock-key
                stop_daemon
                start_daemon",
            )
            .after(LEAVE),
    ]
}

pub(super) fn daemon() -> Vec<Step> {
    vec![
        command(
            "daemon",
            "--host $DOCKER_HOST --pidfile /run/engine.pid --data-root $NODE/data \
                --exec-root /run/engine",
        )
        .before("stop_daemon")
        .until("listening for API requests")
        .after("start_daemon"),
        command("purge", "--data-root $NODE/data --exec-root /run/engine")
            .before("stop_daemon")
            .destroys_cluster(),
    ]
}
