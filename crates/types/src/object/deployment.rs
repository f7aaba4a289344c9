//! The records of `shoal deploy`, and the lease of a deployment that has not finished.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{Grant, Lease, Sensitive, project::Action};
pub use crate::labels::CONFINED_LABEL;
pub use crate::labels::DEPLOYMENT_LABEL;
pub use crate::labels::HOLDER_LABEL;
use crate::{Confined, ObjectId, ServiceId, Timestamp};

/// Returns whether a config with these labels is a record or a lease of `shoal deploy`.
pub fn is_deployment_config(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(DEPLOYMENT_LABEL) || labels.contains_key(HOLDER_LABEL)
}

/// The body of a [`Deployment`](super::Deployment).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentState {
    /// Counts the deployments of one stack, from 1.
    pub number: u64,
    pub deployed_at: Timestamp,
    pub deployer: Deployer,
    /// The specs as a JSON array in the API's format, in the order of deployment.
    pub services: Sensitive,
    /// The images that the specs run or mount. Managers do not prune them.
    pub images: BTreeSet<String>,
    /// The secrets and configs of the specs. They are kept when newer content replaces them.
    pub files: BTreeSet<ObjectId>,
    /// The volumes and images that deploy tokens chose.
    #[serde(with = "as_json")]
    pub confined: Option<Confined>,
}

/// The client that runs a deployment. Both fields are empty in a record of release 0.3.0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployer {
    /// The user name that the client reported. It is not verified.
    pub user: String,
    /// The name of the client's access token, or empty.
    pub token: String,
}

impl fmt::Display for Deployer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.user.as_str(), self.token.as_str()) {
            ("", "") => f.write_str("an unknown user"),
            (_, person) if super::team::is_address(person) => f.write_str(person),
            ("", token) => write!(f, "token {token}"),
            (user, "") => f.write_str(user),
            (user, token) => write!(f, "{user} (token {token})"),
        }
    }
}

/// The body of a [`Lease`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseState {
    pub holder: Deployer,
    /// The leader's time at the last renewal, or `None` if the holder has given up.
    pub renewed_at: Option<Timestamp>,
    /// The holder has changed an object.
    pub has_written: bool,
    /// An earlier deployment had not finished when this one started.
    pub follows_unfinished: bool,
    /// The services that this deployment and such earlier ones have created. No record has them,
    /// but a rollback must remove them.
    pub created: BTreeSet<ServiceId>,
    /// The marks of the stack's services at the start, by service name. An undo restores them.
    #[serde(with = "as_json")]
    pub marks: BTreeMap<String, Confined>,
    /// For a rollback, the marks that apply to every service that it writes.
    #[serde(with = "as_json")]
    pub restored: Option<Confined>,
}

impl LeaseState {
    /// Another deployment may take over a lease that has not been renewed for this long.
    pub const EXPIRY: Duration = Duration::from_secs(20);

    /// Returns the marks to restore when an administrator writes `service` under this lease.
    pub fn mark_of(&self, service: &str) -> Option<&Confined> {
        self.restored.as_ref().or_else(|| self.marks.get(service))
    }
}

/// What the leader needs to end a deployment without its client. A lease stores it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    /// The client's access. The undo gets no more than that.
    pub grant: Grant,
    /// The start of this deployment, or of the first unfinished one that it continues.
    pub since: Timestamp,
    /// The cluster's epoch. A lease from a backup says nothing about today's services.
    pub epoch: Option<u16>,
    /// For a rollback, the number of the deployment that it restores.
    pub restored: Option<u64>,
    /// How long the work that the client has started may continue without it.
    pub timeout: Option<Duration>,
    pub cancellation: Option<Cancellation>,
    /// How often the leader has begun to undo the deployment.
    pub runs: u32,
    /// The leader has decided, and does not examine the deployment again.
    pub is_settled: bool,
}

/// The decision to undo a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancellation {
    /// Completes the sentence "The deployment", as in "was cancelled by ada".
    pub reason: String,
    /// The holder of the lease has confirmed that it undoes the deployment.
    pub is_heard: bool,
}

impl Lease {
    pub fn action(&self) -> Action {
        let label = self.labels.get(crate::labels::ACTION_LABEL);
        label
            .and_then(|text| Action::parse(text))
            .unwrap_or_default()
    }

    /// Returns whether the stack may run a mix of versions if the holder stops now.
    pub fn is_partial(&self) -> bool {
        self.body.follows_unfinished || (self.body.has_written && self.action().is_deployment())
    }
}

/// Stores a value as JSON, so that its type can gain fields as it can in an extension field.
pub(super) mod as_json {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

    pub(crate) fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&serde_json::to_string(value).map_err(ser::Error::custom)?)
    }

    pub(crate) fn deserialize<'de, T: de::DeserializeOwned, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        serde_json::from_str(&String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
