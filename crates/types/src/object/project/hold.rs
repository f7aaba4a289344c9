//! Holds: why a project's services have no tasks although their specs ask for some.
//!
//! The project stores the cause, and each service stores whether it is affected. The indexes of
//! ports and routes, restore points and backups all work on services. A hold never changes a spec.
//!
//! ```text
//! rename:  Copying ──► Copied ──► the old name is Renamed, with Earlier data
//!             │           │             │
//! undo:   Cancelling      └─► Undoing ◄─┘
//!             └───────────────────┴──► the new name is Renamed, with Incomplete or Later data
//! ```

use serde::{Deserialize, Serialize};

use super::{Activity, Remedy, Rename};

/// What a hold does to one service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Held {
    /// It has no tasks. It keeps its ports and routes, so that no other project takes them.
    Stopped,
    /// It has no tasks, ports or routes. The other name of a rename, or Docker, may have them.
    Withdrawn,
    /// A user has scaled up a withdrawn service, for example to read its data. It runs without its
    /// ports and routes.
    Unpublished,
}

/// Why services of a project are held. A hold ends with the release or removal of the last one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
pub enum Hold {
    Stopped,
    /// Both names have the same value, unless the new one has lost its services.
    Renaming(Renaming),
    /// The project `to` has taken over.
    Renamed {
        to: String,
        data: LeftData,
    },
    /// The services wait for their data from a Docker host.
    Migrating(Migration),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renaming {
    pub from: String,
    pub to: String,
    pub phase: RenamePhase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RenamePhase {
    /// The volumes and specs of the new name may be incomplete.
    Copying,
    /// The new services may have run, so nothing may be copied again.
    Copied,
    /// The old name takes over again, after [`Self::Copied`].
    Undoing,
    /// The old name takes over again, after [`Self::Copying`].
    Cancelling,
}

/// How the data of a renamed project relates to that of the project which has taken over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeftData {
    /// The other project has started from a copy of it.
    Earlier,
    /// The rename was undone, so the other project lacks what this one has written.
    Later,
    /// The rename was undone before the copy was complete.
    Incomplete,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Migration {
    /// Identifies the Docker host.
    pub origin: String,
    /// Its address, as `ssh://HOST`. It is empty if an earlier release has started the migration.
    pub source: String,
    /// The IDs of the variables that the migration has stored, and that its undo removes.
    pub variables: Vec<String>,
}

/// The services of a project that has a certain hold, without its one-off commands.
#[derive(Debug, Clone, Copy, Default)]
pub struct Members {
    pub count: usize,
    pub held: usize,
    /// Those that are meant to have tasks. A job that runs once, or a completed command, is not.
    pub active: usize,
}

impl Hold {
    /// Returns what the hold does to a service.
    pub fn effect(&self) -> Held {
        match self {
            Self::Stopped => Held::Stopped,
            Self::Renaming(_) | Self::Renamed { .. } | Self::Migrating(_) => Held::Withdrawn,
        }
    }

    /// Returns the other name in a rename of the project `name`.
    pub fn partner(&self, name: &str) -> Option<&str> {
        match self {
            Self::Renaming(own) if own.from == name => Some(&own.to),
            Self::Renaming(own) => Some(&own.from),
            Self::Renamed { to, .. } => Some(to),
            Self::Stopped | Self::Migrating(_) => None,
        }
    }

    /// Returns the projects that get this hold when a service of the project `name` is held.
    pub fn projects<'a>(&'a self, name: &'a str) -> Vec<&'a str> {
        match self {
            Self::Renaming(own) => vec![&own.from, &own.to],
            _ => vec![name],
        }
    }

    /// Returns the activity of the project `name`, which has this hold. `members` must return no
    /// services for a project with another hold.
    pub fn activity(&self, name: &str, members: &dyn Fn(&str) -> Members) -> Activity {
        match self {
            Self::Stopped if members(name).active > 0 => Activity::PartlyStopped,
            Self::Stopped => Activity::Stopped,
            Self::Migrating(_) => Activity::Migrating,
            Self::Renamed { to, .. } => Activity::Renamed { to: to.clone() },
            Self::Renaming(own) => {
                let remedy = if own.is_undo() || members(&own.to).count == 0 {
                    Remedy::Undo
                } else if members(&own.from).count == 0 {
                    Remedy::Remove
                } else {
                    Remedy::Continue
                };
                let (from, to) = (own.from.clone(), own.to.clone());
                Activity::Renaming(Rename { from, to, remedy })
            }
        }
    }

    /// Returns the holds that replace this one, by project, after a service of the project `name`
    /// was held, released or removed. `members` is as for [`Self::activity`].
    pub fn settle<'a>(
        &'a self,
        name: &'a str,
        members: &dyn Fn(&str) -> Members,
    ) -> Vec<(&'a str, Option<Self>)> {
        match self {
            Self::Renaming(own) => own.settle(members),
            _ if members(name).held == 0 => vec![(name, None)],
            _ => Vec::new(),
        }
    }
}

impl Renaming {
    pub fn is_undo(&self) -> bool {
        matches!(self.phase, RenamePhase::Undoing | RenamePhase::Cancelling)
    }

    fn settle(&self, members: &dyn Fn(&str) -> Members) -> Vec<(&str, Option<Hold>)> {
        let (from, to) = (self.from.as_str(), self.to.as_str());
        let (old, new) = (members(from), members(to));
        let renamed = |to: &str, data, left: Members| {
            let to = to.to_owned();
            (left.held > 0).then_some(Hold::Renamed { to, data })
        };

        match self.phase {
            _ if old.held == 0 && new.held == 0 => vec![(from, None), (to, None)],
            // The new name is free again, but the old one stays down until the user undoes this.
            _ if new.count == 0 => vec![(to, None)],
            RenamePhase::Copied if new.held == 0 => {
                vec![(from, renamed(to, LeftData::Earlier, old)), (to, None)]
            }
            RenamePhase::Undoing if old.held == 0 => {
                vec![(from, None), (to, renamed(from, LeftData::Later, new))]
            }
            RenamePhase::Cancelling if old.held == 0 => {
                vec![(from, None), (to, renamed(from, LeftData::Incomplete, new))]
            }
            _ => Vec::new(),
        }
    }
}
