//! GitHub and GitHub Enterprise Server.
//!
//! Actions and other apps write check runs, and older systems write statuses. The workflow runs
//! add what neither shows: jobs that do not exist yet, and which runs a later one has replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::identity,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_types::forge::{Author, Check, CheckState, CommitStatus, PullRequest, StatusState};

use crate::{
    ForgeError::{self, Denied, NotFound},
    api::{Api, PageSize, repository_path, segment},
    shorten,
};

const PAGE: PageSize = ("per_page", 100);
const MAX_DESCRIPTION: usize = 140;
/// GitHub ends a filtered list of workflow runs here, without saying so.
const MAX_RUNS: usize = 1000;
/// Forgetting a repository costs only one request.
const MAX_REMEMBERED: usize = 4096;

const ACTIONS: &str = "the permission Actions (read), or the scope repo if it is classic";
const STATUSES: &str =
    "the permission Commit statuses (read and write), or the scope repo if it is classic";
const PULLS: &str = "the permission Pull requests (read), or the scope repo if it is classic";
const ROLES: &str = "an account with write access, and the permission Metadata (read), or the \
                     scopes repo and read:org if it is classic";

pub(crate) struct GitHub {
    api: Api,
    /// The repositories whose check runs the token may not read. Each refusal would count against
    /// the rate limit.
    without_check_runs: Mutex<BTreeSet<String>>,
}

impl GitHub {
    pub(crate) fn new(api: Api) -> Self {
        Self {
            api,
            without_check_runs: Mutex::default(),
        }
    }

    pub(crate) async fn account(&self) -> Result<String, ForgeError> {
        let user: User = self.api.get("user", "an active account").await?;
        Ok(user.login)
    }

    pub(crate) async fn checks(&self, name: &str, commit: &str) -> Result<Vec<Check>, ForgeError> {
        let repository = repository_path(name)?;
        // The runs are read first, so that the jobs of a completed run are complete as well.
        let runs = match self.runs(&repository, commit).await {
            Err(error) if !lacks_permission(&error) && !matches!(error, NotFound { .. }) => {
                return Err(error);
            }
            runs => runs,
        };
        let mut checks = if let Some(jobs) = self.check_runs(&repository, commit).await? {
            // A server can have Actions turned off, and an app can have only the Checks permission.
            evaluate(&runs.unwrap_or_default(), jobs)
        } else {
            let runs = runs?;
            evaluate(&runs, self.jobs(&repository, &runs).await?)
        };

        // The combined state is pending if there are no statuses, so only the entries count.
        let path = format!("{repository}/commits/{commit}/status");
        let statuses = (self.api).list(&path, PAGE, STATUSES, |page: Statuses| page.statuses);
        checks.extend(statuses.await?.into_iter().map(|status| Check {
            name: status.context,
            state: match status.state.as_str() {
                "pending" => CheckState::Pending,
                "success" => CheckState::Passed,
                _ => CheckState::Failed,
            },
        }));
        Ok(checks)
    }

    async fn runs(&self, repository: &str, commit: &str) -> Result<Vec<Run>, ForgeError> {
        let path = format!("{repository}/actions/runs?head_sha={commit}");
        let runs = (self.api).list(&path, PAGE, ACTIONS, |page: Runs| page.workflow_runs);
        let runs = runs.await?;
        if runs.len() >= MAX_RUNS {
            return Err(ForgeError::TooLarge {
                limit: MAX_RUNS - 1,
                unit: "workflow runs",
            });
        }
        Ok(runs)
    }

    /// Returns `None` if the token may not read check runs, as fine-grained tokens may not.
    async fn check_runs(
        &self,
        repository: &str,
        commit: &str,
    ) -> Result<Option<Vec<Job>>, ForgeError> {
        if self.without_check_runs.lock().contains(repository) {
            return Ok(None);
        }
        let path = format!("{repository}/commits/{commit}/check-runs?filter=latest");
        let jobs = (self.api).list(&path, PAGE, ACTIONS, |page: CheckRuns| page.check_runs);
        match jobs.await {
            Err(error) if lacks_permission(&error) => {
                let mut known = self.without_check_runs.lock();
                if known.len() >= MAX_REMEMBERED {
                    known.clear();
                }
                known.insert(repository.to_owned());
                Ok(None)
            }
            jobs => jobs.map(Some),
        }
    }

    async fn jobs(&self, repository: &str, runs: &[Run]) -> Result<Vec<Job>, ForgeError> {
        let mut all = Vec::new();
        for run in newest(runs) {
            let path = format!("{repository}/actions/runs/{}/jobs?filter=latest", run.id);
            let jobs = (self.api).list(&path, PAGE, ACTIONS, |page: Jobs| page.jobs);
            let check_suite = Some(run.suite());
            let jobs = jobs.await?.into_iter();
            all.extend(jobs.map(|job| Job { check_suite, ..job }));
        }
        Ok(all)
    }

    pub(crate) async fn set_status(
        &self,
        name: &str,
        commit: &str,
        status: &CommitStatus,
    ) -> Result<(), ForgeError> {
        // GitHub refuses characters that take four bytes, such as emoji.
        let description = status.description.replace(|c: char| c.len_utf8() > 3, "?");
        let mut body = json!({
            "context": status.name,
            "description": shorten(&description, MAX_DESCRIPTION),
            "state": match status.state {
                StatusState::Pending => "pending",
                StatusState::Success => "success",
                StatusState::Failure => "failure",
            },
        });
        if !status.link.is_empty() {
            body["target_url"] = json!(status.link);
        }
        let path = format!("{}/statuses/{commit}", repository_path(name)?);
        self.api.post(&path, &body, STATUSES).await
    }

    pub(crate) async fn pull_requests(&self, name: &str) -> Result<Vec<PullRequest>, ForgeError> {
        let path = format!("{}/pulls?state=open", repository_path(name)?);
        let pulls: Vec<Pull> = self.api.list(&path, PAGE, PULLS, identity).await?;
        Ok(pulls.into_iter().map(Into::into).collect())
    }

    pub(crate) async fn pull_request(
        &self,
        name: &str,
        number: u64,
    ) -> Result<PullRequest, ForgeError> {
        let path = format!("{}/pulls/{number}", repository_path(name)?);
        Ok(self.api.get::<Pull>(&path, PULLS).await?.into())
    }

    pub(crate) async fn may_write(&self, name: &str, author: &Author) -> Result<bool, ForgeError> {
        let (repository, login) = (repository_path(name)?, segment(&author.login)?);
        let path = format!("{repository}/collaborators/{login}/permission");
        match self.api.get::<Role>(&path, ROLES).await {
            // A login can pass to another account. The role `maintain` reads as `write`.
            Ok(role) => Ok(role.user.is_some_and(|user| user.id == author.id)
                && matches!(role.permission.as_str(), "admin" | "write")),
            Err(NotFound { message, .. }) if message.ends_with("is not a user") => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Any other refusal can be temporary, and must not make the list of checks shorter.
fn lacks_permission(error: &ForgeError) -> bool {
    matches!(error, Denied { message, .. } if message.contains("not accessible by"))
}

/// Returns the checks of all jobs, less those of replaced runs, plus one for each run whose jobs
/// do not show that it is unfinished or has failed. A run that has passed has such a check too,
/// which shows that it has made up for a run of an earlier commit that never had jobs.
fn evaluate(runs: &[Run], mut jobs: Vec<Job>) -> Vec<Check> {
    let current = newest(runs);
    let has = |run: &Run, job: &Job| job.check_suite == Some(run.suite());
    jobs.retain(|job| {
        current.iter().any(|run| has(run, job)) || !runs.iter().any(|run| has(run, job))
    });

    let of_runs = current.iter().filter_map(|run| {
        let state = run.progress.state();
        let is_shown = (jobs.iter()).any(|job| has(run, job) && job.progress.state() == state);
        let name = run.name.as_ref().filter(|name| !name.is_empty());
        let name = name.unwrap_or(&run.path).clone();
        let is_open = matches!(state, CheckState::Pending | CheckState::Failed);
        ((is_open && !is_shown) || state == CheckState::Passed).then_some(Check { name, state })
    });
    let of_jobs = jobs.iter().map(|job| Check {
        name: job.name.clone(),
        state: job.progress.state(),
    });
    of_runs.chain(of_jobs).collect()
}

/// Returns the run that started last for each workflow, event and branch.
fn newest(runs: &[Run]) -> Vec<&Run> {
    let mut newest = BTreeMap::new();
    for run in runs {
        let source = (run.head_repository, &run.head_branch);
        let kept = newest.entry((run.workflow_id, &run.event, source));
        let kept = kept.or_insert(run);
        if run.rank() > kept.rank() {
            *kept = run;
        }
    }
    newest.into_values().collect()
}

#[derive(Serialize, Deserialize)]
struct Runs {
    workflow_runs: Vec<Run>,
}

#[derive(Serialize, Deserialize)]
struct Run {
    id: u64,
    name: Option<String>,
    path: String,
    workflow_id: u64,
    check_suite_id: Option<u64>,
    event: String,
    head_branch: Option<String>,
    head_repository: Option<Id>,
    /// A rerun keeps the ID but has a new start. The format sorts by time.
    #[serde(rename = "run_started_at")]
    started_at: Option<String>,
    #[serde(flatten)]
    progress: Progress,
}

impl Run {
    fn suite(&self) -> Id {
        let id = self.check_suite_id.unwrap_or_default();
        Id { id }
    }

    /// A run that was skipped has tested nothing, so it does not replace an earlier result.
    fn rank(&self) -> impl Ord {
        let has_run = self.progress.state() != CheckState::Neutral;
        (has_run, &self.started_at, self.id)
    }
}

#[derive(Serialize, Deserialize)]
struct CheckRuns {
    check_runs: Vec<Job>,
}

#[derive(Serialize, Deserialize)]
struct Jobs {
    jobs: Vec<Job>,
}

/// A check run, or a job of Actions.
#[derive(Serialize, Deserialize)]
struct Job {
    name: String,
    check_suite: Option<Id>,
    #[serde(flatten)]
    progress: Progress,
}

#[derive(Serialize, Deserialize)]
struct Progress {
    status: Option<String>,
    conclusion: Option<String>,
}

impl Progress {
    fn state(&self) -> CheckState {
        let status = self.status.as_deref().unwrap_or_default();
        match (status, self.conclusion.as_deref()) {
            ("queued" | "in_progress" | "waiting" | "requested" | "pending", _) => {
                CheckState::Pending
            }
            ("completed", Some("success")) => CheckState::Passed,
            ("completed", Some("neutral" | "skipped")) => CheckState::Neutral,
            _ => CheckState::Failed,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Statuses {
    statuses: Vec<Status>,
}

#[derive(Serialize, Deserialize)]
struct Status {
    context: String,
    state: String,
}

#[derive(Serialize, Deserialize)]
struct Pull {
    number: u64,
    state: String,
    head: Branch,
    base: Branch,
    user: Option<User>,
    labels: Vec<Label>,
}

impl From<Pull> for PullRequest {
    fn from(pull: Pull) -> Self {
        let author = pull.user.map(|user| Author {
            id: user.id,
            login: user.login,
            is_bot: user.r#type == "Bot",
        });
        Self {
            number: pull.number,
            is_open: pull.state != "closed",
            is_internal: pull.head.repo.is_some() && pull.head.repo == pull.base.repo,
            branch: pull.head.r#ref,
            base: pull.base.r#ref,
            author: author.unwrap_or_default(),
            labels: pull.labels.into_iter().map(|label| label.name).collect(),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Branch {
    r#ref: String,
    repo: Option<Id>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Id {
    id: u64,
}

#[derive(Serialize, Deserialize)]
struct Label {
    name: String,
}

#[derive(Serialize, Deserialize)]
struct User {
    id: u64,
    login: String,
    #[serde(default)]
    r#type: String,
}

#[derive(Serialize, Deserialize)]
struct Role {
    permission: String,
    user: Option<User>,
}
