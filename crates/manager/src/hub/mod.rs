//! The in-memory state that the leader's loop shares with the agents' sessions. It is discarded when this manager loses
//! leadership.

mod replicas;
mod reports;
mod session;
mod sessions;
mod tickets;
mod time;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use shoal_raft_store::State;
use shoal_transport::{clock, stream::Stream};
use shoal_types::{
    NodeId, Version,
    object::NodeFault,
    wire::{NodeUsage, Open, TrafficReport, backup},
};
use tokio::{sync::watch, time::timeout};

use self::{
    replicas::Replicas, reports::Reports, sessions::Sessions, tickets::Tickets, time::ClusterTime,
};
use crate::{
    backups,
    clock::Clock,
    liveness::LivenessConfig,
    name_locks::NameLocks,
    problems::problem::Problems,
    routing::IdleServices,
    usage::{ClusterUsage, NodeReport},
};

pub(crate) use self::{replicas::FailoverReply, reports::Report, session::Session};

pub(crate) struct Hub {
    pub(crate) clock: Clock,
    pub(crate) time: ClusterTime,
    pub(crate) sessions: Sessions,
    pub(crate) reports: Reports,
    pub(crate) replicas: Replicas,
    pub(crate) tickets: Tickets,
    pub(crate) backups: backups::Activity,
    pub(crate) captures: NameLocks,
    pub(crate) outlook: Mutex<crate::volumes::groups::Outlook>,
    pub(crate) forks: crate::projects::forks::Jobs,
    pub(crate) follow: crate::projects::follow::Shared,
    pub(crate) idle: Mutex<IdleServices>,
    /// Changes with every report. It may hold outdated ones, which [`Self::recent_usage`] omits.
    pub(crate) usage: watch::Sender<ClusterUsage>,
    /// The volumes that the web page has shown, each with the end of its measurements.
    pub(crate) viewed_volumes: watch::Sender<BTreeMap<String, tokio::time::Instant>>,
    /// `None` unless this manager is the leader.
    pub(crate) problems: watch::Sender<Option<Arc<Problems>>>,
    /// The error of each alert's last test, or `None` after a success, until the alert's loop stores it.
    pub(crate) alert_tests:
        Mutex<BTreeMap<shoal_types::Id<shoal_types::object::kind::Alert>, Option<String>>>,
    /// The progress of the downloads for restores, by volume.
    pub(crate) restores: Mutex<BTreeMap<String, backup::Progress>>,
    /// The version of the state that `problems` describes.
    pub(crate) problems_version: watch::Sender<Version>,
    /// Updates the list of problems without the usual delay.
    pub(crate) problems_due: tokio::sync::Notify,
    dispatched: Mutex<Option<Arc<State>>>,
}

impl Hub {
    pub(crate) fn new(clock: Clock, config: LivenessConfig) -> Self {
        Self {
            clock,
            time: ClusterTime::default(),
            sessions: Sessions::new(clock, config),
            reports: Reports::default(),
            replicas: Replicas::default(),
            tickets: Tickets::default(),
            backups: backups::Activity::default(),
            captures: NameLocks::default(),
            outlook: Mutex::default(),
            forks: crate::projects::forks::Jobs::default(),
            follow: crate::projects::follow::Shared::default(),
            idle: Mutex::default(),
            problems: watch::Sender::default(),
            alert_tests: Mutex::default(),
            restores: Mutex::default(),
            problems_version: watch::Sender::new(Version(0)),
            problems_due: tokio::sync::Notify::new(),
            dispatched: Mutex::default(),
            usage: watch::Sender::default(),
            viewed_volumes: watch::Sender::default(),
        }
    }

    /// Starts a term of leadership. Every node must connect again.
    pub(crate) fn start_term(&self) {
        self.end_term();
        self.sessions.start();
    }

    pub(crate) fn end_term(&self) {
        self.sessions.stop();
        self.reports.clear();
        self.replicas.clear();
        self.restores.lock().clear();
        self.time.restart();
        *self.idle.lock() = IdleServices::default();
        *self.dispatched.lock() = None;
        self.usage.send_replace(ClusterUsage::default());
    }

    pub(crate) fn note_usage(&self, node: NodeId, usage: NodeUsage) {
        let report = NodeReport {
            usage,
            received_at: clock::now(),
            received_steady: self.clock.steady(),
        };
        self.usage.send_modify(|usage| usage.insert(node, report));
    }

    /// Records for how long a copy has paused the writers of these volumes.
    pub(crate) fn note_pause(&self, names: &[String], pause: Duration, is_over: bool) {
        self.usage
            .send_if_modified(|usage| usage.note_pause(names, pause, is_over));
    }

    /// Records whether `node`, which is opening a session, has rebooted. The nodes that this leader
    /// has yet to hear from may have lost their power with it.
    pub(crate) fn note_boot(
        &self,
        state: &State,
        node: NodeId,
        has_rebooted: bool,
        now: shoal_types::Timestamp,
    ) {
        self.usage.send_if_modified(|usage| {
            for other in state.nodes().map(|other| other.id).filter(|_| has_rebooted) {
                if !usage.greeted.contains(&other) {
                    usage.note_reboot(state, other, Some(now));
                }
            }
            if Arc::make_mut(&mut usage.greeted).insert(node) || has_rebooted {
                usage.note_reboot(state, node, has_rebooted.then_some(now));
            }
            false
        });
        self.problems_due.notify_one();
    }

    pub(crate) fn note_faults(&self, node: NodeId, faults: &[NodeFault]) {
        self.usage
            .send_if_modified(|usage| usage.note_faults(node, faults));
    }

    pub(crate) fn note_traffic(&self, report: TrafficReport) {
        self.usage
            .send_modify(|usage| usage.traffic.insert(report, self.clock.steady()));
    }

    /// Returns the recent reports of the nodes.
    pub(crate) fn recent_usage(&self) -> ClusterUsage {
        let mut usage = self.usage.borrow().clone();
        usage.expire(self.clock.steady());
        usage.replicas = self.replicas.progress();
        usage
    }

    /// Asks the agent of `node` to open a stream. Returns `None` if it is not connected, or does not answer in time.
    pub(crate) async fn open_stream(&self, node: NodeId, open: Open) -> Option<Stream> {
        let session = self.sessions.get(node)?;
        self.tickets.request(&session, open).await
    }

    /// Returns the single answer of `node` to `open`, or `None` if none arrives within `limit`.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        open: Open,
        limit: Duration,
    ) -> Option<T> {
        let answer = async {
            let stream = self.open_stream(node, open).await?;
            let (_to_agent, mut from_agent) = shoal_transport::session::open::<T, T, _>(stream);
            from_agent.receive().await.ok().flatten()
        };
        timeout(limit, answer).await.ok().flatten()
    }

    /// Returns the newest state from which a node has got assignments.
    pub(crate) fn dispatched_state(&self) -> Option<Arc<State>> {
        self.dispatched.lock().clone()
    }

    pub(crate) fn set_dispatched_state(&self, state: &Arc<State>) {
        *self.dispatched.lock() = Some(state.clone());
    }
}
