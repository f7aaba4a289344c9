//! The history of a stack's deployments.

use shoal_types::object::Deployer;

use super::{DeploymentResult, common::object, time::Time};

object! {
    /// The response of `GET /swarm/deployments/history?stack=NAME`.
    DeploymentHistory {
        /// Newest first.
        entries: Vec<DeploymentEntry> = "Entries";
        /// A deployment has changed the stack and has not finished, so no entry is live.
        is_partial: bool = "Partial";
        /// The services whose containers were changed or removed after the live deployment.
        modified: Vec<String> = "Modified" omitempty;
        /// Present while a client deploys, and until the cluster has settled an abandoned deployment.
        active: Option<ActiveDeployment> = "Active" omitempty;
        /// What else has happened to the stack, newest first.
        events: Vec<ProjectEvent> = "Events" omitempty;
    }

    ProjectEvent {
        time: Time = "Time";
        /// The end of a problem.
        ended_at: Time = "EndedAt" omitempty;
        /// `stopped`, `started`, `restarted`, `scaled`, `changed`, `maintenance`, `access` or `problem`.
        kind: String = "Kind";
        /// The person or token. It is empty for a problem.
        by: String = "By";
        /// The services or other objects that it concerns.
        text: String = "Text";
    }

    ActiveDeployment {
        /// The start of the deployment, or of the first unfinished one that it continues.
        since: Time = "Since";
        /// Why it is being undone, such as `was cancelled by ada`.
        cancellation: String = "Cancellation" omitempty;
        /// Its client has given up, or has stopped renewing the lease.
        is_abandoned: bool = "Abandoned" omitempty;
    }

    DeploymentEntry {
        /// The number, such as `7`. Later deployments that recorded no new version of the services
        /// are `7.1`, `7.2` and so on.
        id: String = "ID";
        started_at: Time = "StartedAt";
        ended_at: Time = "EndedAt" omitempty;
        /// The user name that the client reported.
        user: String = "User" omitempty;
        /// The name of the client's access token.
        token: String = "Token" omitempty;
        commit: Option<DeploymentCommit> = "Commit" omitempty;
        /// Why the stack was deployed without its source.
        cause: String = "Cause" omitempty;
        /// The deployment of another project whose images it took.
        promoted_from: String = "PromotedFrom" omitempty;
        /// For a rollback, the number of the deployment that it restored.
        restored: Option<u64> = "Restored" omitempty;
        result: DeploymentResult = "Result";
        is_live: bool = "Live";
        /// A rollback can return to this deployment.
        is_restorable: bool = "Restorable";
        /// The lines of the plan.
        changes: Vec<String> = "Changes";
        error: String = "Error" omitempty;
        /// What a rehearsal or watching the error rate has shown.
        verdict: String = "Verdict" omitempty;
        migrations: Vec<MigrationOutput> = "Migrations";
        /// The changes, the error and the output are not stored.
        is_abridged: bool = "Abridged" omitempty;
    }

    /// The Git commit that the client reported.
    DeploymentCommit {
        hash: String = "Hash";
        subject: String = "Subject";
        author: String = "Author";
        /// The project's directory had uncommitted changes.
        is_dirty: bool = "Dirty";
        /// The time of the commit in seconds since 1970.
        time: Option<i64> = "Time" omitempty;
    }

    MigrationOutput {
        service: String = "Service";
        /// The end of its standard output and standard error.
        output: String = "Output";
    }

    /// Describes a deployment for the history. Long texts are shortened.
    DeploymentDetails {
        commit: Option<DeploymentCommit> = "Commit" omitempty;
        /// If it is set, the deployment keeps the commit of the live one.
        cause: String = "Cause" omitempty;
        promoted_from: String = "PromotedFrom" omitempty;
        changes: Vec<String> = "Changes" omitempty;
        /// The data that the deployment detaches or carries over, or whose detachment it accepts.
        data: Vec<super::DataEntry> = "Data" omitempty;
        /// The lease only records a rehearsal, so it does not pause automatic updates.
        is_rehearsal: bool = "Rehearsal" omitempty;
    }
}

impl DeploymentEntry {
    pub fn deployer(&self) -> String {
        let (user, token) = (self.user.clone(), self.token.clone());
        Deployer { user, token }.to_string()
    }

    /// Describes the deployment in one line.
    pub fn title(&self) -> String {
        match (self.restored, self.cause.as_str(), &self.commit) {
            (Some(number), "", _) => format!("Rollback to {number}"),
            (Some(number), cause, _) => format!("Rollback to {number} ({cause})"),
            (None, "", commit) if !self.promoted_from.is_empty() => {
                let subject = commit.as_ref().map_or("Images", |own| &own.subject);
                format!("{subject} (from {})", self.promoted_from)
            }
            (None, "", Some(commit)) => commit.subject.clone(),
            (None, "", None) => {
                let mut steps = self.changes.iter().filter(|line| !line.starts_with(' '));
                match (steps.next_back(), steps.count()) {
                    (None, _) => String::new(),
                    (Some(step), 0) => step.clone(),
                    (Some(step), more) => format!("{step}, and {more} more"),
                }
            }
            (None, cause, _) => cause.to_owned(),
        }
    }
}

impl DeploymentCommit {
    /// Abbreviates the hash as `git describe --dirty` does.
    pub fn short(&self) -> String {
        let suffix = if self.is_dirty { "-dirty" } else { "" };
        format!("{:.7}{suffix}", self.hash)
    }
}

impl DeploymentResult {
    pub fn is_rehearsal(&self) -> bool {
        matches!(
            self,
            Self::RehearsalPassed | Self::RehearsalFailed | Self::RehearsalInconclusive
        )
    }

    /// Describes the result for people.
    pub fn label(&self) -> &str {
        match self {
            Self::Undone => "failed, undone",
            Self::RehearsalPassed => "rehearsal passed",
            Self::RehearsalFailed => "rehearsal failed",
            Self::RehearsalInconclusive => "rehearsal inconclusive",
            other => other.as_str(),
        }
    }
}

/// A row of a stack's timeline.
#[derive(Debug, Clone, Copy)]
pub enum Moment<'a> {
    Deployment(&'a DeploymentEntry),
    Event(&'a ProjectEvent),
}

impl Moment<'_> {
    pub fn time(self) -> Time {
        match self {
            Self::Deployment(entry) => entry.started_at,
            Self::Event(event) => event.time,
        }
    }
}

impl DeploymentHistory {
    /// Returns the deployments and the events, newest first. The deployments keep their order.
    pub fn timeline(&self) -> Vec<Moment<'_>> {
        let (mut moments, mut events) = (Vec::new(), self.events.iter().peekable());
        for entry in &self.entries {
            while let Some(event) = events.next_if(|own| own.time.0 > entry.started_at.0) {
                moments.push(Moment::Event(event));
            }
            moments.push(Moment::Deployment(entry));
        }
        moments.extend(events.map(Moment::Event));
        moments
    }
}

impl ProjectEvent {
    /// Returns the text, with the length of a problem.
    pub fn description(&self) -> String {
        match self.ended_at.0.zip(self.time.0) {
            Some((end, start)) => {
                let minutes = end.since(start).as_secs().div_ceil(60);
                format!("{}, for {minutes} min", self.text)
            }
            None if self.by.is_empty() => format!("{}, not resolved", self.text),
            None => self.text.clone(),
        }
    }
}
