//! Stores the users of the groups' volumes, and the groups' homes.

use std::collections::BTreeMap;

use rand::{Rng, RngExt};
use shoal_raft_store::{Change, State, VolumeChange};
use shoal_types::{
    Id, Timestamp,
    object::{Homes, HomesState, Kind, Membership, Volume, kind},
};

use super::decide::{Decision, Progress};
use crate::volumes::{
    copies::survey::{locate, only},
    homes::adopt::found_volume,
    lifecycle::claim_epoch,
    nodes::is_usable,
    sets::members::ServiceGroup,
};

/// Returns the changes that claim the group's existing volumes, and list its members as users.
pub(crate) fn volume_records(
    state: &State,
    group: &ServiceGroup<'_>,
    now: Timestamp,
    rng: &mut impl Rng,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for (name, users) in &group.volumes {
        let Some(volume) = state.volume(name) else {
            let home = only(locate(state, name));
            changes
                .extend(home.map(|home| found_volume(state, name, home, users.clone(), now, rng)));
            continue;
        };

        if users
            .keys()
            .any(|user| !volume.body.users.contains_key(user))
        {
            let mut updated = Volume::clone(volume);
            updated.body.users.extend(users.clone());
            changes.push(Change::update_named(volume.meta.version, updated.into()));
        }

        // A machine that left and joined again has a new ID.
        let mut copies = state.volume_copies(name);
        if volume
            .body
            .home
            .is_some_and(|home| state.node(&home).is_none())
            && let Some((node, _)) = copies.find(|(_, copy)| copy.epoch == volume.body.epoch)
        {
            changes.push(Change::Volume(VolumeChange::Claim {
                id: volume.id,
                name: name.clone(),
                previous: Some(volume.body.epoch),
                epoch: claim_epoch(state, name, now),
                home: node.id,
                user: None,
            }));
        }
    }
    changes
}

/// Returns the changes that bring the records of all stacks up to date.
pub(crate) fn home_records(
    state: &State,
    decided: &[(ServiceGroup<'_>, Decision)],
    rng: &mut impl Rng,
) -> Vec<Change> {
    let mut stacks: BTreeMap<&str, HomesState> = BTreeMap::new();
    for homes in state.list::<kind::Homes>() {
        // An unused path is forgotten with its last node. Used paths are added again below.
        let mut paths = homes.body.paths.clone();
        paths.retain(|_, nodes| nodes.iter().any(|node| state.node(node).is_some()));
        stacks.entry(&homes.name).or_default().paths = paths;
    }

    for (group, decision) in decided {
        let home = decision.home().and_then(|home| state.node(&home));
        for member in &group.members {
            // A task is not taken from another node unless its successor can run on the home.
            let home = home.filter(|home| is_usable(home) && member.user.request.suits(home));
            let is_moving = matches!(decision.progress, Progress::Moving(_));
            let membership = Membership {
                home: home.map(|home| home.id).filter(|_| !is_moving),
                is_moving,
            };
            stacks
                .entry(member.stack)
                .or_default()
                .members
                .insert(member.user.service.id, membership);
        }
        for pin in &decision.survey.pins {
            let mut nodes = pin.written.clone();
            if let (true, Progress::Settled(home)) = (nodes.is_empty(), &decision.progress) {
                nodes.insert(*home);
            }
            if !nodes.is_empty() {
                stacks
                    .entry(&pin.stack)
                    .or_default()
                    .paths
                    .insert(pin.path.clone(), nodes);
            }
        }
    }

    let change = |(stack, body): (&str, HomesState)| match state.get_by_name::<kind::Homes>(stack) {
        None => Some(Change::create_named(Homes::new(
            Id::from_random(rng.random()),
            stack,
            body,
        ))),
        Some(old) if old.body == body => None,
        Some(old) if body == HomesState::default() => {
            Some(Change::remove_named(Kind::Homes, old.id.erase()))
        }
        Some(old) => {
            let new = Homes {
                body,
                ..Homes::clone(old)
            };
            Some(Change::update_named(old.meta.version, new.into()))
        }
    };
    stacks.into_iter().filter_map(change).collect()
}
