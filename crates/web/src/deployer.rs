//! The parts of `shoal deploy` that the page uses.
//!
//! They are in the crate of the commands, which depends on this one. The program registers them
//! when it starts, so that the page and the command line share one rollback.

use std::sync::OnceLock;

use futures_util::future::BoxFuture;
use shoal_api_types::{client::Client, wire::ServiceSpec};

static DEPLOYER: OnceLock<Deployer> = OnceLock::new();

/// A plan, or the reason why there is none.
pub type PlanResult = Result<RollbackPlan, String>;

pub struct Deployer {
    /// Plans a rollback. If the request is confirmed, it also starts the rollback, which continues
    /// when the future has ended or is dropped.
    pub roll_back: fn(RollbackRequest) -> BoxFuture<'static, PlanResult>,
    /// Describes the changes from the first spec to the second.
    pub describe: fn(&ServiceSpec, &ServiceSpec) -> Vec<String>,
}

pub struct RollbackRequest {
    /// The viewer's connection. The rollback has no other access.
    pub api: Client,
    pub stack: String,
    /// `None` selects the deployment before the running one.
    pub number: Option<u64>,
    /// The digest of the plan that the viewer has confirmed.
    pub confirmed: Option<String>,
    /// The number of hazards that the viewer has accepted.
    pub accepted: usize,
    /// The viewer is the user who runs this process.
    pub is_local: bool,
}

#[derive(Debug, Clone, Default)]
pub struct RollbackPlan {
    pub number: u64,
    pub hazards: Vec<String>,
    pub lines: Vec<String>,
    /// Identifies the plan and the versions of the services that it was made for.
    pub digest: String,
}

impl Deployer {
    pub fn register(self) {
        DEPLOYER.get_or_init(|| self);
    }
}

pub(crate) async fn roll_back(request: RollbackRequest) -> PlanResult {
    let deployer = DEPLOYER
        .get()
        .ok_or("This program cannot roll back deployments.")?;
    (deployer.roll_back)(request).await
}

pub(crate) fn describe(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    DEPLOYER
        .get()
        .map(|deployer| (deployer.describe)(old, new))
        .unwrap_or_default()
}
