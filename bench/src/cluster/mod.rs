//! Multi-node cases: failure recovery and throughput. Each node is a sandbox, and all nodes share one switch.
//!
//! Shoal and dockerd run in the same topology and receive the same requests, one side after the other.

mod agents;
mod alert;
mod chain;
mod changes;
pub(crate) mod control_plane;
mod creates;
mod delay_line;
mod deploy;
mod distance;
mod etcd;
mod failover;
mod follow;
mod forward;
mod heal;
mod hiccup;
mod history;
mod hub;
mod images;
mod link;
mod logs;
mod loss;
mod machines;
mod node;
mod overview;
mod pauses;
pub(crate) mod projects;
mod rehearsal;
mod router;
mod scale;
mod shell;
mod ssh;
mod storage;
pub(crate) mod sweep;
mod tasks;
mod traffic;
mod volume;
mod writes;

use std::{path::PathBuf, time::Duration};

use anyhow::Result;
use clap::ValueEnum;
use futures_util::FutureExt as _;

use crate::{
    deadline::Deadline,
    report::Report,
    stats::Series,
    swarm::daemon::{Tools, text},
};
use machines::Machines;
use node::Side;
use writes::Effort;

/// A multi-node case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Case {
    /// The leader's daemon is killed.
    Failover,
    /// Writes per second, compared with etcd.
    Writes,
    /// Services created per second.
    Creates,
    /// A worker is briefly frozen or disconnected.
    Hiccup,
    /// A worker loses power.
    Loss,
    /// The loss of a worker reaches a webhook.
    Alert,
    /// The network is partitioned and healed.
    Heal,
    /// Requests between containers of two nodes.
    Traffic,
    /// A built image is deployed to five nodes.
    Images,
    /// A 1 GiB volume moves to another node, compared with tar.
    Volume,
    /// Backups, replication and failover of PostgreSQL, compared with restic and a directory.
    Storage,
    /// The pauses of a restore point, and of the backup and move of 200,000 unchanged files.
    Pauses,
    /// A rehearsal on 1 GiB of PostgreSQL under load, compared with `cp -a`.
    Rehearsal,
    /// The time from a push until its commit is live.
    Push,
    /// The CPU time and Raft writes of 50 followed projects that do not change.
    Polling,
    /// The router, compared with nginx, HAProxy, Caddy and Traefik.
    Router,
    /// The router's 99th percentile on all CPUs, compared with nginx and HAProxy.
    Latency,
    /// The router's uploads at a distance, its memory for stalled uploads, and its compression.
    Bodies,
    /// Deployments and daily commands through a link with a round trip of 100 ms.
    Deploy,
    /// A volume move, an image transfer and a replica's full send at a round trip of 50 ms.
    Distance,
    /// Lists and changes with ten times the services, routes, volumes or deployments.
    Scale,
    /// A forwarded port, compared with `ssh -L`.
    Forward,
    /// A search of 1 GiB of logs, compared with grep.
    Logs,
    /// Daily commands and the daemon's start after ten times the deployments and job runs.
    History,
    /// A 1 GiB database moves in from dockerd. `run.sh` measures it.
    Migrate,
    /// The overview of 20,000 tasks.
    Overview,
    /// Hundreds of agents on three managers.
    Agents,
    /// Control-plane throughput with simulated agents; see --shapes.
    ControlPlane,
    /// The managers' cost for 10,000 tasks, compared with Nomad's servers.
    Nomad,
    /// The round trips of an unchanged deployment with a token.
    RoundTrips,
    /// Changes to a chain of healthy services, compared with Docker Compose.
    Chain,
    /// A small change to a large directory, repository or volume.
    Changes,
    /// Every command and page view at two sizes; see --commands.
    Sweep,
    /// Many complete projects on three managers; see --rows. It runs only if it is named.
    Projects,
}

impl Case {
    pub(crate) fn accepts_baseline(self) -> bool {
        matches!(
            self,
            Self::Router
                | Self::Storage
                | Self::Creates
                | Self::Deploy
                | Self::Failover
                | Self::Writes
                | Self::Projects
        )
    }
}

/// The cases to run and the number of samples to take.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) dir: PathBuf,
    pub(crate) shoal: PathBuf,
    /// Another `shoal` binary, which replaces the peers of the cases that accept it.
    pub(crate) baseline: Option<PathBuf>,
    pub(crate) tools: Tools,
    pub(crate) cgroup: String,
    pub(crate) image: Vec<u8>,
    /// If empty, all cases except [`Case::Projects`] run.
    pub(crate) cases: Vec<Case>,
    pub(crate) quick: bool,
    pub(crate) projects: projects::Options,
    pub(crate) sweep: sweep::Options,
    pub(crate) control_plane: control_plane::Options,
}

impl Plan {
    fn wants(&self, case: Case) -> bool {
        (self.cases.is_empty() && case != Case::Projects) || self.cases.contains(&case)
    }

    fn effort(&self) -> Effort {
        Effort {
            clients: &[1, 16, 100],
            rounds: if self.quick { 3 } else { 20 },
            span: Duration::from_secs(1),
        }
    }

    /// Selects the sample count: for Shoal, for a peer that takes ten times as long to recover, or for `quick`.
    fn trials(&self, side: &Side, ours: usize, peer: usize) -> usize {
        match (self.quick, side.is_shoal()) {
            (true, _) => ours.min(3),
            (false, true) => ours,
            (false, false) => peer,
        }
    }
}

/// Runs every case of `plan`. Failures become notes in the report.
pub(crate) async fn measure(plan: &Plan, report: &mut Report) {
    let ours = Side::Shoal {
        program: plan.shoal.clone(),
    };
    let peer = match plan.baseline.clone() {
        Some(program) => Side::Shoal { program },
        None => Side::Dockerd {
            tools: plan.tools.clone(),
            cgroup: plan.cgroup.clone(),
        },
    };
    let mut sides = Vec::new();
    let peer_name = plan.baseline.as_ref().map_or("dockerd", |_| "baseline");
    for (name, side) in [(peer_name, &peer), ("shoal", &ours)] {
        let mut taken = Taken::default();
        for (managers, workers) in [(3, 0), (3, 2)] {
            let result = one_swarm(plan, (name, side), (managers, workers), &mut taken).await;
            if let Err(error) = result {
                taken
                    .failed
                    .push(format!("{name}, {managers} + {workers} nodes: {error:#}"));
            }
        }
        sides.push(taken);
    }
    if plan.wants(Case::Creates) {
        for managers in [1, 3] {
            let result = creates_in_turns(plan, [&peer, &ours], managers, &mut sides).await;
            if let Err(error) = result {
                report.note(format!(
                    "{managers} managers: {:?}: {error:#}",
                    Case::Creates
                ));
            }
        }
    }
    for case in Case::value_variants()
        .iter()
        .filter(|case| plan.wants(**case))
    {
        if let Err(error) = in_own_swarm(*case, plan, &ours, report).await {
            report.note(format!("{case:?}: {error:#}"));
        }
    }
    let mut many = Vec::new();
    if plan.wants(Case::Agents) {
        eprintln!("bench: shoal: {:?}", Case::Agents);
        let (result, series) = agents::measure(plan, &ours).await;
        if let Err(error) = result {
            report.note(format!("shoal: {:?}: {error:#}", Case::Agents));
        }
        many = series;
    }
    if plan.wants(Case::Overview) {
        eprintln!("bench: shoal: {:?}", Case::Overview);
        let (result, series) = overview::measure(plan, &ours).await;
        if let Err(error) = result {
            report.note(format!("shoal: {:?}: {error:#}", Case::Overview));
        }
        many.extend(series);
    }
    let mut etcd = Vec::new();
    if plan.wants(Case::Writes) && plan.baseline.is_none() {
        eprintln!("bench: etcd");
        let dir = plan.dir.join("etcd");
        let (result, series) = etcd::measure(&dir, &plan.tools, plan.effort()).await;
        match result.and_then(|()| etcd::version(&plan.tools)) {
            Ok(version) => report.peers.push(version),
            Err(error) => report.note(format!("etcd: {error:#}")),
        }
        etcd = series;
    }
    let [theirs, ours] = &mut sides[..] else {
        return;
    };
    report.compare(peer_name, &ours.series, &theirs.series);
    let written = |series: &&Series| etcd.iter().any(|other| other.case == series.case);
    let ours_written: Vec<Series> = ours.series.iter().filter(written).cloned().collect();
    report.compare("etcd", &ours_written, &etcd);
    report.compare("direct", &ours.vip, &ours.direct);
    report.compare("tar", &ours.moved, &ours.tar);
    report.compare("", &many, &[]);
    report.peers.extend(theirs.version.take());
    for what in theirs.failed.drain(..).chain(ours.failed.drain(..)) {
        report.note(what);
    }
}

/// The results of one side.
#[derive(Debug, Default)]
struct Taken {
    series: Vec<Series>,
    /// The results through the VIP, and the results for the container's own address.
    vip: Vec<Series>,
    direct: Vec<Series>,
    /// The results of the volume move, and of tar.
    moved: Vec<Series>,
    tar: Vec<Series>,
    failed: Vec<String>,
    version: Option<String>,
}

impl Taken {
    async fn learn_version(&mut self, side: &Side, machines: &mut Machines) -> Result<()> {
        if self.version.is_none() {
            let version = machines.nodes[0].engine.get("/version").await?;
            self.version = Some(format!("{} {}", side.name(), text(&version["Version"])));
        }
        Ok(())
    }
}

/// Runs `case` if it forms its own swarm and adds its own rows to the report.
async fn in_own_swarm(case: Case, plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let measurement = match case {
        Case::Router => router::measure(plan, side, report).boxed_local(),
        Case::Latency => router::latency::measure(plan, side, report).boxed_local(),
        Case::Bodies => router::measure_bodies(plan, side, report).boxed_local(),
        Case::Deploy => deploy::measure(plan, side, report).boxed_local(),
        Case::RoundTrips => deploy::measure_round_trips(plan, side, report).boxed_local(),
        Case::Projects => projects::measure(plan, side, report).boxed_local(),
        Case::ControlPlane => control_plane::measure(plan, side, report).boxed_local(),
        Case::Nomad => control_plane::compare_with_nomad(plan, side, report).boxed_local(),
        Case::Chain => chain::measure(plan, side, report).boxed_local(),
        Case::Changes => changes::measure(plan, side, report).boxed_local(),
        Case::Sweep => sweep::measure(plan, side, report).boxed_local(),
        Case::Distance => distance::measure(plan, side, report).boxed_local(),
        Case::Scale => scale::measure(plan, side, report).boxed_local(),
        Case::Forward => forward::measure(plan, side, report).boxed_local(),
        Case::Storage => storage::measure(plan, side, report).boxed_local(),
        Case::Pauses => pauses::measure(plan, side, report).boxed_local(),
        Case::Rehearsal => rehearsal::measure(plan, side, report).boxed_local(),
        Case::Push => follow::measure_push(plan, side, report).boxed_local(),
        Case::Polling => follow::measure_polling(plan, side, report).boxed_local(),
        Case::History => history::measure(plan, side, report).boxed_local(),
        Case::Logs => logs::measure(plan, side, report).boxed_local(),
        _ => return Ok(()),
    };

    eprintln!("bench: {case:?}");
    measurement.await
}

/// Measures service creation with one swarm of each side running at the same time.
async fn creates_in_turns(
    plan: &Plan,
    [theirs, ours]: [&Side; 2],
    managers: usize,
    taken: &mut [Taken],
) -> Result<()> {
    eprintln!("bench: {managers} managers: {:?}", Case::Creates);
    let form = async |side: &Side, role: &str| {
        let dir = plan.dir.join(format!("{role}-{managers}-creates"));
        Machines::form(side, &dir, managers, 0, &plan.image).await
    };
    let (mut peers, mut own) = (form(theirs, "peer").await?, form(ours, "shoal").await?);
    taken[0].learn_version(theirs, &mut peers).await?;
    let mut effort = plan.effort();
    if managers == 1 {
        effort.clients = &[1, 64];
    }
    let (result, series) = creates::measure(&mut peers, &mut own, effort).await;
    for (taken, series) in taken.iter_mut().zip(series) {
        taken.series.extend(series);
    }
    result
}

/// Runs the cases that need a swarm of this size. If there are none, no swarm is created.
async fn one_swarm(
    plan: &Plan,
    (name, side): (&str, &Side),
    size: (usize, usize),
    taken: &mut Taken,
) -> Result<()> {
    let cases: &[Case] = match size {
        (_, 0) => &[Case::Failover, Case::Writes],
        _ if side.is_shoal() => &[
            Case::Images,
            Case::Hiccup,
            Case::Loss,
            Case::Alert,
            Case::Heal,
            Case::Traffic,
            Case::Volume,
        ],
        // dockerd has no `doctor`, and no VIPs on a kernel without IPVS.
        _ => &[Case::Images, Case::Hiccup, Case::Loss],
    };
    if !cases.iter().any(|case| plan.wants(*case)) {
        return Ok(());
    }
    let (managers, workers) = size;
    eprintln!("bench: {name}, {managers} managers and {workers} workers");
    let dir = plan.dir.join(format!("{name}-{managers}-{workers}"));
    let mut machines = Machines::form(side, &dir, managers, workers, &plan.image).await?;
    taken.learn_version(side, &mut machines).await?;
    for case in cases.iter().filter(|case| plan.wants(**case)) {
        eprintln!("bench: {name}: {case:?}");
        let (result, series) = match case {
            Case::Failover => {
                let trials = plan.trials(side, 20, 4);
                let limit = Deadline::after(Duration::from_mins(4));
                failover::measure(&mut machines, trials, limit).await
            }
            Case::Writes => writes::measure(&mut machines, plan.effort()).await,
            Case::Images => {
                images::measure(&mut machines, &plan.tools, plan.trials(side, 5, 5)).await
            }
            Case::Hiccup => {
                let trials = plan.trials(side, 20, 1);
                let limit = Deadline::after(Duration::from_mins(10));
                hiccup::measure(&mut machines, trials, limit).await
            }
            Case::Loss => loss::measure(&mut machines, plan.trials(side, 20, 3)).await,
            Case::Alert => alert::measure(&mut machines, plan.trials(side, 10, 0)).await,
            Case::Heal => {
                let trials = plan.trials(side, 20, 0);
                let limit = Deadline::after(Duration::from_mins(6));
                heal::measure(&mut machines, trials, limit).await
            }
            Case::Volume => {
                let measured = volume::measure(&mut machines, plan.trials(side, 6, 0)).await;
                let stored = measured.map(|[moved, tar]| (taken.moved, taken.tar) = (moved, tar));
                (stored, Vec::new())
            }
            // These cases create their own swarms.
            Case::Agents
            | Case::ControlPlane
            | Case::Nomad
            | Case::Creates
            | Case::Deploy
            | Case::RoundTrips
            | Case::Projects
            | Case::Chain
            | Case::Changes
            | Case::Sweep
            | Case::Distance
            | Case::Scale
            | Case::Forward
            | Case::Logs
            | Case::History
            | Case::Migrate
            | Case::Overview
            | Case::Router
            | Case::Latency
            | Case::Bodies
            | Case::Pauses
            | Case::Rehearsal
            | Case::Push
            | Case::Polling
            | Case::Storage => continue,
            Case::Traffic => {
                let (rounds, span) = if plan.quick { (5, 500) } else { (20, 500) };
                let span = Duration::from_millis(span);
                match traffic::measure(&mut machines, rounds, span).await {
                    Ok([vip, direct]) => {
                        (taken.vip, taken.direct) = (vip, direct);
                        (Ok(()), Vec::new())
                    }
                    Err(error) => (Err(error), Vec::new()),
                }
            }
        };
        if let Err(error) = result {
            taken.failed.push(format!("{name}: {case:?}: {error:#}"));
        }
        taken.series.extend(series);
    }
    Ok(())
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
