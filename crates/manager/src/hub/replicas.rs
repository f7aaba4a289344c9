//! The requests for the leader's replication loop, and the measurements that it publishes.

use std::{collections::BTreeMap, mem, sync::Arc};

use parking_lot::Mutex;
use shoal_types::{NodeId, wire::LeaseRequest};
use tokio::sync::{Notify, oneshot};

use super::session::Session;
use crate::{
    control::ControlError,
    volumes::replicas::{FailoverPlan, FailoverRequest, ReplicaProgress},
};

pub(crate) type FailoverReply = oneshot::Sender<Result<FailoverPlan, ControlError>>;

#[derive(Default)]
pub(crate) struct Requests {
    /// The newest request of each node. Agents repeat a request until it is granted.
    pub(crate) leases: BTreeMap<NodeId, (Arc<Session>, LeaseRequest)>,
    pub(crate) failovers: Vec<(FailoverRequest, FailoverReply)>,
}

#[derive(Default)]
pub(crate) struct Replicas {
    requests: Mutex<Requests>,
    progress: Mutex<BTreeMap<String, Vec<ReplicaProgress>>>,
    /// Notified when a request is added.
    pub(crate) requested: Notify,
}

impl Replicas {
    pub(crate) fn request_lease(&self, session: &Arc<Session>, request: LeaseRequest) {
        self.requests
            .lock()
            .leases
            .insert(session.node, (session.clone(), request));
        self.requested.notify_one();
    }

    pub(crate) fn request_failover(&self, request: FailoverRequest, reply: FailoverReply) {
        self.requests.lock().failovers.push((request, reply));
        self.requested.notify_one();
    }

    pub(crate) fn take_requests(&self) -> Requests {
        mem::take(&mut self.requests.lock())
    }

    /// Returns the measurements of all replicas, by volume.
    pub(crate) fn progress(&self) -> BTreeMap<String, Vec<ReplicaProgress>> {
        self.progress.lock().clone()
    }

    pub(crate) fn publish(&self, progress: BTreeMap<String, Vec<ReplicaProgress>>) {
        *self.progress.lock() = progress;
    }

    pub(super) fn clear(&self) {
        self.take_requests();
        self.publish(BTreeMap::new());
    }
}
