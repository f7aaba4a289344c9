//! The changes that a viewer reviews before they run, and what the page shows about them.
//!
//! A form has the fields `action` and `target`. Its first submission returns a [`Review`]. The
//! second one adds that review's digest as `plan`, and starts an [`Operation`].

use std::collections::{BTreeMap, VecDeque};

use shoal_api_types::wire::{FollowKeys, Identity, Time, UpdateResult, VariableSpec};
use shoal_types::object::AccessRole;

use crate::location::{Location, View};

macro_rules! jobs {
    ($($job:ident $name:literal $role:ident $parent:ident $title:literal $verb:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Job { $($job),* }

        impl Job {
            pub(crate) const ALL: &[Self] = &[$(Self::$job),*];

            pub(crate) fn about(self) -> About {
                match self {
                    $(Self::$job => About {
                        name: $name,
                        role: AccessRole::$role,
                        parent: View::$parent,
                        title: $title,
                        verb: $verb,
                    }),*
                }
            }
        }
    };
}

jobs! {
    Create         "create"          Admin    Stacks   "New project" "Create and deploy";
    Commit         "deploy-commit"   Deploy   Stack    "Deploy the newest commit" "Deploy";
    Images         "deploy-images"   Deploy   Stack    "Deploy the newest images" "Deploy";
    Decide         "decide"          Deploy   Stack    "Decide on an update" "Deploy";
    Rollback       "roll-back"       Deploy   Stack    "Roll back the project" "Roll back";
    Cancel         "cancel"          Deploy   Stack    "Cancel the deployment" "Stop and undo";
    SetVariable    "set-variable"    Deploy   Stack    "Set a variable" "Set the variable";
    UnsetVariable  "unset-variable"  Deploy   Stack    "Remove a variable" "Remove the variable";
    Scale          "scale-service"   Deploy   Stack    "Scale a service" "Scale";
    Stop           "stop"            Deploy   Stack    "Stop the project" "Stop";
    Start          "start"           Deploy   Stack    "Start the project" "Start";
    Remove         "remove"          Deploy   Stack    "Remove the project" "Remove";
    Backup         "backup"          Admin    Stack    "Take a backup" "Back up";
    MaintenanceOn  "maintenance-on"  Deploy   Stack    "Turn maintenance on" "Turn on";
    MaintenanceOff "maintenance-off" Deploy   Stack    "Turn maintenance off" "Turn off";
    AddAlert       "add-alert"       Admin    Alerts   "Add an alert" "Add and test";
    TestAlert      "test-alert"      Admin    Alerts   "Test the alert" "Send a test";
    RemoveAlert    "remove-alert"    Admin    Alerts   "Remove the alert" "Remove";
    AddMember      "add-member"      Admin    Team     "Add or change a colleague" "Save";
    RemoveMember   "remove-member"   Admin    Team     "Remove access" "Remove";
    Login          "cli"             Discover Overview "Sign in on the command line" "Create a code";
}

pub(crate) struct About {
    /// The value of the form's `action` field.
    pub(crate) name: &'static str,
    /// A lower role is not offered the job. The API decides about each request all the same.
    pub(crate) role: AccessRole,
    /// The view that offers the job.
    pub(crate) parent: View,
    pub(crate) title: &'static str,
    /// The label of the button that confirms the plan.
    pub(crate) verb: &'static str,
}

impl Job {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .iter()
            .copied()
            .find(|job| job.about().name == name)
    }

    /// Returns whether the target is a project that exists.
    pub(crate) fn is_of_project(self) -> bool {
        self.about().parent == View::Stack
    }

    /// Returns the location of the job's form.
    pub(crate) fn of(self, target: &str) -> Location {
        Location {
            job: Some(self),
            ..View::Change.of(target)
        }
    }

    pub(crate) fn parent(self, target: &str) -> Location {
        self.about()
            .parent
            .of(if self.is_of_project() { target } else { "" })
    }
}

/// A plan, as the viewer confirms it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Review {
    pub(crate) lines: Vec<String>,
    /// The ID and the text of each.
    pub(crate) hazards: Vec<(String, String)>,
    pub(crate) notes: Vec<String>,
    pub(crate) command: String,
    /// The viewer must type the project's name.
    pub(crate) deletes_data: bool,
    /// Identifies the plan instead of `lines`, if those vary from run to run.
    pub(crate) basis: Option<String>,
    pub(crate) digest: String,
}

/// The response to a form.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reply {
    pub(crate) keys: FollowKeys,
    /// What the cluster has kept under a new project's name. It needs the viewer's consent.
    pub(crate) leftovers: String,
    /// The plan of a new project. The form gains an input for everything that it lacks.
    pub(crate) lacks: UpdateResult,
    /// The answers from an earlier form, which the viewer may replace.
    pub(crate) kept: Vec<VariableSpec>,
    /// An HTTP status, and the reason why nothing was changed.
    pub(crate) error: Option<(u16, String)>,
    pub(crate) step: Step,
}

#[derive(Debug, Clone, Default)]
pub(crate) enum Step {
    #[default]
    None,
    Review(Review),
    /// There is nothing to do, for these reasons.
    Unchanged(Vec<String>),
    /// The ID of the operation.
    Started(String),
    /// The code for `shoal team login`.
    Code(String),
}

/// A confirmed job.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) id: String,
    pub(crate) owner: Identity,
    pub(crate) job: Job,
    pub(crate) target: String,
    pub(crate) command: String,
    pub(crate) started_at: Time,
    pub(crate) lines: VecDeque<String>,
    /// The lines that still change, by name.
    pub(crate) progress: BTreeMap<String, String>,
    /// `None` while it runs.
    pub(crate) result: Option<Result<(), String>>,
}
