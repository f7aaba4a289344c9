//! The leader's side of GitHub, GitLab and Gitea. It polls, so the cluster needs no open port.
//!
//! For each followed project, one pass reads the checks of the commits that wait at its
//! [gate](super::follow::gate), posts the statuses that the forge lacks, and compares the previews
//! with the open pull requests. A project with none of these causes no request.
//!
//! Everything is derived from the stored results, so a new leader completes what its predecessor
//! has left. `run` and `requests` perform the IO, and the other modules are pure.

pub(super) mod previews;
mod requests;
mod run;
pub(super) mod status;

pub use self::requests::followers;
pub(crate) use self::run::run;
