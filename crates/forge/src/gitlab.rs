//! GitLab.
//!
//! The state of a pipeline includes Shoal's own statuses, so only its jobs are evaluated.

use std::{collections::BTreeMap, convert::identity};

use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_types::forge::{Author, Check, CheckState, CommitStatus, PullRequest, StatusState};

use crate::{
    ForgeError,
    api::{Api, PageSize, segment},
    shorten,
};

const PAGE: PageSize = ("per_page", 100);
/// The limit for both the description and the link of a status.
const MAX_TEXT: usize = 255;
/// The lowest role that may push.
const DEVELOPER: u32 = 30;

const READ: &str = "the scope read_api or api, and at least the role Reporter";
const WRITE: &str =
    "the scope api, and the role Developer, or one that may merge if the branch is protected";

pub(crate) struct GitLab(pub(crate) Api);

impl GitLab {
    pub(crate) async fn account(&self) -> Result<String, ForgeError> {
        let user: User = self.0.get("user", "an active account").await?;
        Ok(user.username)
    }

    pub(crate) async fn checks(&self, name: &str, commit: &str) -> Result<Vec<Check>, ForgeError> {
        let path = format!("{}/repository/commits/{commit}/statuses", project(name)?);
        let mut jobs: Vec<Job> = self.0.list(&path, PAGE, READ, identity).await?;
        // The list has the jobs of every pipeline. Those for another ref are other jobs.
        jobs.sort_by_key(|job| job.id);
        let mut newest = BTreeMap::new();
        for job in jobs {
            let state = job.state();
            newest.insert((job.name, job.r#ref), state);
        }
        let checks = newest.into_iter();
        Ok((checks.map(|((name, _), state)| Check { name, state })).collect())
    }

    pub(crate) async fn set_status(
        &self,
        name: &str,
        commit: &str,
        status: &CommitStatus,
    ) -> Result<(), ForgeError> {
        let mut body = json!({
            "name": status.name,
            "description": shorten(&status.description, MAX_TEXT),
            "state": match status.state {
                StatusState::Pending => "pending",
                StatusState::Success => "success",
                StatusState::Failure => "failed",
            },
        });
        if (1..=MAX_TEXT).contains(&status.link.len()) {
            body["target_url"] = json!(status.link);
        }
        let path = format!("{}/statuses/{commit}", project(name)?);
        match self.0.post(&path, &body, WRITE).await {
            Err(ForgeError::Refused {
                status: 400,
                message,
            }) if message.contains("Cannot transition status") => Ok(()),
            result => result,
        }
    }

    pub(crate) async fn pull_requests(&self, name: &str) -> Result<Vec<PullRequest>, ForgeError> {
        let path = format!("{}/merge_requests?state=opened", project(name)?);
        let merges: Vec<Merge> = self.0.list(&path, PAGE, READ, identity).await?;
        Ok(merges.into_iter().map(Into::into).collect())
    }

    pub(crate) async fn pull_request(
        &self,
        name: &str,
        number: u64,
    ) -> Result<PullRequest, ForgeError> {
        let path = format!("{}/merge_requests/{number}", project(name)?);
        Ok(self.0.get::<Merge>(&path, READ).await?.into())
    }

    pub(crate) async fn may_write(&self, name: &str, author: &Author) -> Result<bool, ForgeError> {
        // `all` includes the members of parent groups and invited groups.
        let path = format!("{}/members/all/{}", project(name)?, author.id);
        match self.0.get::<Member>(&path, READ).await {
            Ok(member) => Ok(member.access_level >= DEVELOPER && member.state == "active"),
            // A project that the token cannot see gives "404 Project Not Found" instead.
            Err(ForgeError::NotFound { message, .. }) if !message.contains("Project") => Ok(false),
            Err(error) => Err(error),
        }
    }
}

fn project(name: &str) -> Result<String, ForgeError> {
    Ok(format!("projects/{}", segment(name)?))
}

/// A job of a pipeline, or the status of another system.
#[derive(Serialize, Deserialize)]
struct Job {
    id: u64,
    name: String,
    r#ref: Option<String>,
    status: String,
    allow_failure: Option<bool>,
}

impl Job {
    fn state(&self) -> CheckState {
        match self.status.as_str() {
            "success" => CheckState::Passed,
            "skipped" => CheckState::Neutral,
            "failed" | "canceled" | "canceling" | "manual" if self.allow_failure == Some(true) => {
                CheckState::Neutral
            }
            // A manual job that may not fail holds up its pipeline until someone starts it.
            "created"
            | "waiting_for_resource"
            | "waiting_for_callback"
            | "preparing"
            | "pending"
            | "running"
            | "scheduled"
            | "manual" => CheckState::Pending,
            _ => CheckState::Failed,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Merge {
    iid: u64,
    state: String,
    source_project_id: Option<u64>,
    target_project_id: Option<u64>,
    source_branch: String,
    target_branch: String,
    author: Option<User>,
    labels: Vec<String>,
}

impl From<Merge> for PullRequest {
    fn from(merge: Merge) -> Self {
        let source = merge.source_project_id;
        let author = merge.author.map(|user| Author {
            id: user.id,
            is_bot: user.is_bot(),
            login: user.username,
        });
        Self {
            number: merge.iid,
            // It is `locked` during a merge, which can still fail.
            is_open: !matches!(merge.state.as_str(), "closed" | "merged"),
            is_internal: source.is_some() && source == merge.target_project_id,
            branch: merge.source_branch,
            base: merge.target_branch,
            author: author.unwrap_or_default(),
            labels: merge.labels,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct User {
    id: u64,
    username: String,
    bot: Option<bool>,
}

impl User {
    /// The author of a merge request may lack the flag, so the names that GitLab generates for
    /// access tokens and service accounts count as well.
    fn is_bot(&self) -> bool {
        let words: Vec<_> = self.username.split('_').collect();
        match words[..] {
            ["project" | "group", _, word, ..] if word.starts_with("bot") => true,
            ["service", "account", ..] => true,
            _ => self.bot == Some(true),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Member {
    access_level: u32,
    state: String,
}
