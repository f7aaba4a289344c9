//! Changes of volumes, and the effects of tasks on them.

use std::{collections::BTreeMap, sync::Arc};

use shoal_types::{
    NodeId, Slot,
    object::{
        Activity, AnyNamed, Move, MovePhase, Task, TaskSlot, Volume, VolumeClaim, VolumeId,
        VolumeState,
    },
};

use super::{named, transaction::Transaction};
use crate::{ObjectChange, Rejection, VolumeChange};

pub(super) fn change(tx: &mut Transaction<'_>, change: &VolumeChange) -> Result<(), Rejection> {
    let now = tx.now();
    match change {
        VolumeChange::Claim {
            id,
            name,
            previous,
            epoch,
            home,
            user,
        } => claim(tx, *id, name, *previous, (*home, *epoch), user.as_ref()),
        VolumeChange::Release { name, epoch } => {
            let volume = existing(tx, name, |volume| volume.epoch == *epoch)?;
            update(tx, volume, |volume| volume.release(now));
            Ok(())
        }
        VolumeChange::Forget { name, epoch } => {
            let volume = existing(tx, name, |volume| volume.epoch == *epoch)?;
            tx.set(ObjectChange::named(Some(AnyNamed::Volume(volume)), None));
            Ok(())
        }
        VolumeChange::Select { name, epoch, users } => {
            let before = existing(tx, name, |v| v.epoch == *epoch && v.moving.is_none())?;
            let mut after = (*before).clone();
            after.body.users.extend(users.iter().cloned());
            after.extensions.selected_at = Some(now);
            after.meta = tx.updated(&before.meta);
            tx.set(ObjectChange::named(
                Some(AnyNamed::Volume(before)),
                Some(after.into()),
            ));
            Ok(())
        }
        VolumeChange::StartMove { names, moving } => start_move(tx, names, *moving),
        VolumeChange::AdvanceMove {
            names,
            moving,
            phase,
        } => update_moving(tx, names, *moving, moving.phase < *phase, |volume| {
            volume.body.moving = Some(Move {
                phase: *phase,
                ..*moving
            });
        }),
        VolumeChange::FinishMove { names, moving } => {
            tx.existing_node(moving.to)?;
            let is_synced = moving.phase == MovePhase::Syncing;
            update_moving(tx, names, *moving, is_synced, |volume| {
                volume.finish_move(now);
            })
        }
        VolumeChange::AbortMove {
            names,
            moving,
            error,
        } => update_moving(tx, names, *moving, true, |volume| {
            volume.abort_move(error.clone(), now);
        }),
    }
}

fn claim(
    tx: &mut Transaction<'_>,
    id: VolumeId,
    name: &str,
    previous: Option<u64>,
    (home, epoch): (NodeId, u64),
    user: Option<&(String, Slot)>,
) -> Result<(), Rejection> {
    let copies = &tx.existing_node(home)?.description.extensions.volumes;
    let was_found = copies.get(name).is_some_and(|copy| !copy.has_options);
    let users = user.cloned().map(|user| BTreeMap::from([user]));
    let now = tx.now();

    if previous.is_none() && tx.volume(name).is_none() {
        let body = VolumeState {
            was_found,
            ..VolumeState::new(Some(home), epoch, users.unwrap_or_default(), now)
        };
        return named::create(tx, Volume::new(id, name, body).into());
    }
    let volume = existing(tx, name, |volume| {
        Some(volume.epoch) == previous && volume.last_epoch < epoch
    })?;
    update(tx, volume, |volume| {
        volume.claim(home, epoch, was_found, now);
        if let Some(users) = users {
            volume.body.users = users;
        }
    });
    Ok(())
}

fn start_move(tx: &mut Transaction<'_>, names: &[String], moving: Move) -> Result<(), Rejection> {
    tx.existing_node(moving.to)?;
    for name in names {
        let volume = existing(tx, name, |volume| {
            volume.home == Some(moving.from)
                && moving.from != moving.to
                && volume.last_epoch < moving.epoch
        })?;
        // Managers of all releases must apply a command alike, so this condition cannot change.
        if !matches!(volume.activity(), Activity::Idle | Activity::Promoting) {
            return Err(Rejection::volume_changed(name));
        }

        update(tx, volume, |volume| volume.begin_move(moving));
    }
    Ok(())
}

/// Edits volumes that are all in the move `moving`.
fn update_moving(
    tx: &mut Transaction<'_>,
    names: &[String],
    moving: Move,
    is_allowed: bool,
    edit: impl Fn(&mut Volume),
) -> Result<(), Rejection> {
    for name in names {
        let volume = existing(tx, name, |v| is_allowed && v.moving == Some(moving))?;
        update(tx, volume, &edit);
    }
    Ok(())
}

/// Records that the service of a newly assigned task uses the task's volumes, and drops users that were removed.
pub(super) fn add_user(tx: &mut Transaction<'_>, task: &Task, claims: &[VolumeClaim]) {
    let TaskSlot::Slot(slot) = task.slot else {
        return;
    };
    for claim in claims {
        if let Some(volume) = tx.volume(&claim.name).cloned() {
            let mut users = volume.body.users.clone();
            users.retain(|service, _| tx.service_named(service).is_some());
            users.insert(task.service_name.clone(), slot);
            update(tx, volume, |volume| volume.body.users = users);
        }
    }
}

/// Records that `task` has run on its volumes.
pub(super) fn mark_used(tx: &mut Transaction<'_>, task: &Task) {
    for claim in &task.extensions.volumes {
        if let Ok(volume) = existing(tx, &claim.name, |volume| volume.epoch == claim.epoch) {
            update(tx, volume, |volume| volume.body.has_data = true);
        }
    }
}

fn existing(
    tx: &Transaction<'_>,
    name: &str,
    is_expected: impl FnOnce(&VolumeState) -> bool,
) -> Result<Arc<Volume>, Rejection> {
    let volume = tx.volume(name).filter(|volume| is_expected(&volume.body));
    volume
        .cloned()
        .ok_or_else(|| Rejection::volume_changed(name))
}

fn update(tx: &mut Transaction<'_>, before: Arc<Volume>, edit: impl FnOnce(&mut Volume)) {
    let mut after = (*before).clone();
    edit(&mut after);

    if after.body != before.body {
        after.meta = tx.updated(&before.meta);
        let before = AnyNamed::Volume(before);
        tx.set(ObjectChange::named(Some(before), Some(after.into())));
    }
}
