//! The manager half of a node, while it has one.

use std::sync::Arc;

use shoal_manager::{Manager, ManagerConfig};
use shoal_transport::{cluster::Incoming, dial};
use shoal_types::{
    RaftId,
    wire::{Purpose, RaftLane},
};
use tokio::{task::JoinHandle, time};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info_span, warn};

use super::{KNOCK_TIMEOUT, Member, error::MemberError};
use crate::translate;

/// The manager half, while it runs.
pub(super) struct Half {
    pub(super) manager: Manager,
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl Half {
    pub(super) async fn shutdown(self) {
        self.stop.cancel();
        self.manager.shutdown().await;
        for task in self.tasks {
            task.abort();
            // An abort is the expected end.
            let _ = task.await;
        }
    }
}

impl Member {
    /// Opens the half of a node that was a manager before, unless another machine is that manager now: two
    /// with one vote could choose two leaders.
    pub(super) async fn resume(&self, raft: RaftId) -> Result<(), MemberError> {
        if let Some(addr) = self.find_twin(raft).await {
            let node = self.node();
            return Err(MemberError::Twin { node, addr });
        }
        let half = self.open_half(raft, false).await?;
        self.take_half(half);
        Ok(())
    }

    /// The address at which this node seems to answer. While its own port is closed, that is another machine.
    pub(super) async fn find_twin(&self, raft: RaftId) -> Option<String> {
        let links = self.links.as_ref()?;
        let membership = self.membership();
        let purpose = Purpose::Raft {
            to: raft,
            lane: RaftLane::Heartbeat,
        };
        let known = membership.managers.iter();
        let known = known.filter(|manager| manager.node == membership.node);
        let mut addrs: Vec<String> = known.map(|manager| manager.addr.clone()).collect();
        addrs.extend(self.advertised().ok().map(|addr| addr.to_string()));
        addrs.sort();
        addrs.dedup();
        for addr in addrs {
            let knock = links.tls.connect(&addr, Some(membership.node), purpose);
            if let Ok(Ok(_stream)) = time::timeout(KNOCK_TIMEOUT, knock).await {
                return Some(addr);
            }
        }
        None
    }

    /// Opens the store, and listens. The other managers are not told.
    pub(super) async fn open_half(&self, raft: RaftId, alone: bool) -> Result<Half, MemberError> {
        let membership = self.membership();
        let home = &self.parts.home;
        // The manager half is remembered once its state is on the disk.
        let has_state = home
            .membership()?
            .is_some_and(|known| known.raft() == Some(raft));
        let config = ManagerConfig {
            dir: home.directory("swarm/raft")?,
            node: membership.node,
            raft,
            has_state,
            tuning: shoal_manager::Tuning::default(),
            key: home.raft_key(has_state)?,
            cluster: self.links.as_ref().map(|links| links.tls.clone()),
            alone,
        };
        let listener = match (&self.links, membership.listening()) {
            (Some(links), Some(addr)) => {
                let listener = links.tls.bind(addr).await;
                Some(listener.map_err(|source| MemberError::Listen { addr, source })?)
            }
            _ => None,
        };
        let manager = Manager::open(config).await?;
        let stop = CancellationToken::new();
        let (watched, failed) = (manager.clone(), self.parts.failed.clone());
        let mut tasks = vec![tokio::spawn(async move {
            let error = watched.failed().await;
            failed.send_replace(Some(translate::chain(&error)));
        })];
        if let Some(listener) = listener {
            let handler = self.handler(manager.clone());
            let span = info_span!("cluster_port");
            tasks.push(tokio::spawn(
                listener.run(handler, stop.clone()).instrument(span),
            ));
        }
        Ok(Half {
            manager,
            stop,
            tasks,
        })
    }

    pub(super) fn handler(&self, manager: Manager) -> Arc<dyn Fn(Incoming) + Send + Sync> {
        let serve_api = self.parts.serve_api.clone();
        Arc::new(move |incoming: Incoming| {
            if incoming.purpose == Purpose::Api {
                if manager.may_use_api(&incoming) {
                    serve_api(incoming.stream);
                } else {
                    warn!(remote = %incoming.remote, "a node that is no manager asked for the managers' API");
                }
                return;
            }
            let manager = manager.clone();
            tokio::spawn(async move { manager.serve(incoming).await }.in_current_span());
        })
    }

    pub(super) fn take_half(&self, mut half: Half) {
        let (dialer, mut listener) = dial::local();
        let manager = half.manager.clone();
        half.tasks.push(tokio::spawn(
            async move {
                while let Some((purpose, stream)) = listener.accept().await {
                    let manager = manager.clone();
                    let serving = async move { manager.serve_local(purpose, stream).await };
                    tokio::spawn(serving.in_current_span());
                }
            }
            .instrument(info_span!("dispatcher")),
        ));
        *self.half.write() = Some(half);
        self.connect_agent(Some(dialer));
    }

    pub(super) async fn close_half(&self) {
        let half = self.half.write().take();
        self.connect_agent(None);
        if let Some(half) = half {
            half.shutdown().await;
        }
    }
}
