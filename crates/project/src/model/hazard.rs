//! A change that may damage production, and that needs consent.

use shoal_api_types::wire::{DataEntry, RestoreHazard};

use crate::text::printable;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A service would no longer see its data.
    Detach,
    /// Two servers would open data that had one.
    Writers,
    /// An older image would open the data.
    Downgrade,
    /// Another major version, or another program, would open a database.
    Upgrade,
    /// A secret returns to an earlier value.
    Secret,
    /// The checkout lacks the live commit.
    Behind,
    /// A login or an address restriction disappears.
    Expose,
    /// A migrated service still uses Docker's socket or files.
    Docker,
    /// A service may get another image than the one that the user expects.
    Image,
    /// A migrated or followed service loses a setting or file that it may depend on.
    Setting,
    /// A service no longer does something. Most such losses are found after the change.
    Lost,
    /// A service would have more replicas than the nodes can run.
    Replicas,
}

impl Kind {
    const ALL: [Self; 12] = [
        Self::Detach,
        Self::Writers,
        Self::Downgrade,
        Self::Upgrade,
        Self::Secret,
        Self::Behind,
        Self::Expose,
        Self::Docker,
        Self::Image,
        Self::Setting,
        Self::Lost,
        Self::Replicas,
    ];

    /// In the order of the variants.
    pub const NAMES: &[&str] = &[
        "detach",
        "writers",
        "downgrade",
        "upgrade",
        "secret",
        "behind",
        "expose",
        "docker",
        "image",
        "setting",
        "lost",
        "replicas",
    ];

    pub fn id(self, subject: &str) -> String {
        format!(
            "{}:{}",
            Self::NAMES[self as usize],
            printable::one_line(subject)
        )
    }
}

/// Returns whether `id` accepts the loss of a database outside all volumes.
pub(crate) fn is_unmounted(id: &str) -> bool {
    id.strip_prefix(&Kind::Detach.id(""))
        .is_some_and(|rest| !rest.starts_with('/') && rest.contains(":/"))
}

#[derive(Debug, Clone, PartialEq)]
pub struct Hazard {
    pub kind: Kind,
    /// The argument of `--accept`. It names the change, so it accepts no other one in a later release.
    pub id: String,
    pub service: String,
    pub text: String,
    /// What the cluster records if the plan goes ahead.
    pub detached: Option<DataEntry>,
    /// The alias that would avoid the hazard.
    pub carry: Option<DataEntry>,
}

impl Hazard {
    pub fn new(kind: Kind, subject: &str, service: &str, text: &str) -> Self {
        Self {
            kind,
            id: kind.id(subject),
            service: service.to_owned(),
            text: printable::one_line(text).into_owned(),
            detached: None,
            carry: None,
        }
    }
}

impl From<&RestoreHazard> for Hazard {
    fn from(shown: &RestoreHazard) -> Self {
        let mut kinds = Kind::ALL.into_iter();
        let kind = kinds.find(|kind| shown.id.starts_with(&kind.id("")));
        Self {
            id: shown.id.clone(),
            ..Self::new(
                kind.unwrap_or(Kind::Lost),
                "",
                &shown.service,
                &shown.message,
            )
        }
    }
}

/// A checkout that lacks the live commit.
#[derive(Debug, Clone)]
pub struct Behind {
    pub checkout: String,
    pub live: String,
}

/// Data that stays on a node while its service moves to another one.
#[derive(Debug, Clone)]
pub struct Stranded {
    pub source: String,
    pub from: String,
    pub to: String,
}
