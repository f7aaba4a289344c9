//! Authentication, authorization and the audit log. The manager's `access` module has the policy.

pub(super) mod audit;
pub(super) mod audit_log;
pub(super) mod auth;
pub(super) mod confinement;
mod follower;
pub(super) mod last_use;
pub(super) mod redact;
pub(super) mod sign_in;
pub(super) mod subject;
pub(super) mod token_client;
