//! Decides which tasks need a lease, and until when each may use the network. Performs no IO.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use shoal_types::{
    Generation, TaskId,
    object::Task,
    spec::Protect,
    wire::{Assignments, LEASE_DURATION, LeaseAction, LeaseRequest, LeasedVolume},
};

use crate::volumes::mounted_by_task;

/// The number of requests whose answers are still accepted.
const PENDING_LIMIT: usize = 32;

/// The volumes whose leases a task needs. Each has its epoch, and the generation of the set that
/// introduced the need. If there are none, the task's fence must still be removed.
pub(super) type Needs = BTreeMap<String, (u64, Generation)>;

/// Returns the leases that `task` needs under `set`, if it needed `known` before.
///
/// A need ends only when a set confirms that the node is still the home, and has no lease. A volume
/// that is absent from the set may have failed over, even if the set still wants the task to run.
pub(super) fn needs(task: &Task, set: &Assignments, mut known: Needs) -> Needs {
    let replicated = &set.extensions.replicated;
    known.retain(|name, (epoch, since)| {
        let volume = replicated.get(name).filter(|_| set.generation >= *since);
        !volume.is_some_and(|volume| {
            volume.epoch == *epoch && volume.lease.is_none() && !volume.is_held
        })
    });

    for name in mounted_by_task(task) {
        if let Some(volume) = replicated
            .get(&name)
            .filter(|volume| volume.lease.is_some())
        {
            let claim = task
                .extensions
                .volumes
                .iter()
                .find(|claim| claim.name == name);
            let epoch = claim.map_or(volume.epoch, |claim| claim.epoch);
            known.entry(name).or_insert((epoch, set.generation));
        }
    }
    known
}

/// Returns the needs of all tasks of `set` that need a fence or still have one.
pub(super) fn holders(
    set: &Assignments,
    known: &BTreeMap<TaskId, Needs>,
) -> BTreeMap<TaskId, Needs> {
    let holders = set.tasks.iter().filter_map(|task| {
        let before = known.get(&task.id);
        let needs = needs(task, set, before.cloned().unwrap_or_default());
        (before.is_some() || !needs.is_empty()).then_some((task.id, needs))
    });
    holders.collect()
}

/// Returns when a fence must close: zero for at once, or `None` to leave it as it is.
///
/// The kernel's timeouts stand still while the machine is suspended, so they alone are too late.
pub(super) fn closing_time(
    needs: &Needs,
    set: &Assignments,
    granted: Option<Duration>,
    now: Duration,
) -> Option<Duration> {
    let is_home = needs.iter().all(|(name, (epoch, _))| {
        let volume = set.extensions.replicated.get(name);
        volume.is_some_and(|volume| volume.epoch == *epoch)
    });

    if is_home && granted.is_none_or(|deadline| now < deadline) {
        granted
    } else {
        Some(Duration::ZERO)
    }
}

/// Returns whether a volume of `task` may have failed over since `set` was saved.
pub(super) fn may_have_replicas(task: &Task, set: &Assignments) -> bool {
    let mounts = task.spec.container.mounts.iter();
    let policies = mounts.filter_map(|mount| Protect::of_mount(&mount.kind));
    let copies: Vec<u8> = policies
        .filter_map(|policy| policy.is_image().then_some(policy.copies))
        .collect();

    // A volume keeps its protection even if the task's mount has no labels.
    let mut images = mounted_by_task(task);
    images.retain(|name| set.extensions.replicated.contains_key(name));
    // The mount's labels may be older than the volume's settings.
    let has_lease = leased(set)
        .iter()
        .any(|volume| images.contains(&volume.name));
    has_lease || images.len() > copies.len() || copies.iter().any(|copies| *copies > 1)
}

/// Returns the leases that `set` asks the node to hold.
pub(super) fn leased(set: &Assignments) -> Vec<LeasedVolume> {
    let leased = set
        .extensions
        .replicated
        .iter()
        .filter_map(|(name, volume)| {
            Some(LeasedVolume {
                name: name.clone(),
                epoch: volume.epoch,
                lease: volume.lease?,
            })
        });
    leased.collect()
}

/// Returns the volumes that have replicas but no lease, in the form of a request for a last round.
pub(super) fn unleased(set: &Assignments) -> Vec<LeasedVolume> {
    let volumes = set.extensions.replicated.iter();
    volumes
        .filter(|(_, volume)| volume.has_replicas && volume.lease.is_none() && !volume.is_held)
        .map(|(name, volume)| LeasedVolume {
            name: name.clone(),
            epoch: volume.epoch,
            lease: set.generation.0,
        })
        .collect()
}

/// The node's requests and the leader's grants. Times count from the boot.
#[derive(Debug, Default)]
pub(super) struct Grants {
    serial: u64,
    pending: VecDeque<(Duration, LeaseRequest)>,
    /// For each volume, the action, epoch and sending time of the last granted request.
    granted: BTreeMap<String, (LeaseAction, u64, Duration)>,
}

impl Grants {
    pub(super) fn request(
        &mut self,
        action: LeaseAction,
        volumes: Vec<LeasedVolume>,
        now: Duration,
    ) -> LeaseRequest {
        self.serial += 1;
        let request = LeaseRequest {
            serial: self.serial,
            action,
            volumes,
        };

        // A late renewal must not open a fence that the node has closed for its shutdown.
        self.pending.retain(|(_, other)| other.action == action);
        self.granted
            .retain(|_, (_, _, sent)| now < *sent + LEASE_DURATION * 2);
        self.pending.push_front((now, request.clone()));
        self.pending.truncate(PENDING_LIMIT);
        request
    }

    pub(super) fn answer(&mut self, serial: u64, names: &[String]) {
        let mut pending = self.pending.iter();
        let Some((sent, request)) = pending.find(|(_, request)| request.serial == serial) else {
            return;
        };

        for volume in &request.volumes {
            let last = self.granted.get(&volume.name);
            if names.contains(&volume.name) && last.is_none_or(|(_, _, last)| last <= sent) {
                let grant = (request.action, volume.epoch, *sent);
                self.granted.insert(volume.name.clone(), grant);
            }
        }
    }

    /// Returns when the request was sent by which the leader granted `action` for the volume.
    pub(super) fn granted(&self, action: LeaseAction, name: &str, epoch: u64) -> Option<Duration> {
        let (granted, of_epoch, sent) = self.granted.get(name)?;
        (*granted == action && *of_epoch == epoch).then_some(*sent)
    }

    /// Returns when the first of the needed leases ends, or `None` if one was not granted.
    pub(super) fn deadline(&self, needs: &Needs) -> Option<Duration> {
        let sent = needs
            .iter()
            .map(|(name, (epoch, _))| self.granted(LeaseAction::Renew, name, *epoch));
        Some(sent.min()?? + LEASE_DURATION)
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::{
        object::{FirstUse, ReplicatedVolume, VolumeClaim},
        spec::{ContainerSpec, Mount, MountKind, TaskSpec},
    };

    use super::*;

    fn set(generation: u64, volumes: &[(&str, u64, Option<u64>)]) -> Assignments {
        let mut set = Assignments {
            generation: Generation(generation),
            ..Assignments::default()
        };
        for &(name, epoch, lease) in volumes {
            let volume = ReplicatedVolume {
                epoch,
                lease,
                is_held: false,
                has_replicas: false,
            };
            set.extensions.replicated.insert(name.to_owned(), volume);
        }
        set
    }

    fn task() -> Task {
        let mut task = crate::task::tests::task();
        task.extensions
            .volumes
            .extend(["data", "log"].map(|name| VolumeClaim {
                name: name.to_owned(),
                epoch: 5,
                first_use: FirstUse::Refuse,
            }));
        task
    }

    #[test]
    fn only_a_confirmed_home_removes_its_fence() {
        let known = needs(&task(), &set(7, &[("data", 5, Some(1))]), Needs::new());

        for (next, is_fenced) in [
            (set(8, &[("data", 5, None)]), false),
            (set(8, &[("data", 5, Some(2))]), true),
            (set(8, &[]), true),
            (set(8, &[("data", 6, None)]), true),
            (set(6, &[("data", 5, None)]), true),
        ] {
            let needs = needs(&task(), &next, known.clone());
            assert_eq!(!needs.is_empty(), is_fenced, "{next:?}");
        }
    }

    #[test]
    fn restored_managers_in_doubt_remove_no_fence() {
        let known = needs(&task(), &set(7, &[("data", 5, Some(1))]), Needs::new());
        let mut next = set(8, &[("data", 5, None)]);
        next.extensions.replicated.get_mut("data").unwrap().is_held = true;

        assert_eq!(needs(&task(), &next, known.clone()), known);
    }

    #[test]
    fn a_task_is_fenced_when_its_oldest_lease_ends() {
        let set = set(7, &[("data", 5, Some(1)), ("log", 5, Some(1))]);
        let needs = needs(&task(), &set, Needs::new());
        let mut grants = Grants::default();
        let [first, second] = [1, 3]
            .map(|at| grants.request(LeaseAction::Renew, leased(&set), Duration::from_secs(at)));

        grants.answer(second.serial, &["data".to_owned()]);
        assert_eq!(grants.deadline(&needs), None);
        grants.answer(first.serial, &["data".to_owned(), "log".to_owned()]);
        assert_eq!(grants.deadline(&needs), Some(Duration::from_secs(21)));
        grants.answer(second.serial, &["log".to_owned()]);
        assert_eq!(grants.deadline(&needs), Some(Duration::from_secs(23)));
    }

    #[test]
    fn a_lost_or_expired_lease_closes_the_fence_at_once() {
        let (home, former) = (set(7, &[("data", 5, Some(1))]), set(8, &[]));
        let needs = needs(&task(), &home, Needs::new());

        for (set, granted, expected) in [
            (&home, None, None),
            (&home, Some(11), Some(11)),
            (&home, Some(10), Some(0)),
            (&former, Some(11), Some(0)),
            (&former, None, Some(0)),
        ] {
            let found = closing_time(
                &needs,
                set,
                granted.map(Duration::from_secs),
                Duration::from_secs(10),
            );
            assert_eq!(found, expected.map(Duration::from_secs));
        }
    }

    #[test]
    fn a_mount_without_labels_may_still_have_replicas() {
        assert!(may_have_replicas(&task(), &set(7, &[("data", 5, None)])));
        assert!(!may_have_replicas(&task(), &set(7, &[("other", 5, None)])));
    }

    #[test]
    fn a_lease_overrides_a_mount_with_one_copy() {
        let mut spec = TaskSpec::new(ContainerSpec::new("busybox"));
        spec.container.mounts.push(Mount {
            kind: MountKind::Volume {
                name: "data".to_owned(),
                no_copy: false,
                labels: [("shoal.protect.copies".to_owned(), "1".to_owned())].into(),
                driver_options: BTreeMap::new(),
                subpath: String::new(),
            },
            target: "/data".into(),
            read_only: false,
        });
        let task = Task::new(task().id, task().service, spec);

        assert!(!may_have_replicas(&task, &set(7, &[("data", 5, None)])));
        assert!(may_have_replicas(&task, &set(7, &[("data", 5, Some(1))])));
    }

    #[test]
    fn a_newer_epoch_does_not_renew_an_old_task() {
        let set = set(7, &[("data", 6, Some(1))]);
        let mut grants = Grants::default();
        let request = grants.request(LeaseAction::Renew, leased(&set), Duration::ZERO);
        grants.answer(request.serial, &["data".to_owned()]);

        let needs = needs(&task(), &set, Needs::new());
        assert_eq!((needs.len(), grants.deadline(&needs)), (1, None));
    }
}
