//! Serves the leader's requests about replicated volumes, on homes and on replicas.

mod damage;
mod home;
mod purge;
mod replica;
mod rounds;

use std::{
    collections::BTreeMap,
    io,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_storage::{btrfs, stream};
use shoal_types::{object::SnapshotId, wire::ReplicaRequest};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use super::{Temporary, in_image};
use crate::{
    engine::Engine,
    spawn::blocking,
    volumes::{
        name_locks::{NameGuard, NameLocks},
        transfer::{self, Channel, TransferError},
    },
};

/// The maximum number of a btrfs stream's bytes in one compressed frame. An empty frame ends it.
const CHUNK_SIZE: usize = 512 << 10;
/// How often a verification shows the leader that it is still running.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The home's first message. Snapshots are identified by the UUID of their original.
#[derive(Debug, Serialize, Deserialize)]
struct Offer {
    labels: BTreeMap<String, String>,
    snapshot: u128,
    /// All replication snapshots of the home.
    known: Vec<u128>,
}

/// The replica's answer to an [`Offer`].
#[derive(Debug, Serialize, Deserialize)]
enum Demand {
    Nothing,
    Stream { base: Option<u128> },
}

/// Orders the requests that add snapshots to a volume or change its role.
#[derive(Debug, Default)]
pub(in crate::volumes) struct ReplicaJobs {
    locks: NameLocks,
    newest: Mutex<BTreeMap<String, CancellationToken>>,
}

impl ReplicaJobs {
    /// Cancels the previous request, whose leader or home may be gone, and waits for its end.
    fn take_over<'a>(&'a self, name: &'a str, cancelled: &CancellationToken) -> NameGuard<'a> {
        let mut newest = self.newest.lock();
        newest.retain(|_, token| !token.is_cancelled());
        if let Some(previous) = newest.insert(name.to_owned(), cancelled.clone()) {
            previous.cancel();
        }
        drop(newest);

        self.locks.lock(name)
    }
}

impl Engine {
    /// Serves `request` on `stream`, and reports the result there. The leader logs any error.
    pub async fn serve_replica(
        &self,
        request: ReplicaRequest,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) {
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let (engine, mut channel) = (self.clone(), Channel::new(stream, cancelled.clone()));

        blocking(move || {
            let result = engine.execute_replica_request(request, &mut channel, &cancelled);
            channel.finish(&result);
        })
        .await;
    }

    fn execute_replica_request(
        &self,
        request: ReplicaRequest,
        channel: &mut Channel,
        cancelled: &CancellationToken,
    ) -> Result<(), TransferError> {
        let store = self.volumes();
        match request {
            ReplicaRequest::Take { volumes, is_final } => {
                channel.send(&self.take_round(&volumes.into_iter().collect(), is_final)?)
            }
            ReplicaRequest::Send {
                name,
                epoch,
                sequence,
            } => self.send_round(channel, &name, SnapshotId { epoch, sequence }),
            ReplicaRequest::Receive {
                name,
                epoch,
                sequence,
                origin,
                first_epoch,
                is_full,
            } => {
                let _guard = store.replica_jobs.take_over(&name, cancelled);
                self.receive_round(
                    channel,
                    &name,
                    SnapshotId { epoch, sequence },
                    origin,
                    first_epoch,
                    is_full,
                )
            }
            ReplicaRequest::Prune { name, epoch, keep } => {
                Ok(store.prune_rounds(&name, epoch, &keep)?)
            }
            ReplicaRequest::List { name } => channel.send(&store.durable_rounds(&name)?),
            ReplicaRequest::Promote {
                name,
                epoch,
                first_epoch,
                snapshot,
            } => {
                let _guard = store.replica_jobs.take_over(&name, cancelled);
                Ok(self.promote_round(&name, epoch, first_epoch, snapshot)?)
            }
            ReplicaRequest::Drop {
                name,
                epoch,
                origin,
            } => {
                let _guard = store.replica_jobs.take_over(&name, cancelled);
                self.set_damage_aside(&name, origin..epoch)?;
                store.drop_rounds(&name, epoch, origin)?;
                // The leader keeps the replicas of a volume that was lost instead.
                channel.send(&store.was_removed(&name, epoch).then_some(epoch))
            }
            ReplicaRequest::Verify { name, snapshot } => {
                self.verify_round(channel, &name, snapshot, cancelled)
            }
        }
    }

    fn verify_round(
        &self,
        channel: &mut Channel,
        name: &str,
        id: SnapshotId,
        cancelled: &CancellationToken,
    ) -> Result<(), TransferError> {
        let (image, round) = self.volumes().round(name, id)?;
        // A read-only copy would keep the received UUID, and could be mistaken for a base.
        let pinned = Temporary::below(&image.snapshots());
        btrfs::snapshot(&round.path, &pinned.0, false).map_err(in_image(name))?;

        let (sender, receiver) = mpsc::channel();
        let verify =
            || stream::scrub(&image.top()).and_then(|()| transfer::digest(&pinned.0, cancelled));
        let digest = thread::scope(|scope| {
            scope.spawn(move || sender.send(verify()).is_ok());
            loop {
                match receiver.recv_timeout(KEEPALIVE_INTERVAL) {
                    Err(RecvTimeoutError::Timeout) => {}
                    result => return result.map_err(io::Error::other).flatten(),
                }
                if channel.send(&None::<&str>).is_err() {
                    cancelled.cancel();
                }
            }
        });
        channel.send(&digest.map_err(in_image(name))?.as_str())
    }
}
