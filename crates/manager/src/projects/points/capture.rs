//! Captures volumes on all their homes at one instant; see [`shoal_types::wire::capture`].

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use shoal_raft_store::State;
use shoal_transport::{
    clock,
    session::{self, Receiver, Sender},
    stream::Stream,
};
use shoal_types::{
    NodeId,
    object::{Point, PointSource, VolumeState},
    wire::{
        Open,
        capture::{PAUSE_TIMEOUT, PREPARE_TIMEOUT, Proceed, Report, Request},
    },
};
use tokio::time::timeout;

use crate::{
    error_chain,
    hub::Hub,
    transfer::relay::{self, Failure, Problem},
    volumes::{
        self,
        lifecycle::{self, Action},
    },
};

/// A node that sends no keepalive for this long is lost.
const SILENCE: Duration = Duration::from_secs(20);
/// A node ends its pause after an hour, and then flushes its copies.
const CAPTURE_TIMEOUT: Duration = Duration::from_mins(65);

/// Takes the snapshot `snapshot` of each volume. Dropping the future resumes all containers.
pub(crate) async fn capture(
    hub: &Hub,
    state: &State,
    names: &BTreeSet<String>,
    snapshot: &str,
) -> Point {
    let mut point = Point {
        id: snapshot.to_owned(),
        ..Point::default()
    };

    let mut by_node = BTreeMap::<NodeId, BTreeMap<_, _>>::new();
    for name in names {
        match locate(state, name) {
            Ok((node, epoch)) => drop(by_node.entry(node).or_default().insert(name.clone(), epoch)),
            Err(reason) => drop(point.missing.insert(name.clone(), reason)),
        }
    }
    let is_alone = by_node.len() == 1;
    let requests = by_node.into_iter().map(|(node, volumes)| {
        let snapshot = snapshot.to_owned();
        (
            node,
            Request {
                snapshot,
                volumes,
                is_alone,
                fork: None,
            },
        )
    });
    run(hub, state, requests.collect(), point).await
}

/// Performs the requests together, and adds their results to `point`.
pub(super) async fn run(
    hub: &Hub,
    state: &State,
    requests: BTreeMap<NodeId, Request>,
    mut point: Point,
) -> Point {
    let (mut names, mut opening) = (BTreeSet::new(), Vec::new());
    for (node, request) in requests {
        names.extend(request.volumes.keys().cloned());
        opening.push(Home::open(hub, node, request));
    }

    let homes = prepare_all(join_all(opening).await).await;
    // Two captures could otherwise each pause one node, and wait for the other.
    let _exclusive = hub.captures.lock(&names).await;
    let homes = pause_all(homes).await;
    point.at = clock::now();
    // No task runs on a new home before the hub has seen that state.
    let newest = hub.dispatched_state();

    let finished = join_all(homes.into_iter().map(|home| home.finish(hub))).await;
    for (node, name, result) in finished.into_iter().flatten() {
        let before = state.volume(&name).map(|volume| volume.body.epoch);
        let after = newest.as_deref().and_then(|state| state.volume(&name));
        let reason = match result {
            Err(message) => {
                let problem = Problem::Reported(format!("{message:.1024}"));
                Failure { node, problem }.describe(state)
            }
            Ok(()) if after.is_some_and(|after| was_replaced(before, &after.body, node)) => {
                "the volume was moved or replaced during the capture".to_owned()
            }
            Ok(()) => {
                let source = PointSource::Snapshot {
                    node,
                    name: point.id.clone(),
                };
                point.volumes.insert(name, source);
                continue;
            }
        };
        point.missing.insert(name, reason);
    }
    point
}

/// Returns whether `node` has lost the current data since the volume had the epoch `before`. A
/// volume without a record may get one at any time, which changes no data.
fn was_replaced(before: Option<u64>, after: &VolumeState, node: NodeId) -> bool {
    match before {
        Some(epoch) => after.epoch > epoch,
        None => after.home != Some(node) || after.epoch > after.first_epoch,
    }
}

/// Returns the volume's home, and the epoch that its copy must have.
pub(super) fn locate(state: &State, name: &str) -> Result<(NodeId, Option<u64>), String> {
    let volume = state.volume(name).ok_or("the volume does not exist")?;
    lifecycle::check(state, volume, Action::Snapshot, clock::now())
        .map_err(|error| error_chain(&error))?;
    let volume = &volume.body;
    let home = volume.home.ok_or("the volume has no home")?;

    match volumes::operations::lost_node(state, home) {
        Some(reason) => Err(reason),
        None => Ok((home, volume.has_data.then_some(volume.epoch))),
    }
}

async fn prepare_all(mut homes: Vec<Home>) -> Vec<Home> {
    join_all(
        homes
            .iter_mut()
            .map(|home| home.advance(None, PREPARE_TIMEOUT)),
    )
    .await;
    homes
}

/// Returns when each home is either paused or has failed.
async fn pause_all(mut homes: Vec<Home>) -> Vec<Home> {
    // Nobody is paused while a single home waits for another pause to end.
    let limit = if homes.len() > 1 {
        PAUSE_TIMEOUT
    } else {
        SILENCE
    };
    join_all(
        homes
            .iter_mut()
            .map(|home| home.advance(Some(Proceed), limit)),
    )
    .await;
    homes
}

type Link = (Sender<Proceed, Stream>, Receiver<Report, Stream>);

struct Home {
    node: NodeId,
    names: Vec<String>,
    /// The first failure closes the stream, which resumes the node's containers.
    link: Result<Link, String>,
}

impl Home {
    async fn open(hub: &Hub, node: NodeId, request: Request) -> Self {
        let names = request.volumes.keys().cloned().collect();
        let stream = relay::open(hub, node, &Open::Capture(request)).await;
        let link = stream
            .map(session::open)
            .map_err(|failure| error_chain(&failure.problem));
        Self { node, names, link }
    }

    async fn advance(&mut self, order: Option<Proceed>, limit: Duration) {
        match self.ask(order, limit, drop).await {
            Ok(Report::Ready) => {}
            Ok(_) => self.link = Err(Problem::Invalid.to_string()),
            Err(reason) => self.link = Err(reason),
        }
    }

    /// Lets the node capture and resume, and returns the result of each volume.
    async fn finish(mut self, hub: &Hub) -> Vec<(NodeId, String, Result<(), String>)> {
        let names = std::mem::take(&mut self.names);
        let on_pause = |pause| hub.note_pause(&names, pause, false);
        let report = self.ask(Some(Proceed), CAPTURE_TIMEOUT, on_pause).await;
        if let Ok(Report::Finished { pause, .. }) = &report {
            hub.note_pause(&names, *pause, true);
        }

        let results = names.into_iter().map(|name| {
            let result = match &report {
                Ok(Report::Finished { volumes, .. }) => volumes.get(&name).cloned(),
                Ok(_) => None,
                Err(reason) => Some(Err(reason.clone())),
            };
            (
                self.node,
                name,
                result.unwrap_or_else(|| Err(Problem::Invalid.to_string())),
            )
        });
        results.collect()
    }

    /// Sends `order`, and returns the next report that is not a keepalive.
    async fn ask(
        &mut self,
        order: Option<Proceed>,
        limit: Duration,
        on_pause: impl Fn(Duration),
    ) -> Result<Report, String> {
        let (orders, reports) = self.link.as_mut().map_err(|reason| reason.clone())?;
        let lost = || "the connection failed during the capture".to_owned();

        let answer = async {
            if let Some(order) = order {
                orders.send(&order).await.map_err(|_closed| lost())?;
            }
            loop {
                match timeout(SILENCE, reports.receive()).await {
                    Ok(Ok(Some(Report::Working(pause)))) => on_pause(pause),
                    Ok(Ok(Some(Report::Failed(reason)))) => return Err(reason),
                    Ok(Ok(Some(report))) => return Ok(report),
                    _ => return Err(lost()),
                }
            }
        };
        let late = || format!("a step of the capture took more than {}s", limit.as_secs());
        timeout(limit, answer).await.map_err(|_elapsed| late())?
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::wire::capture::PROCEED_TIMEOUT;
    use tokio::time::Instant;

    use super::*;
    use crate::testing::node_id;

    #[test]
    fn a_first_record_on_the_same_node_replaces_no_data() {
        let record = VolumeState::new(
            Some(node_id(1)),
            7,
            BTreeMap::new(),
            shoal_types::Timestamp::EPOCH,
        );

        assert!(!was_replaced(None, &record, node_id(1)));
        assert!(was_replaced(None, &record, node_id(2)));
        assert!(was_replaced(Some(6), &record, node_id(1)));
    }

    /// Returns a home that completes `steps` steps, and the node's end of its stream.
    async fn home(steps: usize) -> (Home, (Sender<Report, Stream>, Receiver<Proceed, Stream>)) {
        let (near, far) = session::local_stream();
        let (near, far): (Stream, Stream) = (Box::new(near), Box::new(far));
        let mut node = session::open(far);
        for _ in 0..steps {
            node.0.send(&Report::Working(Duration::ZERO)).await.unwrap();
            node.0.send(&Report::Ready).await.unwrap();
        }

        let link = Ok(session::open(near));
        (
            Home {
                node: node_id(1),
                names: Vec::new(),
                link,
            },
            node,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_home_that_hangs_or_dies_is_left_out_before_the_others_give_up() {
        for (steps, hangs) in [(0, true), (0, false), (1, true), (1, false)] {
            let ((sound, mut node), (faulty, stream)) = (home(2).await, home(steps).await);
            let _open = hangs.then_some(stream);

            let paused = async {
                node.1.receive().await.unwrap();
                Instant::now()
            };
            let homes = prepare_all(vec![sound, faulty]).await;
            let (homes, since) = tokio::join!(pause_all(homes), paused);
            assert!(homes[0].link.is_ok() && homes[1].link.is_err());
            assert!(since.elapsed() < PROCEED_TIMEOUT);
        }
    }
}
