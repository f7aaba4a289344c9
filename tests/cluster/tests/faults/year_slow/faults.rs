//! The reboots and faults of a year, one at a time, and what the cluster must do about each.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, is_alive, send, start_time};
use nix::sys::signal::Signal;

use super::{
    HOME, NODES, STEADY, attempt,
    calendar::share,
    observers::{LONG_OUTAGE, exchange},
    samples::anonymous_kib,
    site::{Problem, Site, output},
};

/// The last arguments of the processes of `books.yaml`, and of the service that a fault creates.
const DATABASE: &str = "/db";
const PAGES: &str = "pages";
const WIKI: &str = "wiki";
const GREEDY: &str = "greedy";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Reboot,
    PowerCut,
    StalledDisk,
    ReadOnlyDisk,
    NoInodes,
    FullDisk,
    HungReplica,
    GreedyBuild,
    ShortOutage,
    CrashWithoutQuorum,
    SleepingService,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    kind: Kind,
    node: usize,
}

/// Returns the faults in the order of their days. In a year, each kind strikes both nodes that are
/// not [`STEADY`].
pub(super) fn schedule(days: u32) -> Vec<(u32, Fault)> {
    let reboots = [Kind::PowerCut, Kind::Reboot];
    let others = [
        Kind::HungReplica,
        Kind::StalledDisk,
        Kind::GreedyBuild,
        Kind::NoInodes,
        Kind::ShortOutage,
        Kind::ReadOnlyDisk,
        Kind::SleepingService,
        Kind::FullDisk,
        Kind::CrashWithoutQuorum,
    ];

    let mut faults = Vec::new();
    for (kinds, yearly) in [(&reboots[..], 25), (&others[..], 2)] {
        let total = share(yearly, days) * u32::try_from(kinds.len()).unwrap();
        let nodes = (HOME..NODES).cycle();
        let all = nodes.flat_map(|node| kinds.iter().map(move |&kind| Fault { kind, node }));
        faults.extend(
            (1..=total)
                .map(|number| number * days / (total + 1))
                .zip(all),
        );
    }
    faults.sort_by_key(|(day, _)| *day);
    faults
}

impl Fault {
    /// Returns whether operations and requests for other services may fail meanwhile.
    pub(super) fn disturbs_others(self) -> bool {
        !matches!(self.kind, Kind::HungReplica | Kind::SleepingService)
    }

    pub(super) fn affects(self, node: usize) -> bool {
        self.kind == Kind::CrashWithoutQuorum || self.disturbs_others() && node == self.node
    }

    pub(super) fn is_named_by(self, problem: &Problem) -> bool {
        match self.kind {
            Kind::CrashWithoutQuorum => problem.kind == "quorum_lost",
            _ => problem.object == Cluster::hostname(self.node),
        }
    }

    pub(super) fn run(self, site: &Site, cluster: &mut Cluster) {
        let what = format!("{:?} on {}", self.kind, Cluster::hostname(self.node));
        let is_reboot = matches!(self.kind, Kind::Reboot | Kind::PowerCut);
        site.journal.note(what.clone());
        site.journal
            .count(if is_reboot { "reboots" } else { "faults" }, 1);

        site.journal.begin(self);
        attempt(site, &what, || self.inject(site, cluster));
        attempt(site, &what, || self.end(site, cluster));
        site.journal.end();
    }

    fn inject(self, site: &Site, cluster: &mut Cluster) -> Result<()> {
        let host = cluster.host(self.node);
        match self.kind {
            Kind::Reboot => cluster.host_mut(self.node).shut_down()?,
            Kind::PowerCut => cluster.host_mut(self.node).cut_power(),
            Kind::StalledDisk => {
                let _stall = host.stall_disk()?;
                self.wait_named(site)?;
            }
            Kind::ReadOnlyDisk => {
                host.break_disk()?;
                if self.node == HOME {
                    // The clients fail for long enough to ask for the cause.
                    thread::sleep(LONG_OUTAGE + Duration::from_secs(8));
                }
                self.wait_named(site)?;
            }
            Kind::NoInodes => self.fill(site, host, "true >/tmp/$i")?,
            Kind::FullDisk => self.fill(site, host, "fallocate -l 8M /tmp/$i")?,
            Kind::HungReplica => self.hang_replica(site, cluster)?,
            Kind::GreedyBuild => self.exhaust_memory(site, host)?,
            Kind::ShortOutage => {
                let database = find(cluster.host(HOME), DATABASE)?;
                cluster.isolate(&[self.node]);
                cluster.wait_status(STEADY, self.node, "Down");
                cluster.heal();
                wait_recovered(site)?;
                ensure!(is_alive(database), "the database was restarted");
            }
            Kind::CrashWithoutQuorum => self.crash_without_quorum(site, cluster)?,
            Kind::SleepingService => {
                site.wait("the service sleeps", || {
                    ensure!(cluster.hosts().iter().all(|host| find(host, WIKI).is_err()));
                    Ok(())
                })?;
                site.get(self.node, "http://wiki.example.com/group", 60)?;
            }
        }
        Ok(())
    }

    /// Removes the cause, even if the cluster has not reacted as it should.
    fn end(self, site: &Site, cluster: &mut Cluster) -> Result<()> {
        cluster.heal();
        for node in 0..NODES {
            let host = cluster.host_mut(node);
            if self.kind == Kind::ReadOnlyDisk && node == self.node {
                host.cut_power();
            } else if host.daemon_pid() != 0 && !is_alive(host.daemon_pid()) {
                site.violation(format!(
                    "the daemon of {} has ended",
                    Cluster::hostname(node)
                ));
                host.cut_power();
            }
            if host.daemon_pid() == 0 {
                host.boot();
            }
        }

        if matches!(
            self.kind,
            Kind::NoInodes | Kind::FullDisk | Kind::GreedyBuild
        ) {
            site.shoal(&format!("service rm {GREEDY}"))?;
        }
        wait_recovered(site)
    }

    fn wait_named(self, site: &Site) -> Result<()> {
        let problem = site.wait("status names the cause", || {
            let mut problems = site.problems()?.into_iter();
            problems
                // The node has not lost its power or its network.
                .find(|problem| self.is_named_by(problem) && problem.kind != "node_down")
                .context("it is not listed")
        })?;
        site.journal
            .note(format!("  {}: {}", problem.kind, problem.message));
        Ok(())
    }

    /// Runs a script as a task on the node, and returns its PID.
    fn start_task(self, site: &Site, host: &Host, script: &str) -> Result<u32> {
        let line = format!(
            "service create --detach --no-resolve-image --name {GREEDY} --restart-condition none \
             --stop-grace-period 0s --constraint node.hostname=={} busybox:1 sh -c",
            Cluster::hostname(self.node)
        );
        output(site.shoal_on(STEADY, &line).args([script, GREEDY]))?;
        site.wait("the task runs", || find(host, GREEDY))
    }

    /// A task repeats `step` in its writable layer. Once it has ended, the node must free the disk.
    fn fill(self, site: &Site, host: &Host, step: &str) -> Result<()> {
        let script =
            format!("i=0; while {step}; do i=$((i+1)); done; sh -c 'sleep 999; :' full; :");
        let task = self.start_task(site, host, &script)?;
        site.wait("the disk is full", || find(host, "full"))?;
        self.wait_named(site)?;

        send(task, Signal::SIGKILL);
        wait_recovered(site)
    }

    /// Returns a replica of `pages` and its host, which is the fault's node if that has one.
    fn replica(self, cluster: &Cluster) -> Result<(&Host, u32)> {
        let mut hosts = cluster.hosts().iter().cycle().skip(self.node).take(NODES);
        hosts
            .find_map(|host| Some((host, find(host, PAGES).ok()?)))
            .context("no replica runs")
    }

    fn hang_replica(self, site: &Site, cluster: &Cluster) -> Result<()> {
        let (_, replica) = self.replica(cluster)?;
        send(replica, Signal::SIGSTOP);

        let request = |node| {
            site.get(node, "http://pages.example.com/group", 3)
                .map(drop)
        };
        let avoided = site.wait("the routers avoid the replica", || {
            (0..NODES).cycle().take(30).try_for_each(request)
        });
        send(replica, Signal::SIGCONT);
        avoided
    }

    /// A task is the node's largest process, and a build with smaller ones needs more than the rest.
    fn exhaust_memory(self, site: &Site, host: &Host) -> Result<()> {
        let hold = |size: &str, seconds: u32| {
            format!(
                "dd if=/dev/zero count=1 bs={size} | {{ head -c 1 >/dev/null; sleep {seconds}; }}"
            )
        };
        self.start_task(site, host, &hold("450M", 999))?;
        let task = site.wait("the task has its memory", || {
            let mut pids = host.server_pids().into_iter();
            pids.find(|pid| anonymous_kib(*pid) >= 450 << 10)
                .context("no process is that large")
        })?;

        let worker = hold("330M", 7);
        site.write(
            "greedy/Dockerfile",
            &format!("FROM busybox:1\nRUN {worker} & {worker}; wait\n"),
        );
        let built = output(&mut site.shoal_on(self.node, "build --no-cache greedy"));
        site.journal.note(format!(
            "  the build: {:?}",
            built.map_err(|error| error.to_string())
        ));
        ensure!(is_alive(task), "the build has killed a task");
        Ok(())
    }

    fn crash_without_quorum(self, site: &Site, cluster: &Cluster) -> Result<()> {
        cluster.isolate(&[STEADY]);
        cluster.isolate(&[HOME]);
        self.wait_named(site)?;

        let (host, _) = self.replica(cluster)?;
        let crashed = processes(host, PAGES);
        for pid in &crashed {
            send(*pid, Signal::SIGKILL);
        }
        site.wait("the node has restarted the task", || {
            ensure!(!crashed.contains(&find(host, PAGES)?));
            Ok(())
        })
    }
}

fn wait_recovered(site: &Site) -> Result<()> {
    site.wait("the cluster has recovered", || {
        let nodes = site.shoal("node ls --format {{.Status}}")?;
        ensure!(nodes == "Ready\n".repeat(NODES), "{nodes:?}");

        let mut problems = site.problems()?;
        problems.retain(|problem| ["node", "swarm"].contains(&&*problem.object_type));
        ensure!(problems.is_empty(), "{problems:?}");

        (0..NODES).try_for_each(|node| exchange(site, node))
    })
}

fn processes(host: &Host, last_argument: &str) -> Vec<u32> {
    let end = format!("\0{last_argument}\0");
    let mut pids = host.server_pids();
    pids.retain(|pid| {
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.ends_with(&end))
    });
    pids
}

/// Returns the oldest of these processes, because a server forks for each request.
fn find(host: &Host, last_argument: &str) -> Result<u32> {
    let pids = processes(host, last_argument).into_iter();
    let oldest = pids.filter_map(|pid| Some((start_time(pid)?, pid))).min();
    Ok(oldest
        .with_context(|| format!("{last_argument} does not run"))?
        .1)
}
