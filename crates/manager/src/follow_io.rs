//! The programs that the leader runs for followed projects. The daemon provides them.

use std::fmt::Debug;

use futures_util::future::BoxFuture;
use shoal_types::{
    git::{DeployKey, GitCredentials, GitError, GitSource, HostKey, Refs},
    object::{FollowedGit, Grant},
    unattended::{Inputs, Job, Report},
};

/// The newest commit of a source.
#[derive(Debug, Clone, Copy)]
pub struct Revision<'a> {
    pub source: &'a GitSource,
    pub credentials: &'a GitCredentials,
}

/// Each call has a time limit. Dropping its future ends its processes and removes its files.
pub trait FollowIo: Debug + Send + Sync {
    fn registries(&self) -> &dyn crate::projects::updates::Registries;

    fn generate_key(&self) -> BoxFuture<'_, Result<DeployKey, GitError>>;

    /// Asks an SSH server for its key.
    fn host_key<'a>(&'a self, source: &'a GitSource) -> BoxFuture<'a, Result<HostKey, GitError>>;

    /// Lists the branches and tags of the source's repository.
    fn refs<'a>(
        &'a self,
        source: &'a GitSource,
        credentials: &'a GitCredentials,
    ) -> BoxFuture<'a, Result<Refs, GitError>>;

    /// Identifies the project's files in `commit`. `None` if they cannot be fetched.
    fn inputs<'a>(
        &'a self,
        _git: &'a FollowedGit,
        _commit: &'a str,
    ) -> BoxFuture<'a, Option<Inputs>> {
        Box::pin(async { None })
    }

    /// Returns the end of the output of the running deployment of `stack`.
    fn output(&self, _stack: &str) -> String {
        String::new()
    }

    /// Closes the connections that polls have left open, and deletes their keys.
    fn disconnect(&self);

    /// Deploys the newest commit of `git`, or else [`Job::images`], with the access of `grant`.
    fn deploy<'a>(
        &'a self,
        job: Job,
        grant: Grant,
        git: Option<&'a FollowedGit>,
    ) -> BoxFuture<'a, Result<Report, GitError>>;
}
