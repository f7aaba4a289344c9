//! What the site must serve, according to its acknowledgements and to the plans that users saw.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime},
};

use cluster_tests::field;

pub(super) type Numbers = BTreeSet<u32>;

/// A plan rounds the time of a restore point to seconds.
const ROUNDING: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Page {
    pub(super) release: u32,
    pub(super) greeting: String,
    pub(super) rows: Numbers,
    pub(super) files: Numbers,
}

impl Page {
    /// Returns `None` for an error or an incomplete response.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (text, _) = text.split_once("\nend\n")?;
        Some(Self {
            release: field(text, "release")?.parse().ok()?,
            greeting: field(text, "greeting")?.to_owned(),
            rows: numbers(field(text, "rows")?),
            files: numbers(field(text, "files")?),
        })
    }

    #[track_caller]
    pub(super) fn assert_has(&self, writes: &Numbers) {
        let (rows, files) = (writes - &self.rows, writes - &self.files);
        assert!(
            rows.is_empty() && files.is_empty(),
            "LOST: of {} acknowledged writes, rows {rows:?} and files {files:?} are missing",
            writes.len()
        );
    }
}

pub(super) fn numbers(text: &str) -> Numbers {
    text.split_whitespace()
        .filter_map(|word| word.parse().ok())
        .collect()
}

/// An earlier copy of the data. Periods overlap during a restore or a rename.
struct Period {
    start: SystemTime,
    end: SystemTime,
    writes: Numbers,
}

pub(super) struct Oracle {
    pub(super) acknowledged: BTreeMap<u32, SystemTime>,
    /// The acknowledged writes that no restore has discarded.
    pub(super) writes: Numbers,
    /// The site may serve any of these. There are several after a failed or concurrent command.
    pub(super) releases: Numbers,
    start: SystemTime,
    earlier: Vec<Period>,
}

impl Oracle {
    pub(super) fn new() -> Self {
        Self {
            acknowledged: BTreeMap::new(),
            writes: Numbers::new(),
            releases: Numbers::new(),
            start: SystemTime::UNIX_EPOCH,
            earlier: Vec::new(),
        }
    }

    pub(super) fn acknowledge(&mut self, write: u32) {
        self.acknowledged.insert(write, SystemTime::now());
        self.writes.insert(write);
    }

    /// Returns the writes that a restore point with this time must have.
    pub(super) fn writes_at(&self, time: SystemTime) -> Numbers {
        let (first, last) = (time - ROUNDING, time + ROUNDING);
        let earlier = self.earlier.iter().filter(|period| period.end >= first);
        let periods = earlier
            .map(|period| (period.start, &period.writes))
            .chain([(self.start, &self.writes)]);

        let mut writes = periods
            .filter(|(start, _)| *start <= last)
            .map(|(_, writes)| writes.clone())
            .reduce(|a, b| &a & &b)
            .expect("the periods have no gaps");
        writes.retain(|write| self.acknowledged[write] < first);
        writes
    }

    /// Records that a command, which began at `start`, may have discarded all writes except `kept`.
    pub(super) fn discard(&mut self, start: SystemTime, kept: Numbers) {
        let start = std::mem::replace(&mut self.start, start);
        let writes = std::mem::replace(&mut self.writes, kept);
        self.add_period(start, writes);
    }

    /// Records that a copy of the data had only these writes, from `start` until now.
    pub(super) fn add_period(&mut self, start: SystemTime, writes: Numbers) {
        let end = SystemTime::now();
        self.earlier.push(Period { start, end, writes });
    }
}

/// Returns the ID of the last image that a plan names for the web service.
pub(super) fn planned_image(output: &str) -> Option<&str> {
    let lines = output
        .lines()
        .filter(|line| line.starts_with(' ') && !line.contains("--accept"));
    lines
        .filter_map(|line| Some(line.split_once("-web:")?.1))
        .flat_map(|rest| rest.split(|c: char| !c.is_ascii_alphanumeric()))
        .rfind(|word| word.len() >= 12 && word.chars().all(|c| c.is_ascii_hexdigit()))
}

/// Returns the ID and the time of the restore point that a plan names.
pub(super) fn planned_point(output: &str) -> Option<(&str, &str)> {
    let (id, rest) = output
        .split_once("Return to point ")?
        .1
        .split_once(" from ")?;
    Some((id, rest.split_once(" (")?.0))
}
