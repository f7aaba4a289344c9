//! Runs Git and the confined deployments for the leader's followed projects.

mod checkout;
mod child;
pub(crate) mod confined;
mod git;
mod newest;
mod poll;
mod scratch;
mod stored;
mod workspace;

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use shoal_engine_api::{Api, NodeRegistries};
use shoal_manager::{FollowIo, Revision, projects::updates::Registries};
use shoal_types::{
    git::{DeployKey, GitCredentials, GitError, GitErrorKind, GitSource, HostKey, Refs},
    object::{FollowedGit, Grant},
    unattended::{GATE, Inputs, Job, Outcome, Report},
};

use self::{
    checkout::{Access, Checkout},
    git::Git,
    poll::Poller,
    scratch::Scratch,
    workspace::{Workspace, Workspaces},
};
use crate::directories::{Directories, layout::FOLLOW};

const NEEDS: &str = "Its daemon must be able to create namespaces, and to use the IDs up to 65534";

/// Each run can ask for the next level of submodules, and one more for their LFS files.
const MAX_ROUNDS: usize = 7;

type Result<T> = std::result::Result<T, GitError>;

#[derive(Debug)]
pub(crate) struct Runner {
    workspaces: Workspaces,
    /// Has the keys, which must not reach a disk.
    volatile: PathBuf,
    poller: Arc<Poller>,
    /// The output of the running deployments, by stack.
    tails: Mutex<HashMap<String, Weak<child::Tail>>>,
    registries: NodeRegistries,
    /// Set after the manager has opened, because the API refers to it.
    pub(crate) api: OnceLock<Api>,
}

impl Runner {
    /// Removes the files that a killed daemon has left.
    pub(crate) fn open(dirs: &Directories, registries: NodeRegistries) -> Arc<Self> {
        let volatile = dirs.exec.join(FOLLOW);
        Scratch::remove_all(&volatile);
        Arc::new(Self {
            workspaces: Workspaces::open(dirs.data.join(FOLLOW)),
            volatile,
            poller: Arc::default(),
            tails: Mutex::default(),
            registries,
            api: OnceLock::new(),
        })
    }

    /// Fills `report`, which also describes the commit if that cannot be deployed.
    async fn run(
        &self,
        mut job: Job,
        grant: Grant,
        git: Option<&FollowedGit>,
        report: &mut Report,
    ) -> Result<()> {
        let Some(api) = self.api.get() else {
            return Err(GitErrorKind::Local.error("the manager is still starting"));
        };
        let api = api.clone().for_follower(&job, grant.clone());
        let Some(git) = git else {
            let work = self.workspaces.create().await?;
            let root = work.join(workspace::ROOT);
            return self.start(&root, &mut job, &api, None, report).await;
        };

        // After an error, the workspace is removed with whatever Git has left in it.
        let mut work = self.workspaces.take(&job.stack, &git.source.url).await?;
        self.check_out(&mut job, (&api, &grant), git, &mut work, report)
            .await?;
        if job.wanted.is_empty() {
            let added = git.stored.keys().cloned().collect();
            self.workspaces.keep(work, added).await;
        }
        Ok(())
    }

    /// Deploys a commit of `git`, unless that is unnecessary.
    async fn check_out(
        &self,
        job: &mut Job,
        (api, grant): (&Api, &Grant),
        git: &FollowedGit,
        workspace: &mut Workspace,
        report: &mut Report,
    ) -> Result<()> {
        let (work, unpacked) = (&*workspace.directory, &mut workspace.unpacked);
        let revision = Revision {
            source: &git.source,
            credentials: &git.credentials,
        };
        let named = Some(job.expected.as_str()).filter(|hash| job.plan_only && !hash.is_empty());
        let mut checkout =
            Checkout::fetch(Git::new(&self.volatile, revision)?, work, named).await?;
        if job.is_pinned && !checkout.go_back_to(&job.expected).await? {
            report.outcome = Outcome::Superseded;
            return Ok(());
        }
        let commit = report.commit.insert(checkout.commit().await?);
        if !job.expected.is_empty() && job.expected != commit.hash {
            report.outcome = Outcome::Superseded;
            return Ok(());
        }

        report.inputs = Some(checkout.select(&git.selection).await?);
        if report.inputs == job.unless {
            report.outcome = Outcome::Skipped;
            return Ok(());
        }
        if let Some(earlier) = job
            .rollout
            .as_ref()
            .filter(|own| own.commit != job.expected)
            && checkout.inputs_of(&earlier.commit).await != report.inputs
        {
            job.rollout = None;
        }

        job.reference = match git.source.familiar().reference {
            pattern if pattern.contains('*') => checkout.reference.replacen("refs/tags/", "", 1),
            name => name,
        };

        let access = Access {
            followed: revision,
            grant,
            volatile: &self.volatile,
        };
        let (root, files) = (work.join(workspace::ROOT), workspace::files(work));
        for _ in 0..MAX_ROUNDS {
            // After a round, the stored files may have given Git's directories to another user.
            let is_stale = |own: &mut (_, _)| own.0 != checkout.layout || !job.wanted.is_empty();
            if unpacked.take_if(is_stale).is_some() {
                shoal_engine::on_disk(|| workspace::clear(work))
                    .map_err(failed("store the checkout"))?;
            }

            let mut round = job.clone();
            let (ids, bytes) = checkout
                .unpack(&mut round, access, unpacked.is_some())
                .await?;
            *unpacked = Some((checkout.layout.clone(), bytes));
            shoal_engine::on_disk(|| stored::add(&files, &git.stored, &ids, &mut round))?;
            self.start(&root, &mut round, api, Some(git), report)
                .await?;
            if report.wanted.is_empty() {
                return Ok(());
            }

            let wanted = std::mem::take(&mut report.wanted).into_iter();
            job.wanted.extend(wanted.map(|path| (path, String::new())));
        }
        Err(GitErrorKind::Unsupported.error(
            "the submodules are nested more than five levels deep: commit the inner ones as files",
        ))
    }

    /// Runs the confined process once, and replaces `report` with its result.
    async fn start(
        &self,
        root: &Path,
        job: &mut Job,
        api: &Api,
        git: Option<&FollowedGit>,
        report: &mut Report,
    ) -> Result<()> {
        job.commit.clone_from(&report.commit);
        let directory = git.map_or("", |git| &git.source.directory);
        let gate = shoal_engine::on_disk(|| child::listen(root, GATE))
            .map_err(failed("start the deployment"))?;
        let replaced = async {
            match git.filter(|_| !job.plan_only) {
                Some(_) if job.is_pinned => newest::admit(gate).await,
                Some(git) => self.until_replaced(git, report, gate).await,
                None => std::future::pending().await,
            }
        };
        let tail = Arc::default();
        if !job.plan_only {
            let mut tails = self.tails.lock();
            tails.retain(|_, tail| tail.strong_count() > 0);
            tails.insert(job.stack.clone(), Arc::downgrade(&tail));
        }
        let result = tokio::select! {
            result = child::run(root, directory, job, api.clone(), &tail) => result,
            newer = Box::pin(replaced) => {
                *report = newer?;
                return Ok(());
            }
        };

        *report = Report {
            commit: job.commit.take(),
            inputs: report.inputs.take(),
            ..result.map_err(failed("start the deployment"))?
        };
        Ok(())
    }
}

impl FollowIo for Runner {
    fn registries(&self) -> &dyn Registries {
        &self.registries
    }

    fn inputs<'a>(
        &'a self,
        git: &'a FollowedGit,
        commit: &'a str,
    ) -> BoxFuture<'a, Option<Inputs>> {
        Box::pin(async move { Some(self.examine(git, Some(commit)).await.ok()?.1) })
    }

    fn output(&self, stack: &str) -> String {
        let tail = self.tails.lock().get(stack).and_then(Weak::upgrade);
        tail.map(|tail| tail.text()).unwrap_or_default()
    }

    fn disconnect(&self) {
        self.poller.disconnect();
        self.workspaces.remove_all();
    }

    fn generate_key(&self) -> BoxFuture<'_, Result<DeployKey>> {
        Box::pin(git::generate_key(&self.volatile))
    }

    fn host_key<'a>(&'a self, source: &'a GitSource) -> BoxFuture<'a, Result<HostKey>> {
        Box::pin(git::host_key(&self.volatile, source))
    }

    fn refs<'a>(
        &'a self,
        source: &'a GitSource,
        credentials: &'a GitCredentials,
    ) -> BoxFuture<'a, Result<Refs>> {
        Box::pin(self.poller.refs(
            &self.volatile,
            Revision {
                source,
                credentials,
            },
        ))
    }

    fn deploy<'a>(
        &'a self,
        job: Job,
        grant: Grant,
        git: Option<&'a FollowedGit>,
    ) -> BoxFuture<'a, Result<Report>> {
        Box::pin(async move {
            let mut report = Report::default();
            match self.run(job, grant, git, &mut report).await {
                Err(error) if error.kind == GitErrorKind::DiskFull => {
                    self.workspaces.remove_all();
                    return Err(error);
                }
                Err(error) if error.is_in_commit() => report.error = error.message,
                result => result?,
            }
            Ok(report)
        })
    }
}

/// Keeps the runtime's threads from waiting for the disk.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await;
    result
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(failed("store the checkout"))
}

fn failed(action: &str) -> impl Fn(io::Error) -> GitError {
    move |error| {
        let (kind, fix) = match error.kind() {
            io::ErrorKind::StorageFull => (GitErrorKind::DiskFull, "Free some space there"),
            io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput => {
                (GitErrorKind::Local, NEEDS)
            }
            _ => (GitErrorKind::Local, "Check it with shoal doctor"),
        };
        kind.error(format!("failed to {action} on the leader: {error}. {fix}"))
    }
}

/// Returns the first `limit` characters of another party's text, without control characters.
fn printable(text: &str, limit: usize) -> String {
    let text = shoal_types::text::without_colors(text).replace('\t', " ");
    let kept = text
        .trim()
        .chars()
        .filter(|c| *c == '\n' || !c.is_control());
    kept.take(limit).collect()
}
