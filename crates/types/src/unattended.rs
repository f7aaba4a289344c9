//! The messages between the leader and the confined process that deploys a followed project.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};

pub use crate::labels::CHECKOUT_LABEL;
pub use crate::labels::SOURCES_LABEL;
use crate::{
    Allow, Timestamp,
    object::{Sensitive, SourceCommit},
    promotion::Promotion,
    selection::{Attributes, Selection},
};

/// The first argument of the process.
pub const COMMAND: &str = "unattended-deploy";

/// The process's user and group.
pub const USER: u32 = 65529;

/// The repository's files and the API socket, in the process's root directory.
pub const CHECKOUT: &str = "/checkout";
pub const SOCKET: &str = "/api.sock";

/// The process connects to this socket before it changes production. It receives one byte if its
/// commit is still the newest one, and is killed otherwise.
pub const GATE: &str = "/gate.sock";

/// Returns the process's name in the audit log and the history. No token can have it.
pub fn caller_name(stack: &str) -> String {
    format!("follow:{stack}")
}

/// Like [`caller_name`], for the process that settles an abandoned deployment.
pub fn settler_name(stack: &str) -> String {
    format!("undo:{stack}")
}

/// One run of `shoal deploy --yes`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub stack: String,
    /// The reason that the history shows.
    pub cause: String,
    pub selection: Selection,
    /// The modes and owners that Git cannot store, by absolute path.
    pub attributes: BTreeMap<PathBuf, Attributes>,
    /// The paths among those whose content is stored too.
    pub stored: Vec<PathBuf>,
    /// The submodules that are still empty, by absolute path.
    pub submodules: Vec<PathBuf>,
    /// The commit stores files with Git LFS.
    pub has_lfs: bool,
    /// The paths of [`Report::wanted`] in earlier runs, each with the reason if it was not fetched.
    pub wanted: BTreeMap<PathBuf, String>,
    /// Its files that have a Git filter other than LFS. No filter runs in the checkout.
    pub filtered: Vec<PathBuf>,
    /// The project's registry logins, for its builds.
    pub logins: BTreeMap<String, Sensitive>,
    pub rollout: Option<Rollout>,
    /// No commit has been tried since the project was followed or resumed.
    pub is_first: bool,
    /// The IDs of the hazards that a person has accepted.
    pub accept: Vec<String>,
    pub carry_data: bool,
    pub plan_only: bool,
    pub may_rehearse: bool,
    /// A person has decided to deploy without a rehearsal.
    pub skips_rehearsal: bool,
    /// The hash of the only commit that may be deployed, or of the one to plan. Empty for the newest.
    pub expected: String,
    /// Nothing is deployed if the commit has these inputs.
    pub unless: Option<Inputs>,
    /// Without a checkout, the new images by the names of their services.
    pub images: BTreeMap<String, String>,
    /// The commit of the checkout, once there is one.
    pub commit: Option<SourceCommit>,
    /// The branch or tag of that commit. Empty for the default branch.
    pub reference: String,
    /// [`Self::expected`] is deployed even if the branch has moved on, unless it has left the branch.
    pub is_pinned: bool,
    /// Set if the images are another project's: its deployment, or why that cannot be used now.
    pub promotion: Option<Result<Promotion, String>>,
    /// For the preview of a pull request, the time until it expires.
    pub lifetime: Option<Duration>,
    /// A plan also checks that the files can describe the previews of pull requests.
    pub has_previews: bool,
    /// Set if the job deploys nothing new, and instead ends this deployment.
    pub abandoned: Option<Abandoned>,
}

/// A deployment whose client has gone. The fields are those of its
/// [`Settlement`](crate::object::Settlement).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abandoned {
    pub since: Timestamp,
    pub restored: Option<u64>,
    pub timeout: Option<Duration>,
    /// If this is set, the deployment is undone without a check.
    pub cancellation: Option<String>,
}

impl Job {
    /// Returns the process's name in the audit log and the history.
    pub fn caller(&self) -> String {
        match self.abandoned {
            Some(_) => settler_name(&self.stack),
            None => caller_name(&self.stack),
        }
    }

    /// Returns when an earlier run with the same inputs began to change production.
    pub fn applied_since(&self) -> Option<Timestamp> {
        Some(self.rollout.as_ref()?.since)
    }
}

/// The unfinished changes of an update to production.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub since: Timestamp,
    /// The hash of its commit. Empty for images.
    pub commit: String,
    /// The number of runs that have reached production.
    pub runs: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Deployed,
    Unchanged,
    /// The plan of [`Job::plan_only`] has changes.
    Planned,
    Hazard,
    RehearsalFailed,
    Inconclusive,
    #[default]
    Failed,
    /// The failure says nothing about the revision, which should be tried again.
    Transient,
    /// A signal has ended the process.
    Interrupted,
    /// The newest commit is not [`Job::expected`].
    Superseded,
    /// The commit has the inputs of [`Job::unless`].
    Skipped,
    /// Nothing was changed, for lack of [`Job::may_rehearse`].
    MustRehearse,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenHazard {
    pub id: String,
    pub text: String,
}

/// Identifies all files of a commit that its deployment can read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inputs {
    pub digest: String,
}

/// The result of a [`Job`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub outcome: Outcome,
    pub error: String,
    /// A service has failed, so `error` quotes the output that explains it.
    pub is_service_failure: bool,
    pub hazards: Vec<OpenHazard>,
    /// The exceptions that the grant lacks.
    pub missing: Vec<Allow>,
    /// The variables that a plan lacks, each with whether deployments must read its value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub missing_variables: BTreeMap<String, bool>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_env_files: Vec<String>,
    /// The submodules and LFS files that the project may use. The run has done nothing else, and is
    /// repeated with them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub wanted: Vec<PathBuf>,
    /// The project needs something that no exception permits.
    pub needs_admin: bool,
    /// The images were not tried, and can be after a deployment from files.
    pub needs_files: bool,
    pub commit: Option<SourceCommit>,
    pub inputs: Option<Inputs>,
    /// The end of the output, with no control characters except line breaks.
    pub output: String,
}
