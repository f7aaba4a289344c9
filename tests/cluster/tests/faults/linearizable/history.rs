//! What the clients have seen, and the rules that it must follow.

use std::{collections::BTreeMap, fmt, time::Duration};

use todc_utils::{Action, Specification, WGLChecker};

/// The value of an object, or `None` before it is created. No value is written twice, so a value
/// also stands for the version that a write names.
pub(super) type Content = Option<u64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// The store says that the object no longer has the expected content.
    Conflict,
    /// The write may take effect at any later time, or never.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Read(Content),
    Write {
        from: Content,
        to: u64,
        outcome: Outcome,
    },
}

impl Operation {
    fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Read(_) => None,
            Self::Write { outcome, .. } => Some(outcome),
        }
    }
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) object: usize,
    pub(super) host: usize,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) operation: Operation,
}

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) records: Vec<Record>,
    /// These reads promise nothing, so they have no records.
    pub(super) stale_reads: usize,
    pub(super) failed_reads: usize,
}

impl History {
    pub(super) fn writes(&self, outcome: Outcome) -> usize {
        self.count(Some(outcome))
    }

    fn count(&self, outcome: Option<Outcome>) -> usize {
        let records = self.records.iter();
        records
            .filter(|own| own.operation.outcome() == outcome)
            .count()
    }

    /// Lists the operations of each object for which no order explains all answers. A history is
    /// linearizable if that of each object is.
    pub(super) fn violations(&self) -> Vec<String> {
        let mut objects: BTreeMap<usize, Vec<&Record>> = BTreeMap::new();
        for record in &self.records {
            objects.entry(record.object).or_default().push(record);
        }

        objects.retain(|_, records| !is_linearizable(records));
        let describe = |(object, mut records): (usize, Vec<&Record>)| {
            records.sort_by_key(|own| own.began);
            let lines = records.iter().map(|own| {
                let (node, operation) = (own.host + 1, own.operation);
                format!(
                    "{:.3?} to {:.3?} node{node} {operation:?}",
                    own.began, own.ended
                )
            });
            let lines = lines.collect::<Vec<_>>().join("\n");
            format!("object {object} is not linearizable:\n{lines}")
        };
        objects.into_iter().map(describe).collect()
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "reads: {} confirmed, {} marked as stale, {} failed; \
             writes: {} done, {} conflicts, {} unknown",
            self.count(None),
            self.stale_reads,
            self.failed_reads,
            self.writes(Outcome::Done),
            self.writes(Outcome::Conflict),
            self.writes(Outcome::Unknown),
        )
    }
}

/// One object. The operation `None` closes it after the last answer, and the state is then `None`.
///
/// An unknown write that never takes effect is ordered after that. If it could be ordered anywhere,
/// the checker would try every subset of such writes.
struct Register;

impl Specification for Register {
    type State = Option<Content>;
    type Operation = Option<Operation>;

    fn init() -> Self::State {
        Some(None)
    }

    fn apply(operation: &Self::Operation, state: &Self::State) -> (bool, Self::State) {
        let Some(operation) = *operation else {
            return (true, None);
        };
        let Some(content) = *state else {
            return (operation.outcome() == Some(Outcome::Unknown), None);
        };

        match operation {
            Operation::Read(seen) => (seen == content, *state),
            Operation::Write { from, to, outcome } => match outcome {
                Outcome::Done | Outcome::Unknown => (from == content, Some(Some(to))),
                Outcome::Conflict => (from != content, *state),
            },
        }
    }
}

fn is_linearizable(records: &[&Record]) -> bool {
    // Each operation counts as a process of its own, because an unknown one outlasts its client.
    let mut events = Vec::new();
    for (process, record) in records.iter().enumerate() {
        let operation = Some(record.operation);
        let is_unknown = record.operation.outcome() == Some(Outcome::Unknown);
        let ended = if is_unknown {
            Duration::MAX
        } else {
            record.ended
        };
        events.push(((record.began, 0), process, Action::Call(operation)));
        events.push(((ended, 1), process, Action::Response(operation)));
    }

    let closing = records.len();
    events.push(((Duration::MAX, 0), closing, Action::Call(None)));
    events.push(((Duration::MAX, 1), closing, Action::Response(None)));

    // At equal times, calls come first, so that the operations overlap.
    events.sort_by_key(|(order, ..)| *order);
    let actions = events
        .into_iter()
        .map(|(_, process, action)| (process, action));
    WGLChecker::<Register>::is_linearizable(todc_utils::History::from_actions(actions.collect()))
}

#[test]
fn only_an_unknown_write_may_take_effect_late_or_never() {
    use Outcome::{Conflict, Done, Unknown};

    let create = |to, outcome| Operation::Write {
        from: None,
        to,
        outcome,
    };
    let (absent, present) = (Operation::Read(None), Operation::Read(Some(1)));
    for (operations, is_allowed) in [
        (vec![create(1, Done), present, create(2, Conflict)], true),
        (vec![create(1, Unknown), absent], true),
        (vec![create(1, Unknown), absent, present], true),
        (vec![create(1, Unknown), create(2, Conflict)], true),
        (vec![create(1, Unknown), present, absent], false),
        (vec![present, create(1, Unknown)], false),
        (vec![create(1, Done), absent], false),
        (vec![create(1, Done), create(2, Done)], false),
        (vec![create(1, Conflict)], false),
    ] {
        let records = operations.iter().zip(0..).map(|(operation, turn)| Record {
            object: 0,
            host: 0,
            began: Duration::from_secs(2 * turn),
            ended: Duration::from_secs(2 * turn + 1),
            operation: *operation,
        });
        let history = History {
            records: records.collect(),
            ..History::default()
        };
        assert_eq!(
            history.violations().is_empty(),
            is_allowed,
            "{operations:?}"
        );
    }
}
