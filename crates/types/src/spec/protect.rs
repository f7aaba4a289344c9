//! The protection of a volume: its snapshots, replicas and backups, and their form as labels.

use std::{collections::BTreeMap, fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use super::{MountKind, ScheduleError, Times};
use crate::units;

/// How a volume is protected. The default is what `x-protect: true` selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Protect {
    /// The number of nodes that hold the data, including the home.
    pub copies: u8,
    /// The replication interval.
    pub every: Duration,
    pub failover: Failover,
    /// A replica that lags more is never promoted automatically.
    pub max_loss: Duration,
    pub backup: BackupTimes,
    pub keep: Retention,
    pub engine: VolumeEngine,
}

/// Who promotes a replica when the home is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failover {
    Manual,
    Auto,
}

/// How a node stores a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeEngine {
    /// An image file, which has snapshots and replicas.
    Btrfs,
    Directory,
}

/// When a volume is backed up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupTimes {
    Off,
    /// Once an hour, at a time that the leader chooses.
    Hourly,
    /// Once a day, at a time that the leader chooses.
    Daily,
    /// At these times, in UTC.
    At(Times),
}

/// The backups to keep: the newest one of each of the last periods that have any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// No backup is removed, and the counts have no effect.
    pub all: bool,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtectError {
    #[error(
        "unknown option {0:?}: expected copies, every, failover, max-loss, backup, keep or engine"
    )]
    UnknownOption(String),
    #[error("{0} must be {1}")]
    Value(&'static str, &'static str),
    #[error("backup must be hourly, daily, weekly, monthly, off or a schedule: {0}")]
    Backup(ScheduleError),
    #[error("{option} has no effect with {setting}: remove one of them")]
    NoEffect {
        option: &'static str,
        setting: &'static str,
    },
}

impl Default for Protect {
    fn default() -> Self {
        Self {
            copies: 2,
            every: Duration::from_secs(10),
            failover: Failover::Manual,
            max_loss: Duration::from_mins(1),
            backup: BackupTimes::Hourly,
            keep: Retention::default(),
            engine: VolumeEngine::Btrfs,
        }
    }
}

impl Protect {
    /// The volume label that selects the defaults. Each option has the label `shoal.protect.NAME`.
    pub const LABEL: &str = "shoal.protect";

    /// Returns the defaults of `engine: directory`. They also apply to the backups of a volume
    /// that sets no protection.
    pub fn directory() -> Self {
        Self {
            copies: 1,
            backup: BackupTimes::Daily,
            engine: VolumeEngine::Directory,
            ..Self::default()
        }
    }

    /// Returns whether the volume is stored in an image file.
    pub fn is_image(&self) -> bool {
        self.engine == VolumeEngine::Btrfs
    }

    /// Returns whether a volume label belongs to the protection.
    pub fn is_label(key: &str) -> bool {
        key == Self::LABEL || option_of(key).is_some()
    }

    /// Returns the protection that a mount of a stored spec requests. Older releases stored labels
    /// without validation, so invalid ones select none.
    pub fn of_mount(kind: &MountKind) -> Option<Self> {
        match kind {
            MountKind::Volume { labels, .. } => Self::from_labels(labels).ok().flatten(),
            _ => None,
        }
    }

    /// Parses a volume's labels. Returns `None` if they request no protection.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Result<Option<Self>, ProtectError> {
        let options: BTreeMap<&str, &str> = labels
            .iter()
            .filter_map(|(key, value)| Some((option_of(key)?, value.trim())))
            .collect();
        match labels.get(Self::LABEL).map(String::as_str) {
            None | Some("false") if options.is_empty() => return Ok(None),
            None | Some("true") => {}
            Some(_) => {
                let expected = "true, or false without options";
                return Err(ProtectError::Value(Self::LABEL, expected));
            }
        }

        let mut protect = match options.get("engine").copied() {
            None | Some("btrfs") => Self::default(),
            Some("directory") => Self::directory(),
            Some(_) => return Err(ProtectError::Value("engine", "btrfs or directory")),
        };
        for (option, value) in &options {
            protect.set(option, value)?;
        }

        // With a long interval, the default would report every replica as lagging.
        if !options.contains_key("max-loss") {
            protect.max_loss = protect.max_loss.max(protect.every * 2);
        }
        protect.check(|option| options.contains_key(option))?;
        Ok(Some(protect))
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), ProtectError> {
        let duration = |max_hours: u64| {
            let range = Duration::from_secs(1)..=Duration::from_hours(max_hours);
            units::label_duration(value).filter(|duration| range.contains(duration))
        };

        match (option, value) {
            ("engine", _) => {}
            ("copies", _) => {
                let copies = value.parse::<u8>().ok().filter(|n| (1..=3).contains(n));
                self.copies = copies.ok_or(ProtectError::Value("copies", "1, 2 or 3"))?;
            }
            ("every", _) => {
                let expected = "a duration from 1s to 1h, such as 10s";
                self.every = duration(1).ok_or(ProtectError::Value("every", expected))?;
            }
            ("max-loss", _) => {
                let expected = "a duration from 2s to 24h, such as 1m";
                self.max_loss = duration(24).ok_or(ProtectError::Value("max-loss", expected))?;
            }
            ("failover", "manual") => self.failover = Failover::Manual,
            ("failover", "auto") => self.failover = Failover::Auto,
            ("failover", _) => return Err(ProtectError::Value("failover", "manual or auto")),
            // YAML 1.1 tools rewrite an unquoted `off` as `false`.
            ("backup", "off" | "false") => self.backup = BackupTimes::Off,
            ("backup", "hourly") => self.backup = BackupTimes::Hourly,
            ("backup", "daily") => self.backup = BackupTimes::Daily,
            ("backup", "weekly" | "monthly") => self.set(option, &format!("@{value}"))?,
            ("backup", _) => {
                self.backup = BackupTimes::At(value.parse().map_err(ProtectError::Backup)?);
            }
            ("keep", _) => self.keep = value.parse()?,
            _ => {
                let start = option.chars().take(40).collect();
                return Err(ProtectError::UnknownOption(start));
            }
        }
        Ok(())
    }

    /// Rejects options that promise something that the other options rule out.
    fn check(&self, is_set: impl Fn(&str) -> bool) -> Result<(), ProtectError> {
        let without_replicas = match (self.engine, self.copies) {
            (VolumeEngine::Directory, _) => Some("engine: directory"),
            (VolumeEngine::Btrfs, 1) => Some("copies: 1"),
            (VolumeEngine::Btrfs, _) => None,
        };
        let for_replicas = [
            ("copies", self.copies > 1),
            ("failover", self.failover == Failover::Auto),
            ("every", is_set("every")),
            ("max-loss", is_set("max-loss")),
        ];
        let used = for_replicas.into_iter().find(|(_, is_used)| *is_used);
        if let (Some(setting), Some((option, _))) = (without_replicas, used) {
            return Err(ProtectError::NoEffect { option, setting });
        }

        if self.max_loss < self.every * 2 {
            let expected = "at least twice the option every, whose default is 10s";
            return Err(ProtectError::Value("max-loss", expected));
        }
        Ok(())
    }
}

fn option_of(label: &str) -> Option<&str> {
    label.strip_prefix(Protect::LABEL)?.strip_prefix('.')
}

impl Default for Retention {
    fn default() -> Self {
        Self::from_counts([24, 7, 4, 6])
    }
}

impl Retention {
    const PERIODS: [&str; 4] = ["hourly", "daily", "weekly", "monthly"];

    /// Returns whether this keeps every backup that `other` keeps.
    pub fn covers(&self, other: &Self) -> bool {
        let mut pairs = self.counts().into_iter().zip(other.counts());
        self.all || (!other.all && pairs.all(|(own, other)| own >= other))
    }

    fn counts(&self) -> [u32; 4] {
        [self.hourly, self.daily, self.weekly, self.monthly]
    }

    fn from_counts([hourly, daily, weekly, monthly]: [u32; 4]) -> Self {
        Self {
            all: false,
            hourly,
            daily,
            weekly,
            monthly,
        }
    }
}

impl FromStr for Retention {
    type Err = ProtectError;

    /// Parses `all`, or counts such as `24 hourly, 7 daily`. The commas are optional.
    fn from_str(text: &str) -> Result<Self, ProtectError> {
        const INVALID: ProtectError = ProtectError::Value(
            "keep",
            "all, or counts from 1 to 1000 such as \"24 hourly, 7 daily, 4 weekly, 6 monthly\"",
        );
        if text == "all" {
            return Ok(Self {
                all: true,
                ..Self::default()
            });
        }

        let mut counts = [0_u32; 5];
        let mut words = text.split([' ', ',']).filter(|word| !word.is_empty());
        while let Some(count) = words.next() {
            let count = count.parse::<u32>().ok().filter(|n| (1..=1000).contains(n));
            let period = words.next().ok_or(INVALID)?;
            let index = Self::PERIODS
                .iter()
                .chain(&["yearly"])
                .position(|name| *name == period);
            let index = index.filter(|index| counts[*index] == 0).ok_or(INVALID)?;
            counts[index] = count.ok_or(INVALID)?;
        }

        // The stored format has no years. Their backups are among those of their months.
        let [hourly, daily, weekly, monthly, yearly] = counts;
        let counts = [hourly, daily, weekly, monthly.max(12 * yearly)];
        if counts == [0; 4] || counts[3] > 1000 {
            return Err(INVALID);
        }
        Ok(Self::from_counts(counts))
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.all {
            return f.pad("all");
        }

        let periods = self.counts().into_iter().zip(Self::PERIODS);
        let parts: Vec<String> = periods
            .filter(|(count, _)| *count > 0)
            .map(|(count, period)| format!("{count} {period}"))
            .collect();
        f.pad(&parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses options that semicolons separate.
    fn parse(options: &str) -> Result<Option<Protect>, ProtectError> {
        let pairs = options.split(';').filter_map(|pair| pair.split_once('='));
        let labels = pairs.map(|(key, value)| (format!("shoal.protect{key}"), value.to_owned()));
        Protect::from_labels(&labels.collect())
    }

    #[test]
    fn the_engine_selects_the_defaults() {
        assert_eq!(parse("=true"), Ok(Some(Protect::default())));
        assert_eq!(parse(".engine=directory"), Ok(Some(Protect::directory())));
        for unprotected in ["", "=false", "ed=true"] {
            assert_eq!(parse(unprotected), Ok(None), "{unprotected}");
        }
    }

    #[test]
    fn each_option_replaces_its_default() {
        let expected = Protect {
            copies: 3,
            every: Duration::from_mins(5),
            failover: Failover::Auto,
            max_loss: Duration::from_mins(10),
            backup: BackupTimes::At(Times::Every(600)),
            keep: Retention::from_counts([0, 30, 0, 12]),
            engine: VolumeEngine::Btrfs,
        };
        let text =
            ".copies=3;.every=5m;.failover=auto;.backup=@every 10m;.keep=12 monthly 30 daily";
        assert_eq!(parse(text), Ok(Some(expected)));
        assert_eq!(expected.keep.to_string(), "30 daily, 12 monthly");
    }

    #[test]
    fn errors_name_the_invalid_option() {
        for (text, message) in [
            ("=yes", "shoal.protect must be true"),
            ("=false;.copies=2", "shoal.protect must be true"),
            (".replicas=2", "unknown option \"replicas\""),
            (".copies=0", "copies must be"),
            (".copies=4", "copies must be"),
            (".every=10", "every must be"),
            (".every=2h", "every must be"),
            (".max-loss=15s", "max-loss must be at least twice"),
            (".failover=true", "failover must be"),
            (".backup=often", "backup must be"),
            (".keep=", "keep must be"),
            (".keep=7", "keep must be"),
            (".keep=0 daily", "keep must be"),
            (".keep=1 daily, 2 daily", "keep must be"),
            (".engine=zfs", "engine must be"),
            (".engine=directory;.copies=2", "copies has no effect"),
            (".copies=1;.failover=auto", "failover has no effect"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with(message), "{text}: {error}");
        }
    }

    #[test]
    fn a_retention_covers_only_shorter_ones() {
        let keep = |text: &str| text.parse::<Retention>().unwrap();
        assert!(keep("all").covers(&keep("1000 monthly")));
        assert!(keep("7 daily, 1 weekly").covers(&keep("7 daily")));
        assert!(!keep("1000 daily").covers(&keep("1 hourly")));
        assert!(!Retention::default().covers(&keep("all")));
    }

    #[test]
    fn longer_periods_are_abbreviations() {
        for (short, long) in [
            (".backup=weekly", ".backup=@weekly"),
            (".keep=6 monthly, 2 yearly", ".keep=24 monthly"),
        ] {
            assert_eq!(parse(short).unwrap(), parse(long).unwrap());
        }
    }
}
