//! Turns successive measurements into faults. It does no IO.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use shoal_engine::image::DiskSpace;
use shoal_types::object::{FaultKind, NodeFault};

/// A shortage or a stall must last this many rounds, and any fault must be absent for as many.
const ROUNDS: u32 = 3;
/// A resource is used up below a fiftieth of its total, or below these amounts if they are less.
/// The image store refuses to write below the same number of bytes.
const MIN_BYTES: u64 = 128 << 20;
const MIN_INODES: u64 = 1000;
const MIN_MEMORY: u64 = 64 << 20;

const ROUNDS_PER_HOUR: u64 = 3600 / super::INTERVAL.as_secs();
/// A trend is the smallest hourly decrease in this many hours, so a large download is not one.
const TREND_HOURS: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    DataRoot,
    /// A separate file system inside the data root.
    Part,
    ExecRoot,
}

pub(super) struct Disk {
    pub(super) role: Role,
    pub(super) path: PathBuf,
    /// Zero if it is unknown.
    pub(super) space: DiskSpace,
    /// Why a write failed.
    pub(super) error: Option<io::Error>,
}

pub(super) struct Round {
    pub(super) disks: Vec<Disk>,
    pub(super) memory: u64,
    pub(super) free_memory: u64,
}

/// A kind of fault and its directory, which is empty for memory.
type Key = (FaultKind, PathBuf);

#[derive(Default)]
pub(super) struct Judge {
    symptoms: BTreeMap<Key, Symptom>,
    rounds: u64,
    /// The newest hourly measurements of each disk, oldest first.
    history: BTreeMap<PathBuf, Vec<DiskSpace>>,
}

struct Symptom {
    message: String,
    /// The number of rounds in which it must still appear to become a fault.
    unconfirmed: u32,
    last_round: u64,
}

impl Judge {
    pub(super) fn suspects_sickness(&self) -> bool {
        self.symptoms.keys().any(|(kind, _)| kind.is_critical())
    }

    /// Returns the faults after another interval in which the probe of `path` has not returned.
    pub(super) fn timed_out(&mut self, path: &Path) -> Vec<NodeFault> {
        self.note(
            FaultKind::Stalled,
            path,
            ROUNDS,
            "does not respond. Check the disk, or reboot the node",
        );
        self.faults()
    }

    /// Returns the faults after a complete round, the most severe first.
    pub(super) fn measured(&mut self, round: &Round) -> Vec<NodeFault> {
        self.rounds += 1;
        for disk in &round.disks {
            self.check_writes(disk);
            if disk.role != Role::ExecRoot {
                self.check_reserves(disk);
            }
        }

        let (kind, nowhere) = (FaultKind::NoMemory, Path::new(""));
        if round.free_memory < self.minimum(kind, nowhere, round.memory, MIN_MEMORY) {
            self.note(
                kind,
                nowhere,
                ROUNDS,
                "almost no memory is available. Stop or limit a container, or add memory",
            );
        }

        self.symptoms.retain(|_, symptom| {
            let absent = self.rounds - symptom.last_round;
            absent == 0 || (symptom.unconfirmed == 0 && absent < u64::from(ROUNDS))
        });
        self.faults()
    }

    fn check_writes(&mut self, disk: &Disk) {
        let (path, space) = (disk.path.as_path(), disk.space);
        let is_full = disk.error.as_ref().is_some_and(|error| {
            matches!(
                error.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded
            )
        });

        if let Some(error) = disk.error.as_ref().filter(|_| !is_full) {
            // Other errors, such as a lack of descriptors, may pass.
            let rounds = if error.kind() == ErrorKind::ReadOnlyFilesystem {
                1
            } else {
                2
            };
            let advice = if super::is_shortage(error) {
                "The node recovers when that shortage ends"
            } else {
                "Repair the file system, and reboot the node"
            };
            let text = format!("cannot be written to: {error}. {advice}");
            self.note(FaultKind::Unwritable, path, rounds, &text);
        }

        // File systems that allocate inodes on demand also lack them when they are full.
        let lacks_bytes =
            space.free < self.minimum(FaultKind::NoSpace, path, space.total, MIN_BYTES);
        let lacks_inodes =
            space.free_inodes < self.minimum(FaultKind::NoInodes, path, space.inodes, MIN_INODES);
        if lacks_inodes && !lacks_bytes {
            self.note(
                FaultKind::NoInodes,
                path,
                ROUNDS,
                "has run out of inodes. Delete small files, or unused images",
            );
        } else if lacks_bytes || is_full {
            self.note(
                FaultKind::NoSpace,
                path,
                ROUNDS,
                "is full. Free some space, or enlarge the disk",
            );
        }
    }

    fn check_reserves(&mut self, disk: &Disk) {
        let (path, space) = (disk.path.as_path(), disk.space);
        if self.is_low(FaultKind::LowInodes, path, space.free_inodes, space.inodes) {
            self.note(
                FaultKind::LowInodes,
                path,
                1,
                "has few inodes left. Delete small files, or unused images",
            );
        }
        // The leader knows the data root's bytes from the usage reports.
        if disk.role == Role::Part
            && self.is_low(FaultKind::LowSpace, path, space.free, space.total)
        {
            self.note(
                FaultKind::LowSpace,
                path,
                1,
                "is nearly full. Free some space, or enlarge the disk",
            );
        }

        let hours = if self.has(FaultKind::Filling, path) {
            48
        } else {
            24
        };
        let history = self.history.entry(path.to_owned()).or_default();
        if self.rounds % ROUNDS_PER_HOUR == 1 {
            history.drain(..history.len().saturating_sub(TREND_HOURS));
            history.push(space);
        }
        let runs_out = |free: fn(&DiskSpace) -> u64| {
            let decreases = history
                .windows(2)
                .map(|pair| free(&pair[0]).saturating_sub(free(&pair[1])));
            history.len() > TREND_HOURS && Some(free(&space) / hours) < decreases.min()
        };
        let resource = match (
            runs_out(|space| space.free),
            runs_out(|space| space.free_inodes),
        ) {
            (true, _) => "space",
            (_, true) => "inodes",
            _ => return,
        };
        let text = format!(
            "will run out of {resource} in about a day at its current rate. Find what is growing"
        );
        self.note(FaultKind::Filling, path, 1, &text);
    }

    /// Returns the free amount below which a resource is used up. A recovery needs twice as much.
    fn minimum(&self, kind: FaultKind, path: &Path, total: u64, most: u64) -> u64 {
        (total / 50).min(most) * if self.has(kind, path) { 2 } else { 1 }
    }

    fn is_low(&self, kind: FaultKind, path: &Path, free: u64, total: u64) -> bool {
        let (begin, end) = FaultKind::LOW_PERCENT;
        let used = total
            .saturating_sub(free)
            .saturating_mul(100)
            .checked_div(total);
        used >= Some(if self.has(kind, path) { end } else { begin })
    }

    fn has(&self, kind: FaultKind, path: &Path) -> bool {
        self.symptoms
            .get(&(kind, path.to_owned()))
            .is_some_and(|symptom| symptom.unconfirmed == 0)
    }

    /// Records a symptom, which becomes a fault if it appears `rounds` times in a row.
    fn note(&mut self, kind: FaultKind, path: &Path, rounds: u32, text: &str) {
        let symptom = self
            .symptoms
            .entry((kind, path.to_owned()))
            .or_insert_with(|| Symptom {
                message: match kind {
                    FaultKind::NoMemory => text.to_owned(),
                    _ => format!("the disk of {} {text}", path.display()),
                },
                unconfirmed: rounds,
                last_round: 0,
            });
        symptom.unconfirmed = symptom.unconfirmed.saturating_sub(1);
        symptom.last_round = self.rounds;
    }

    fn faults(&self) -> Vec<NodeFault> {
        let confirmed = self
            .symptoms
            .iter()
            .filter(|(_, symptom)| symptom.unconfirmed == 0);
        confirmed
            .map(|((kind, _), symptom)| NodeFault {
                kind: *kind,
                message: symptom.message.clone(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use FaultKind::*;

    use super::*;

    /// Returns the faults after `count` rounds on a node that has a thousand of everything.
    fn after(judge: &mut Judge, count: u64, edit: impl Fn(&mut Round)) -> Vec<FaultKind> {
        let space = DiskSpace {
            total: 1000,
            free: 1000,
            inodes: 1000,
            free_inodes: 1000,
        };
        let disk = Disk {
            role: Role::Part,
            path: "/data".into(),
            space,
            error: None,
        };
        let mut round = Round {
            disks: vec![disk],
            memory: 1000,
            free_memory: 1000,
        };
        edit(&mut round);

        for _ in 0..count {
            judge.measured(&round);
        }
        judge.faults().iter().map(|fault| fault.kind).collect()
    }

    #[test]
    fn each_cause_has_its_own_fault() {
        let found = |edit: fn(&mut Disk)| {
            after(&mut Judge::default(), 3, |round| edit(&mut round.disks[0]))
        };
        assert_eq!(found(|disk| disk.space = DiskSpace::default()), []);
        assert_eq!(found(|disk| disk.space.free = 100), [LowSpace]);
        assert_eq!(found(|disk| disk.space.free = 10), [NoSpace, LowSpace]);
        assert_eq!(found(|disk| disk.space.free_inodes = 100), [LowInodes]);
        assert_eq!(
            found(|disk| disk.space.free_inodes = 0),
            [NoInodes, LowInodes]
        );
        assert_eq!(
            found(|disk| disk.error = Some(ErrorKind::QuotaExceeded.into())),
            [NoSpace]
        );
        assert_eq!(
            found(|disk| disk.error = Some(ErrorKind::ReadOnlyFilesystem.into())),
            [Unwritable]
        );
    }

    #[test]
    fn a_lack_of_descriptors_needs_no_repair() {
        let mut judge = Judge::default();
        after(&mut judge, 3, |round| {
            round.disks[0].error = Some(io::Error::from_raw_os_error(nix::libc::EMFILE));
        });
        assert!(judge.faults()[0].message.contains("recovers"));
        assert_eq!(after(&mut judge, 3, |_| {}), []);
    }

    #[test]
    fn a_shortage_near_the_limit_does_not_flap() {
        let mut judge = Judge::default();
        for (count, free, is_sick) in [
            (2, 19, false),
            (1, 21, false),
            (2, 19, false),
            (1, 19, true),
            (9, 39, true),
            (2, 40, true),
            (1, 40, false),
        ] {
            let found = after(&mut judge, count, |round| round.free_memory = free);
            assert_eq!(found == [NoMemory], is_sick, "{count} rounds with {free}");
        }
    }

    #[test]
    fn a_slow_disk_is_not_stalled_and_a_stalled_one_recovers() {
        let mut judge = Judge::default();
        for (timeouts, is_sick) in [(2, false), (2, false), (3, true), (0, true), (0, false)] {
            for _ in 0..timeouts {
                judge.timed_out(Path::new("/data"));
            }
            assert_eq!(after(&mut judge, 1, |_| {}) == [Stalled], is_sick);
        }
    }

    #[test]
    fn only_steady_growth_is_a_trend() {
        let hourly = |free: [u64; 7]| {
            let mut judge = Judge::default();
            free.map(|free| {
                after(&mut judge, ROUNDS_PER_HOUR, |round| {
                    round.disks[0].space.free = free;
                })
            })
            .concat()
        };
        assert_eq!(hourly([900, 850, 800, 750, 700, 650, 600]), [Filling]);
        assert_eq!(hourly([900, 899, 898, 600, 300, 299, 298]), []);
        assert_eq!(hourly([900, 890, 880, 870, 860, 850, 840]), []);
    }
}
