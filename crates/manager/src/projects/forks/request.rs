//! The request for a fork.

use shoal_raft_store::State;
use shoal_types::{
    Allow,
    object::{Deployer, ForkPurpose, Service},
};

use crate::projects::{points::Selector, stacks::LifetimeRequest};

#[derive(Debug, Clone)]
pub struct Request {
    pub name: String,
    pub source: String,
    pub purpose: ForkPurpose,
    pub lifetime: LifetimeRequest,
    pub creator: Deployer,
    /// The volumes and host paths that start without data. Names may lack the stack's prefix.
    pub empty: Vec<String>,
    /// The volumes and host paths to copy although no service mounts them.
    pub extra: Vec<String>,
    /// The restore point to take the data from, instead of the current volumes.
    pub point: Option<Selector>,
    pub setup: shoal_types::fork::Setup,
    /// The exceptions of the creator, if that is a deploy token.
    pub allow: Option<Vec<Allow>>,
    /// Returns the specs as the record of a deployment has them, in the API's format.
    pub to_json: fn(&State, &[&Service]) -> String,
}

impl Request {
    /// Returns the stack whose data the fork gets.
    pub(super) fn data_source(&self) -> &str {
        self.setup.donor.as_deref().unwrap_or(&self.source)
    }
}
