//! Captures a project's data as the volumes of a fork.
//!
//! Each home renames its temporary copy to a volume with the fork's label. No snapshot is stored, so
//! the removal of the stack is the only clean-up that a failure needs.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use rand::Rng;
use shoal_raft_store::{Change, State, Store};
use shoal_transport::session;
use shoal_types::{
    NodeId, Timestamp, anonymous,
    object::Point,
    spec::STACK_LABEL,
    wire::{
        Open,
        capture::{CopySizes, ForkTargets, Proceed, Request, Space, Target},
    },
};
use tokio::time::timeout;

use super::capture;
use crate::{
    control::ControlError,
    hub::Hub,
    volumes::{self, nodes::node_name},
};

const MEASURE_TIMEOUT: Duration = Duration::from_mins(5);
/// How long the nodes may take to report their new volumes.
const REPORT_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    Volume(String),
    /// A directory or a file, which needs no volume record.
    HostPath(PathBuf),
}

impl Origin {
    /// Returns the name in a request to a node.
    pub(crate) fn key(&self) -> String {
        match self {
            Self::Volume(name) => name.clone(),
            Self::HostPath(path) => path.display().to_string(),
        }
    }
}

/// One volume of a fork.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) node: NodeId,
    pub(crate) origin: Origin,
    pub(crate) labels: BTreeMap<String, String>,
}

/// What a node knows about the origin of a part.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Measured {
    pub(crate) bytes: u64,
    /// The bytes that all forks may still use on the node.
    pub(crate) spare: u64,
    /// The stack in the volume's label.
    pub(crate) stack: Option<String>,
}

/// Measures the parts, by name. Fails unless all can be copied, and fit.
pub(crate) async fn check_room(
    hub: &Hub,
    state: &State,
    parts: &[Part],
) -> Result<BTreeMap<String, Measured>, ControlError> {
    let mut sizes = BTreeMap::new();
    for (node, parts) in by_node(parts) {
        let sources = parts.iter().map(|part| part.origin.key()).collect();
        let answer = measure(hub, state, node, sources).await?;
        sizes.extend(fit(&node_name(state, node), &parts, answer)?);
    }
    Ok(sizes)
}

async fn measure(
    hub: &Hub,
    state: &State,
    node: NodeId,
    sources: Vec<String>,
) -> Result<CopySizes, ControlError> {
    let ask = async {
        let stream = hub.open_stream(node, Open::CopySizes(sources)).await?;
        let (_to_agent, mut from_agent) = session::open::<Proceed, CopySizes, _>(stream);
        from_agent.receive().await.ok().flatten()
    };

    let answer = timeout(MEASURE_TIMEOUT, ask).await.ok().flatten();
    answer.ok_or_else(|| {
        ControlError::precondition(format!(
            "node {} has a part of the project, but does not answer: try again when it is ready",
            node_name(state, node)
        ))
    })
}

/// Asks `node` which of a stack's `volumes` exist, and waits until it has reported those.
pub(crate) async fn wait_for_report(
    store: &Store,
    hub: &Hub,
    node: NodeId,
    volumes: Vec<String>,
) -> Result<(), ControlError> {
    let existing = measure(hub, &store.state(), node, volumes).await?.stacks;

    let mut states = store.watch();
    for name in existing.keys() {
        let reported = states.wait_for(|state| state.volume_copies(name).next().is_some());
        if !matches!(timeout(REPORT_TIMEOUT, reported).await, Ok(Ok(_))) {
            return Err(uncopied(
                name,
                "its node has not reported it; remove unused volumes there, and try again",
            ));
        }
    }
    Ok(())
}

fn fit(
    node: &str,
    parts: &[&Part],
    answer: CopySizes,
) -> Result<Vec<(String, Measured)>, ControlError> {
    const FIX: &str = "start without it, with --empty or x-rehearse.empty";

    let (mut sizes, mut total) = (Vec::new(), Space::default());
    for (part, needed) in parts.iter().zip(answer.needed) {
        let needed = needed
            .map_err(|reason| uncopied(&part.origin.key(), &format!("{reason:.1024}; or {FIX}")))?;
        total.bytes = total.bytes.saturating_add(needed.bytes);
        total.inodes = total.inodes.saturating_add(needed.inodes);
        let (bytes, stack) = (needed.bytes, answer.stacks.get(&part.origin.key()).cloned());
        let spare = answer.spare.bytes;
        sizes.push((
            part.name.clone(),
            Measured {
                bytes,
                spare,
                stack,
            },
        ));
    }

    let (needed, spare, unit) = if total.bytes >= answer.spare.bytes {
        (
            total.bytes.div_ceil(1 << 20),
            answer.spare.bytes >> 20,
            "MiB",
        )
    } else if total.inodes >= answer.spare.inodes {
        (total.inodes, answer.spare.inodes, "inodes")
    } else {
        return Ok(sizes);
    };
    Err(ControlError::precondition(format!(
        "the copy needs {needed} {unit} on node {node}, whose disk has only {spare} {unit} to spare: free some space, or choose a large volume and {FIX}"
    )))
}

/// Copies all parts at one instant, and waits until their nodes have reported them. The fork's
/// record must exist. Dropping the future resumes the source's containers.
pub(crate) async fn copy(
    store: &Store,
    hub: &Hub,
    fork: &str,
    parts: &[Part],
) -> Result<(), ControlError> {
    let work = async {
        let state = store.state();
        let requests = requests(&state, fork, parts)?;
        let point = Box::pin(capture::run(hub, &state, requests, Point::default())).await;
        if let Some((source, reason)) = point.missing.first_key_value() {
            return Err(uncopied(source, reason));
        }

        let mut states = store.watch();
        let reported = states.wait_for(|state| unreported(state, parts).is_none());
        drop(timeout(REPORT_TIMEOUT, reported).await);
        unreported(&store.state(), parts).map_or(Ok(()), |part| {
            Err(uncopied(
                &part.origin.key(),
                "its node has not reported the copy; try again",
            ))
        })
    };

    let mut states = store.watch();
    let is_removed = |state: &Arc<State>| {
        state
            .project(fork)
            .is_none_or(|own| own.body.origin.is_none() || own.body.removal.is_some())
    };
    tokio::select! {
        biased;
        () = async { drop(states.wait_for(is_removed).await); } => {
            Err(ControlError::precondition(format!("fork {fork} was removed during the copy")))
        }
        result = work => result,
    }
}

fn requests(
    state: &State,
    fork: &str,
    parts: &[Part],
) -> Result<BTreeMap<NodeId, Request>, ControlError> {
    let (homes, mut requests) = (by_node(parts), BTreeMap::new());
    for (node, parts) in &homes {
        let (mut epochs, mut targets) = (BTreeMap::new(), BTreeMap::new());
        for part in parts {
            let (source, name, mut labels) =
                (part.origin.key(), part.name.clone(), part.labels.clone());
            let epoch =
                epoch_on(state, &source, *node).map_err(|reason| uncopied(&source, &reason))?;
            labels.insert(STACK_LABEL.to_owned(), fork.to_owned());
            epochs.insert(source.clone(), epoch);
            targets.insert(source, Target { name, labels });
        }

        let request = Request {
            snapshot: fork.to_owned(),
            volumes: epochs,
            is_alone: homes.len() == 1,
            fork: Some(ForkTargets {
                stack: fork.to_owned(),
                volumes: targets,
            }),
        };
        requests.insert(*node, request);
    }
    Ok(requests)
}

/// Returns the epoch that the data on `node` must have.
pub(super) fn epoch_on(state: &State, source: &str, node: NodeId) -> Result<Option<u64>, String> {
    if state.volume(source).is_none() {
        return Ok(None);
    }
    match capture::locate(state, source)? {
        (home, epoch) if home == node => Ok(epoch),
        _ => Err("the volume has moved; try again".to_owned()),
    }
}

fn unreported<'a>(state: &State, parts: &'a [Part]) -> Option<&'a Part> {
    parts.iter().find(|part| {
        state
            .volume_copies(&part.name)
            .all(|(node, _)| node.id != part.node)
    })
}

/// Returns the records that lead the fork's tasks to the copies, and keep them from starting empty.
/// An anonymous volume gets its record from the first task of its slot.
pub(crate) fn claims(
    state: &State,
    parts: &[Part],
    now: Timestamp,
    rng: &mut impl Rng,
) -> Vec<Change> {
    parts
        .iter()
        .filter(|part| {
            anonymous::generation(&part.name).is_none() && state.volume(&part.name).is_none()
        })
        .map(|part| volumes::found_volume(state, &part.name, part.node, BTreeMap::new(), now, rng))
        .collect()
}

fn by_node(parts: &[Part]) -> BTreeMap<NodeId, Vec<&Part>> {
    let mut homes = BTreeMap::<_, Vec<_>>::new();
    for part in parts {
        homes.entry(part.node).or_default().push(part);
    }
    homes
}

fn uncopied(source: &str, reason: &str) -> ControlError {
    ControlError::precondition(format!("cannot copy {source}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::node_id;

    #[test]
    fn the_copies_of_one_node_must_fit_together() {
        let part = Part {
            name: "copy_data".to_owned(),
            node: node_id(1),
            origin: Origin::Volume("shop_data".to_owned()),
            labels: BTreeMap::new(),
        };
        let space = |mib: u64, inodes| Space {
            bytes: mib << 20,
            inodes,
        };
        let error = |spare| {
            let needed = vec![Ok(space(2, 10)); 2];
            fit(
                "one",
                &[&part, &part],
                CopySizes {
                    needed,
                    stacks: BTreeMap::new(),
                    spare,
                },
            )
            .err()
            .map(|error| error.to_string())
        };

        assert_eq!(error(space(5, 21)), None);
        assert!(error(space(3, 21)).unwrap().contains("4 MiB on node one"));
        assert!(error(space(5, 19)).unwrap().contains("20 inodes"));
    }
}
