//! The table of events and flows. Each row opens all flows at once, and then causes one event.

use std::collections::BTreeSet;

use cluster_tests::{TaskLine, send, wait_for};
use nix::sys::signal::Signal;

use super::{
    client::{Flow, Manner, wait_all},
    site::{ENTRY, HOME, SPARE, Site, Way},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Crash,
    Update,
    ScaleToZero,
    Drain,
    PowerCut,
    /// A power cut while the daemon of the client's node restarts.
    PowerCutDuringRestart,
    /// The server's node is cut off, and returns after the server was replaced.
    Partition,
    /// The client's node is cut off, and returns after the server was updated.
    PartitionOfClient,
    /// The server's node is cut off, and no other node can take the server.
    Outage,
}

impl Event {
    pub(crate) const ALL: [Self; 9] = [
        Self::Crash,
        Self::Update,
        Self::ScaleToZero,
        Self::Drain,
        Self::PowerCut,
        Self::PowerCutDuringRestart,
        Self::Partition,
        Self::PartitionOfClient,
        Self::Outage,
    ];

    fn cuts_power(self) -> bool {
        matches!(self, Self::PowerCut | Self::PowerCutDuringRestart)
    }

    fn moves_server(self) -> bool {
        self.cuts_power() || matches!(self, Self::Drain | Self::Partition)
    }
}

/// Checks these rows on one cluster.
pub(crate) fn check(events: &[Event], is_encrypted: bool) {
    let mut site = Site::new(is_encrypted);
    for event in events {
        check_row(&mut site, *event);
        // Half-closed connections to a living server would keep the IPv6 proxy from exiting.
        restore(&mut site);
    }
}

fn check_row(site: &mut Site, event: Event) {
    let (server, mut flows) = site.start_server();
    let name = flows[0].1.seen().answer;
    flows.extend(site.connect(&server));

    if event.moves_server() {
        site.set_availability(SPARE, "active");
        // A host port does not move with its task.
        flows.retain(|(way, flow)| (*way, flow.manner) != (Way::HostPort, Manner::Datagrams));
    }
    if event.cuts_power() {
        // No node is on the path of these flows any more.
        flows.retain(|(way, _)| !way.needs_home());
    }
    let on = |ways: fn(Way) -> bool| -> Vec<&Flow> {
        let flows = flows.iter().filter(|(way, _)| ways(*way));
        let flows = flows.map(|(_, flow)| flow);
        flows.filter(|flow| flow.manner != Manner::Held).collect()
    };

    cause(site, event, &server);
    match event {
        Event::Outage => return all_continue(site, &on(|_| true), &name),
        Event::Partition => {
            all_follow(event, &on(|way| !way.needs_home()), &name);
            site.cluster.heal();
        }
        _ => {}
    }
    all_follow(event, &on(|_| true), &name);
}

fn cause(site: &mut Site, event: Event, server: &TaskLine) {
    match event {
        Event::Crash => send(server.pid, Signal::SIGKILL),
        Event::Update => site.shoal("service update --detach --force server"),
        Event::ScaleToZero => {
            site.shoal("service scale --detach server=0");
            let tasks = || site.cluster.tasks(SPARE, "server");
            wait_for("the server to end", tasks, |tasks| {
                tasks.iter().all(|task| task.state != "running")
            });
            site.shoal("service scale --detach server=1");
        }
        Event::Drain => site.set_availability(HOME, "drain"),
        Event::PowerCut => site.cluster.host_mut(HOME).cut_power(),
        Event::PowerCutDuringRestart => {
            site.cluster.host_mut(ENTRY).stop_daemon();
            site.cluster.host_mut(HOME).cut_power();
        }
        Event::Partition => site.cluster.isolate(&[HOME]),
        Event::PartitionOfClient => {
            site.cluster.isolate(&[ENTRY]);
            site.shoal("service update --detach --force server");
        }
        Event::Outage => return site.cluster.isolate(&[HOME]),
    }

    let running = || site.cluster.running(SPARE, "server");
    wait_for("the server's replacement", running, |tasks| {
        tasks.iter().any(|task| task.id != server.id)
    });
    match event {
        Event::PowerCutDuringRestart => site.cluster.host_mut(ENTRY).start(),
        Event::PartitionOfClient => site.cluster.heal(),
        _ => {}
    }
}

/// Checks that every connection ends, and that all datagrams reach another server than `old`.
fn all_follow(event: Event, flows: &[&Flow], old: &str) {
    let flows = || flows.iter().copied();
    flows().for_each(Flow::wake);
    let what = format!("the flows to leave the old server after the event {event:?}");
    wait_all(&what, flows(), |manner, seen| match manner {
        Manner::Datagrams => seen.answer != old,
        Manner::Request => seen.answer.starts_with("HTTP/1.1 502"),
        _ => seen.end.is_some(),
    });
}

/// Ends an outage, and checks that every flow still leads to the server `name`.
fn all_continue(site: &Site, flows: &[&Flow], name: &str) {
    let backend = || site.look_up("tasks.server", "a");
    wait_for(
        "the client's node to learn of the outage",
        backend,
        Option::is_none,
    );
    site.cluster.heal();
    wait_for("the server to return", backend, Option::is_some);

    for flow in flows {
        flow.wake();
        let before = flow.seen().answers;
        if matches!(
            flow.manner,
            Manner::Idle | Manner::Sending | Manner::Datagrams
        ) {
            wait_all("an answer after the outage", [*flow], |_, seen| {
                seen.answers > before && seen.answer == name
            });
        }
    }
    let is_intact = |flow: &&Flow| {
        let seen = flow.seen();
        seen.end.is_none() && (flow.manner != Manner::Request || seen.answers == 0)
    };
    let broken: Vec<_> = flows.iter().filter(|flow| !is_intact(flow)).collect();
    assert!(broken.is_empty(), "{broken:#?}");
}

/// Removes the server, and brings all nodes back.
fn restore(site: &mut Site) {
    if site.cluster.host(HOME).daemon_pid() == 0 {
        site.cluster.host_mut(HOME).boot();
    }
    site.cluster.wait_ready(SPARE, 3);
    site.set_availability(HOME, "active");

    site.shoal("service rm server");
    let containers = || {
        let hosts = [SPARE, HOME].map(|node| site.cluster.host(node));
        BTreeSet::from(hosts.map(|host| host.shoal(&["ps", "--quiet"])))
    };
    wait_for("the server to end", containers, |lists| {
        lists.iter().all(String::is_empty)
    });
    let address = || site.look_up("server", "a");
    wait_for("the server's name to go", address, Option::is_none);
}
