//! Obtains and renews the certificates of routes.
//!
//! [`plan::Certifier`] decides, without IO, which step each host needs and what a step's result changes. `execute` performs
//! a step, and `run` is the leader's loop between the two. Every result that a new leader needs is committed.

mod dns_job;
mod execute;
pub(crate) mod plan;
pub(crate) mod previews;
mod run;
mod schedule;
pub(crate) mod served;
#[cfg(test)]
mod simulation;
mod step;
mod wildcard;

pub(crate) use run::run;
pub use schedule::end_backoff;
pub use served::{check_token, default_certificate, own_certificate_expiry};
pub(crate) use served::{cookie_key, host_tls};
pub use wildcard::issued_certificate;
