//! Gitea and Forgejo. Their Actions write ordinary statuses, named `WORKFLOW / JOB (EVENT)`.

use std::{collections::BTreeMap, convert::identity};

use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_types::forge::{Author, Check, CheckState, CommitStatus, PullRequest, StatusState};

use crate::{
    ForgeError,
    api::{Api, PageSize, repository_path, segment},
    shorten,
};

const PAGE: PageSize = ("limit", 50);
/// Gitea has no limit of its own, but shows a description on one line.
const MAX_DESCRIPTION: usize = 255;
/// The ID of the built-in user that Actions act as.
const ACTIONS_USER: i64 = -2;

const READ: &str = "the scope read:repository, and an account that may read the repository";
const WRITE: &str = "the scope write:repository, and an account that may write to the repository";
const ROLES: &str =
    "the scope read:repository, and an account that is an administrator of the repository";

pub(crate) struct Gitea(pub(crate) Api);

impl Gitea {
    pub(crate) async fn account(&self) -> Result<String, ForgeError> {
        let user: User = self.0.get("user", "an active account").await?;
        Ok(user.login)
    }

    pub(crate) async fn checks(&self, name: &str, commit: &str) -> Result<Vec<Check>, ForgeError> {
        // The combined status has no links to its pages. The default order is by whole seconds,
        // so entries could move between pages.
        let repository = repository_path(name)?;
        let path = format!("{repository}/commits/{commit}/statuses?sort=highestindex");
        let statuses = self.0.list(&path, PAGE, READ, Option::unwrap_or_default);
        let mut statuses: Vec<Status> = statuses.await?;
        statuses.sort_by_key(|status| status.id);
        let mut newest = BTreeMap::new();
        for status in statuses {
            let state = match status.state.as_str() {
                "pending" => CheckState::Pending,
                "success" => CheckState::Passed,
                "warning" | "skipped" => CheckState::Neutral,
                _ => CheckState::Failed,
            };
            newest.insert(status.context, state);
        }
        let checks = newest.into_iter();
        Ok(checks.map(|(name, state)| Check { name, state }).collect())
    }

    pub(crate) async fn set_status(
        &self,
        name: &str,
        commit: &str,
        status: &CommitStatus,
    ) -> Result<(), ForgeError> {
        let body = json!({
            "context": status.name,
            "description": shorten(&status.description, MAX_DESCRIPTION),
            "target_url": status.link,
            "state": match status.state {
                StatusState::Pending => "pending",
                StatusState::Success => "success",
                StatusState::Failure => "failure",
            },
        });
        let path = format!("{}/statuses/{commit}", repository_path(name)?);
        self.0.post(&path, &body, WRITE).await
    }

    pub(crate) async fn pull_requests(&self, name: &str) -> Result<Vec<PullRequest>, ForgeError> {
        let path = format!("{}/pulls?state=open", repository_path(name)?);
        // A pull request that the server cannot load is `null`.
        let pulls: Vec<Option<Pull>> = self.0.list(&path, PAGE, READ, identity).await?;
        Ok(pulls.into_iter().flatten().map(Into::into).collect())
    }

    pub(crate) async fn pull_request(
        &self,
        name: &str,
        number: u64,
    ) -> Result<PullRequest, ForgeError> {
        let path = format!("{}/pulls/{number}", repository_path(name)?);
        Ok(self.0.get::<Pull>(&path, READ).await?.into())
    }

    pub(crate) async fn may_write(&self, name: &str, author: &Author) -> Result<bool, ForgeError> {
        let (repository, login) = (repository_path(name)?, segment(&author.login)?);
        let path = format!("{repository}/collaborators/{login}/permission");
        let role: Role = self.0.get(&path, ROLES).await?;
        // A login can pass to another account.
        Ok(u64::try_from(role.user.id) == Ok(author.id)
            && matches!(role.permission.as_str(), "owner" | "admin" | "write"))
    }
}

#[derive(Serialize, Deserialize)]
struct Status {
    id: u64,
    context: String,
    #[serde(rename = "status")]
    state: String,
}

#[derive(Serialize, Deserialize)]
struct Pull {
    number: u64,
    state: String,
    head: Branch,
    base: Branch,
    user: Option<User>,
    labels: Option<Vec<Label>>,
}

impl From<Pull> for PullRequest {
    fn from(pull: Pull) -> Self {
        // Any reader can open a pull request by pushing to `refs/for/` (AGit). Its head is in the
        // repository itself, but is no branch, so its label is empty. Its `ref` alone proves
        // nothing: a list has `USER/TOPIC` there if a branch happens to have that name.
        let has_branch = !pull.head.label.is_empty() && pull.head.label == pull.head.r#ref;
        let author = pull.user.map(|user| Author {
            // Deleted and built-in users have negative IDs.
            id: user.id.try_into().unwrap_or_default(),
            login: user.login,
            is_bot: user.id == ACTIONS_USER,
        });
        let labels = pull.labels.into_iter().flatten();
        Self {
            number: pull.number,
            is_open: pull.state != "closed",
            is_internal: has_branch && pull.head.repo.is_some() && pull.head.repo == pull.base.repo,
            branch: pull.head.label,
            base: pull.base.label,
            author: author.unwrap_or_default(),
            labels: labels.map(|label| label.name).collect(),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Branch {
    /// The name of the branch. Unlike `ref`, it remains after the branch is deleted.
    label: String,
    r#ref: String,
    repo: Option<Id>,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Id {
    id: u64,
}

#[derive(Serialize, Deserialize)]
struct Label {
    name: String,
}

#[derive(Serialize, Deserialize)]
struct User {
    id: i64,
    login: String,
}

#[derive(Serialize, Deserialize)]
struct Role {
    permission: String,
    user: User,
}
