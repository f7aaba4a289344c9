//! A project: its stored fields, what it is doing, and which actions that allows.
//!
//! The activity is derived from the fields and the lease, and is never stored.

mod hold;
mod state;

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr, VariantArray};

pub use self::{
    hold::{Held, Hold, LeftData, Members, Migration, RenamePhase, Renaming},
    state::{DataEntry, MaintenanceMode, ProjectField, ProjectState, Restore},
};

/// What a project is doing.
#[derive(Debug, Clone, Default, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Activity {
    #[default]
    Idle,
    /// A client holds the lease, for a deployment or for another action.
    Deploying,
    /// A deployment has changed something, and then ended early.
    Unfinished,
    Restoring,
    /// A restore has failed, and left volumes from different moments.
    #[strum(serialize = "partly restored")]
    PartlyRestored,
    /// The project is a fork whose data is being copied.
    Forking,
    /// A rename or its undo has begun. Both names have this activity.
    Renaming(Rename),
    /// The project `to` has the current data.
    Renamed {
        to: String,
    },
    /// Services wait for their data from a Docker host.
    Migrating,
    /// Nodes may still delete its volumes. `down_nodes` is set if only those nodes remain.
    Removing {
        down_nodes: Vec<String>,
    },
    Stopped,
    /// Some services are stopped, as after an interrupted stop or start.
    #[strum(serialize = "partly stopped")]
    PartlyStopped,
}

/// A rename that has not finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rename {
    pub from: String,
    pub to: String,
    pub remedy: Remedy,
}

/// How to end an unfinished rename.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remedy {
    #[default]
    Continue,
    /// An undo has begun, or the new services are gone.
    Undo,
    /// The old services are gone, so the new ones can only be removed.
    Remove,
}

impl Rename {
    /// Returns the command that ends the rename.
    pub fn command(&self) -> String {
        let Self { from, to, remedy } = self;
        match remedy {
            Remedy::Continue => format!("shoal project -p {from} rename {to}"),
            Remedy::Undo => format!("shoal project -p {from} rename --undo {to}"),
            Remedy::Remove => format!("shoal project -p {to} rm"),
        }
    }

    fn advice(&self) -> String {
        let alternative = match self.remedy {
            Remedy::Continue => " again, or add --undo",
            Remedy::Undo | Remedy::Remove => "",
        };
        format!(
            "the rename of {} is unfinished: run {}{alternative}",
            self.from,
            self.command()
        )
    }
}

/// What a user or the leader wants to do with a project.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    IntoStaticStr,
    VariantArray,
    EnumString,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "kebab-case")]
pub enum Action {
    /// A person's deployment or rollback.
    #[default]
    Deploy,
    /// An automatic update.
    Update,
    /// A change of stored variables that updates services.
    Variables,
    Restart,
    Scale,
    Stop,
    Start,
    /// A rename or its undo, under either name.
    Rename,
    /// A migration from Docker, or its undo.
    Migrate,
    Restore,
    /// A copy of this project.
    Fork,
    Backup,
    /// The removal with the volumes. Services alone can always be removed.
    Remove,
}

impl Action {
    pub const ALL: &[Self] = <Self as VariantArray>::VARIANTS;

    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The inverse of [`as_str`](Self::as_str).
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    /// Returns whether a client performs it under the lease. The leader performs the others.
    pub fn takes_lease(self) -> bool {
        !matches!(
            self,
            Self::Restore | Self::Fork | Self::Backup | Self::Remove
        )
    }

    /// Returns whether every attempt enters the history, and an interrupted one is unfinished.
    pub fn is_deployment(self) -> bool {
        matches!(self, Self::Deploy | Self::Update | Self::Variables)
    }

    /// Returns whether its success is recorded as a deployment.
    pub fn is_recorded(self) -> bool {
        self.is_deployment() || matches!(self, Self::Rename | Self::Migrate)
    }
}

/// The answer to an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Allow,
    /// The action may start when the activity has ended, which needs no command.
    Wait,
    /// Holds a message with the command that continues.
    Refuse(String),
}

impl Activity {
    pub fn as_str(&self) -> &'static str {
        self.into()
    }

    /// Returns every activity, with the given details.
    pub fn all(rename: Rename, down_nodes: Vec<String>) -> [Self; 12] {
        let to = rename.to.clone();
        [
            Self::Idle,
            Self::Deploying,
            Self::Unfinished,
            Self::Restoring,
            Self::PartlyRestored,
            Self::Forking,
            Self::Renaming(rename),
            Self::Renamed { to },
            Self::Migrating,
            Self::Removing { down_nodes },
            Self::Stopped,
            Self::PartlyStopped,
        ]
    }

    /// Decides whether `action` may start while the project `name` has this activity.
    pub fn verdict(&self, name: &str, action: Action) -> Verdict {
        use Action::{Backup, Deploy, Migrate, Remove, Restore, Start, Stop};

        Verdict::Refuse(match (self, action) {
            (Self::Renaming(rename), Remove) if rename.from == name => format!(
                "project {name} may have the only complete copy of its data, because {}",
                rename.advice()
            ),

            (Self::Idle | Self::Unfinished, _)
            | (Self::Deploying | Self::Forking | Self::Removing { .. }, Remove)
            | (Self::PartlyRestored, Restore | Remove)
            | (Self::Renaming(_) | Self::Renamed { .. }, Action::Rename | Backup | Remove)
            | (Self::Migrating, Migrate | Backup | Remove)
            | (
                Self::Stopped | Self::PartlyStopped,
                Deploy | Stop | Start | Migrate | Restore | Backup | Remove,
            ) => return Verdict::Allow,

            (Self::Deploying, _) | (Self::Restoring, Backup) => return Verdict::Wait,

            (Self::Restoring, _) => format!(
                "project {name} is being restored: wait for that, or run shoal project -p {name} restore --cancel"
            ),
            (Self::PartlyRestored, _) => format!(
                "project {name} is partly restored: finish or undo that first with shoal project -p {name} restore"
            ),
            (Self::Forking, _) => format!(
                "the fork {name} is still being copied: wait for that, or run shoal stack rm {name}"
            ),
            (Self::Renaming(rename), _) => rename.advice(),
            (Self::Renamed { to }, _) => format!(
                "project {name} is now called {to}: set name: {to} in the Compose file, or pass --project-name {to}"
            ),
            (Self::Migrating, _) => format!(
                "the migration of {name} is unfinished: run shoal migrate again, or cancel it with shoal migrate --undo"
            ),
            (Self::Removing { down_nodes }, _) if down_nodes.is_empty() => format!(
                "stack {name} is being removed: wait for that with shoal stack rm --volumes {name}, and try again"
            ),
            (Self::Removing { down_nodes }, _) => format!(
                "the removed stack {name} still has volumes on a node that is down ({}): start the node, remove it with shoal node rm, or use another name",
                down_nodes.join(", ")
            ),
            (Self::Stopped | Self::PartlyStopped, _) => format!(
                "project {name} is {}: start it first with shoal project -p {name} start",
                self.as_str()
            ),
        })
    }

    /// Fails if `action` is refused. A client learns from the lease whether it must wait.
    pub fn check(&self, name: &str, action: Action) -> Result<(), String> {
        match self.verdict(name, action) {
            Verdict::Allow | Verdict::Wait => Ok(()),
            Verdict::Refuse(message) => Err(message),
        }
    }
}
