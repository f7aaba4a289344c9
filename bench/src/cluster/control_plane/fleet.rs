//! Thousands of simulated agents, on one thread in the switch's network namespace.

use std::{
    fs::File,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use anyhow::{Context, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use nix::{
    sched::{CloneFlags, setns},
    sys::resource::{Resource, getrlimit, setrlimit},
};
use shoal_transport::token::JoinToken;
use shoal_types::NodeId;
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
};

use super::agent::{Agent, Counts};
use crate::cluster::hub::Hub;

/// The number of agents that join in parallel.
const JOIN_TOGETHER: usize = 32;

pub(super) struct Fleet {
    /// It is `None` only while the fleet is dropped.
    runtime: Option<Runtime>,
    members: Vec<Member>,
    /// The nodes that have lost their power.
    cut: Vec<NodeId>,
}

struct Member {
    id: NodeId,
    counts: Arc<Counts>,
    task: JoinHandle<()>,
}

impl Fleet {
    /// Joins `count` agents. The first of `managers` is the leader.
    pub(super) async fn join(
        hub: &Hub,
        managers: Arc<[String]>,
        token: JoinToken,
        count: usize,
    ) -> Result<Self> {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        let namespace = File::open(format!("/proc/{}/ns/net", hub.pid()))?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("agents")
            .on_thread_start(move || {
                setns(&namespace, CloneFlags::CLONE_NEWNET)
                    .expect("root can enter the switch's namespace");
            })
            .enable_all()
            .build()?;

        let join = move |number| {
            let (managers, token) = (managers.clone(), token.clone());
            async move {
                let agent = Agent::join(number, &managers[0], &token).await?;
                anyhow::Ok(Member {
                    id: agent.id,
                    counts: agent.counts.clone(),
                    task: tokio::spawn(agent.run(managers)),
                })
            }
        };
        let joining = runtime.spawn(
            stream::iter(0..count)
                .map(join)
                .buffered(JOIN_TOGETHER)
                .try_collect(),
        );

        let mut fleet = Self {
            runtime: Some(runtime),
            members: Vec::new(),
            cut: Vec::new(),
        };
        fleet.members = joining.await.context("wait for the agents")??;
        Ok(fleet)
    }

    /// Ends the last tenth of the agents without a notice. Returns the number of their tasks.
    pub(super) fn cut_a_tenth(&mut self) -> usize {
        let mut tasks = 0;
        for member in self
            .members
            .split_off(self.members.len() - self.members.len() / 10)
        {
            member.task.abort();
            tasks += member.counts.held.load(Relaxed);
            self.cut.push(member.id);
        }
        tasks
    }

    pub(super) fn is_connected(&self) -> bool {
        self.members
            .iter()
            .all(|own| own.counts.sessions.load(Relaxed) > 0)
    }

    /// Returns the number of tasks that the remaining agents have ever started.
    pub(super) fn started(&self) -> usize {
        self.members
            .iter()
            .map(|own| own.counts.started.load(Relaxed))
            .sum()
    }

    /// Returns the number of tasks in the assignments of the remaining agents.
    pub(super) fn held(&self) -> usize {
        self.members
            .iter()
            .map(|own| own.counts.held.load(Relaxed))
            .sum()
    }

    /// Returns the number of nodes that the leader has called down although they were running.
    pub(super) fn wrongly_down(&self) -> usize {
        let down = self
            .members
            .first()
            .and_then(|first| first.counts.down.lock().ok());
        down.map_or(0, |down| {
            down.iter().filter(|id| !self.cut.contains(id)).count()
        })
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        // A plain drop would block, which an async caller must not.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
