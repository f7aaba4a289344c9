//! The leader's loop that asks the homes for the sizes of protected, backed-up and viewed volumes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use shoal_raft_store::{State, Store};
use shoal_types::{
    NodeId,
    wire::{Open, VolumeUsage},
};
use tokio::time::{Instant, sleep};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{Control, hub::Hub, volumes::nodes::is_lost};

/// The time between the measurements of an image, which reports its size at once.
const IMAGE_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between the measurements of a directory, which need to list its files.
const DIRECTORY_INTERVAL: Duration = Duration::from_mins(1);
/// A node rests this many times as long as it took to measure its directories.
const REST_FACTOR: u32 = 100;
const TIMEOUT: Duration = Duration::from_mins(5);
/// The delay after a state change, so that a busy cluster's changes are handled in batches.
const DEBOUNCE: Duration = Duration::from_secs(2);
/// A volume is measured for this long after the web page has shown it.
const VIEW_TIME: Duration = Duration::from_mins(10);

type Sizes = BTreeMap<String, VolumeUsage>;

/// The volumes that one request measures.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Batch {
    node: NodeId,
    has_images: bool,
    names: Vec<String>,
}

impl Control {
    /// Measures these volumes for a while, because a user looks at them.
    pub fn view_volumes(&self, names: Vec<String>) {
        let now = Instant::now();
        self.hub.viewed_volumes.send_if_modified(|viewed| {
            viewed.retain(|_, until| *until > now);
            let before = viewed.len();
            viewed.extend(names.into_iter().map(|name| (name, now + VIEW_TIME)));
            viewed.len() > before
        });
    }

    /// Measures volumes now. The result omits those for which `node` gives no answer.
    pub fn measure_volumes(&self, node: NodeId, names: Vec<String>) -> BoxFuture<'_, Sizes> {
        Box::pin(async move {
            if is_lost(&self.store.state(), node) {
                return Sizes::new();
            }
            measure(&self.hub, node, names).await.unwrap_or_default()
        })
    }
}

/// Runs whenever this manager is the leader, until `stop`.
pub(crate) async fn run(store: Store, hub: Arc<Hub>, stop: CancellationToken) {
    let terms = hub.sessions.while_leading(|| lead(&store, &hub));
    stop.run_until_cancelled(terms).await;
}

/// Keeps one job running for each batch. Returns when the store stops.
async fn lead(store: &Store, hub: &Arc<Hub>) {
    let mut states = store.watch();
    let mut views = hub.viewed_volumes.subscribe();
    let mut running = BTreeMap::<Batch, _>::new();
    loop {
        let state = states.borrow_and_update().clone();
        let mut viewed = views.borrow_and_update().clone();
        viewed.retain(|_, until| *until > Instant::now());
        let wanted = batches(&state, &viewed);
        drop(state);

        for ended in running.keys().filter(|batch| !wanted.contains(batch)) {
            // A volume that remains in another batch keeps its value, so its problems do not flap.
            let same_node = wanted.iter().filter(|batch| batch.node == ended.node);
            let kept: Vec<&String> = same_node.flat_map(|batch| &batch.names).collect();
            let gone = ended.names.iter().filter(|name| !kept.contains(name));
            hub.usage
                .send_modify(|usage| gone.for_each(|name| usage.set_volume(name, None)));
        }

        running.retain(|batch, _| wanted.contains(batch));
        for batch in wanted {
            running.entry(batch).or_insert_with_key(|batch| {
                AbortOnDropHandle::new(tokio::spawn(repeat(hub.clone(), batch.clone())))
            });
        }

        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            _ = views.changed() => {}
            () = sleep(DIRECTORY_INTERVAL), if !viewed.is_empty() => {}
        }
        sleep(DEBOUNCE).await;
    }
}

fn batches(state: &State, viewed: &BTreeMap<String, Instant>) -> Vec<Batch> {
    let has_backups = state.has_backups();
    let mut names = BTreeMap::<(NodeId, bool), Vec<String>>::new();
    for volume in state.volumes() {
        if let Some(home) = volume.body.home.and_then(|home| state.node(&home))
            && let Some(copy) = home.description.extensions.volumes.get(&volume.name)
            && (has_backups
                || copy.is_image
                || volume.extensions.protect.is_some()
                || viewed.contains_key(&volume.name))
            && !is_lost(state, home.id)
        {
            let batch = names.entry((home.id, copy.is_image)).or_default();
            batch.push(volume.name.clone());
        }
    }

    let batch = |((node, has_images), names)| Batch {
        node,
        has_images,
        names,
    };
    names.into_iter().map(batch).collect()
}

async fn repeat(hub: Arc<Hub>, batch: Batch) {
    loop {
        let start = Instant::now();
        let answer = measure(&hub, batch.node, batch.names.clone()).await;
        let was_unreachable = answer.is_none() && start.elapsed() < TIMEOUT;

        if let Some(mut sizes) = answer {
            hub.usage.send_modify(|usage| {
                for name in &batch.names {
                    usage.set_volume(name, sizes.remove(name));
                }
            });
        }

        let pause = if batch.has_images || was_unreachable {
            IMAGE_INTERVAL
        } else {
            DIRECTORY_INTERVAL.max(start.elapsed() * REST_FACTOR)
        };
        sleep(pause).await;
    }
}

async fn measure(hub: &Hub, node: NodeId, names: Vec<String>) -> Option<Sizes> {
    hub.ask(node, Open::VolumeUsage(names), TIMEOUT).await
}
