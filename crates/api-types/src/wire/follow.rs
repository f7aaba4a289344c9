//! Projects that follow a Git repository or image tags. Docker lacks these objects.

use super::{
    common::{Map, object},
    history::DeploymentCommit,
    state::{FollowPhase, UpdateOutcome},
    time::Time,
};

object! {
    /// What to follow. It replaces the project's earlier settings. Omitted credentials are kept
    /// if the repository stays the same.
    FollowRequest {
        /// `URL#REFERENCE:DIRECTORY`.
        source: String = "Source";
        /// The nanoseconds between polls. 0 selects one minute.
        interval: i64 = "Interval" omitempty;
        allow: Vec<String> = "Allow" omitempty;
        admin: bool = "Admin" omitempty;
        /// The Compose files, relative to the directory. Like `Profiles` and `Environment`, they
        /// default to those of the live deployment.
        files: Vec<String> = "Files" omitempty;
        profiles: Vec<String> = "Profiles" omitempty;
        environment: String = "Environment" omitempty;
        /// An SSH key to use instead of the generated one.
        private_key: String = "PrivateKey" omitempty;
        /// The server's SSH key as `TYPE BASE64`.
        host_key: String = "HostKey" omitempty;
        username: String = "Username" omitempty;
        password: String = "Password" omitempty;
        /// The files to add to each checkout. Those that are stored under other paths are kept.
        stored: Vec<StoredFile> = "Stored" omitempty;
        /// The hazards to accept for the first deployment.
        accept: Vec<String> = "Accept" omitempty;
        /// The full hash of the commit that `Accept` applies to. A plan uses it instead of the newest one.
        revision: String = "Revision" omitempty;
        /// Without it, the earlier settings stay.
        pipeline: Option<Pipeline> = "Pipeline" omitempty;
    }

    /// What a commit must pass before it is deployed, and the previews of pull requests.
    Pipeline {
        /// The names of checks. Without any, all checks count if the forge is connected.
        wait_for: Vec<String> = "WaitFor" omitempty;
        ignore_checks: bool = "IgnoreChecks" omitempty;
        /// The project whose images are used. A commit waits until that project runs it.
        from: String = "From" omitempty;
        previews: bool = "Previews" omitempty;
        /// The project whose data and variables a preview may copy.
        preview_data: String = "PreviewData" omitempty;
    }

    /// A file or directory that Git lacks, has encrypted, or has without its mode and owner.
    StoredFile {
        /// Relative to the root of the repository.
        path: String = "Path";
        /// In base64. Absent in responses, and if Git has the content.
        content: Option<String> = "Content" omitempty;
        /// In a response: the content is stored.
        has_content: bool = "HasContent" omitempty;
        /// It is a directory that Git lacks.
        is_directory: bool = "Directory" omitempty;
        /// The ID of the encrypted blob that the content stands for.
        replaces: String = "Replaces" omitempty;
        mode: u32 = "Mode";
        uid: u32 = "UID";
        gid: u32 = "GID";
        /// In a request: deletes the stored file.
        remove: bool = "Remove" omitempty;
    }

    /// The access beyond that of a deploy token which a project's services have.
    ProjectAccess {
        allow: Vec<String> = "Allow" omitempty;
        /// No exception permits one of the services.
        admin: bool = "Admin" omitempty;
    }

    /// The public keys of an SSH connection. They are empty for other transports.
    FollowKeys {
        /// Empty if the user has supplied the key.
        deploy_key: String = "DeployKey" omitempty;
        host_key: String = "HostKey" omitempty;
        /// The host key's fingerprint, if that key was neither given nor pinned earlier.
        fingerprint: String = "Fingerprint" omitempty;
        /// The address of the connected forge that has the repository, for any transport.
        forge: String = "Forge" omitempty;
    }

    FollowStatus {
        phase: FollowPhase = "Phase";
        /// Why the phase is `paused`, `retrying`, `unreachable`, `checking` or `blocked`.
        reason: String = "Reason" omitempty;
        /// The settings without credentials. Absent unless the project follows Git.
        git: Option<FollowRequest> = "Git" omitempty;
        deploy_key: String = "DeployKey" omitempty;
        /// The commit of the followed branch or tag.
        head: String = "Head" omitempty;
        /// The address of the connected forge that has the repository.
        forge: String = "Forge" omitempty;
        /// Why commit statuses or previews do not work.
        forge_error: String = "ForgeError" omitempty;
        /// The names of the previews of pull requests.
        previews: Vec<String> = "Previews" omitempty;
        /// The project whose pull request this project is the preview of.
        preview_of: String = "PreviewOf" omitempty;
        /// The current leader's last successful poll.
        checked_at: Time = "CheckedAt" omitempty;
        /// The revision that is queued or being deployed.
        pending: String = "Pending" omitempty;
        /// The end of the output of the running deployment. It needs the deploy role.
        output: String = "Output" omitempty;
        last_commit: Option<UpdateResult> = "LastCommit" omitempty;
        last_images: Option<UpdateResult> = "LastImages" omitempty;
        /// Describes the new image of each service that has one, and what happens to it.
        waiting_images: Map = "WaitingImages" omitempty;
        /// Earlier updates of other images that have failed or still wait.
        open_images: Vec<UpdateResult> = "OpenImages" omitempty;
        /// The registries for which the project stores a login.
        logins: Vec<String> = "Logins" omitempty;
        /// Present if an administrator has asked for it.
        access: Option<ProjectAccess> = "Access" omitempty;
    }

    /// The result of an automatic update, or of its plan.
    UpdateResult {
        /// The abbreviated commit, or an ID of the set of images.
        revision: String = "Revision";
        commit: Option<DeploymentCommit> = "Commit" omitempty;
        /// The new image of each service.
        images: Map = "Images" omitempty;
        ended_at: Time = "EndedAt" omitempty;
        outcome: UpdateOutcome = "Outcome";
        error: String = "Error" omitempty;
        /// The end of the deployment's output.
        output: String = "Output" omitempty;
        /// The description of each hazard that is not accepted, by its ID.
        hazards: Map = "Hazards" omitempty;
        /// The values of `Allow` that the project needs and lacks.
        missing: Vec<String> = "Missing" omitempty;
        needs_admin: bool = "NeedsAdmin" omitempty;
        /// In a plan, the variables that have no value, each with whether it must be plain.
        missing_variables: std::collections::BTreeMap<String, bool> = "MissingVariables" omitempty;
        /// In a plan, the env files that neither the repository nor the cluster has.
        missing_env_files: Vec<String> = "MissingEnvFiles" omitempty;
    }

    SyncRequest {
        resume: bool = "Resume" omitempty;
        /// A failed or waiting revision to try again. It must still be the newest one.
        revision: String = "Revision" omitempty;
        /// The hazards to accept for that revision.
        accept: Vec<String> = "Accept" omitempty;
        carry_data: bool = "CarryData" omitempty;
        no_rehearse: bool = "NoRehearse" omitempty;
        /// Deploys `Revision` although it has not passed its checks. It needs the admin role.
        skip_checks: bool = "SkipChecks" omitempty;
    }
}

impl Pipeline {
    pub fn needs_forge(&self) -> bool {
        self.previews || !self.wait_for.is_empty()
    }

    /// Says which commits are deployed. `forge` is the address of the connected forge, or empty.
    pub fn describe(&self, forge: &str) -> String {
        let checks = match &self.wait_for[..] {
            [] if self.ignore_checks || forge.is_empty() => None,
            [] => Some(format!("its checks on {forge} have passed")),
            names => Some(format!("it has passed {} on {forge}", names.join(", "))),
        };
        let source = (!self.from.is_empty()).then(|| format!("{} runs it", self.from));
        let conditions: Vec<_> = checks.into_iter().chain(source).collect();
        match conditions.join(", and ").as_str() {
            "" => "each commit, whatever its checks say".to_owned(),
            conditions => format!("a commit when {conditions}"),
        }
    }
}

impl FollowStatus {
    /// Returns the last result for Git, and then those for images.
    pub fn results(&self) -> impl Iterator<Item = &UpdateResult> {
        self.last_commit
            .iter()
            .chain(&self.last_images)
            .chain(&self.open_images)
    }

    /// Describes the phase for people.
    pub fn summary(&self) -> String {
        let (pending, reason) = (&self.pending, &self.reason);
        match &self.phase {
            FollowPhase::Off => "follows nothing".to_owned(),
            FollowPhase::Current => "up to date".to_owned(),
            FollowPhase::Deploying => format!("deploying {pending}"),
            FollowPhase::Retrying => format!("retrying {pending} after an error: {reason}"),
            FollowPhase::Unreachable => format!("cannot check for updates: {reason}"),
            FollowPhase::Paused => format!("paused, because {reason}"),
            FollowPhase::Waiting => "an update has hazards, and waits for you".to_owned(),
            FollowPhase::Failed => "an update has failed".to_owned(),
            FollowPhase::Checking => format!("{pending} waits, because {reason}"),
            FollowPhase::Blocked => format!("{pending} is not deployed, because {reason}"),
            other => other.to_string(),
        }
    }
}

impl UpdateResult {
    /// Returns whether a hazard may be a renamed volume, whose data can be carried over.
    /// That of a host path cannot.
    pub fn may_carry(&self) -> bool {
        self.hazards
            .keys()
            .any(|id| id.starts_with("detach:") && !id.starts_with("detach:/"))
    }

    pub fn is_success(&self) -> bool {
        matches!(
            self.outcome,
            UpdateOutcome::Deployed | UpdateOutcome::Unchanged | UpdateOutcome::Planned
        )
    }

    /// Returns the revision with its commit's subject or its services.
    pub fn title(&self) -> String {
        let subject = self.commit.iter().map(|commit| &commit.subject);
        let parts: Vec<&str> = subject
            .chain(self.images.keys())
            .map(String::as_str)
            .collect();
        if parts.is_empty() {
            return self.revision.clone();
        }
        format!("{} ({})", self.revision, parts.join(", "))
    }
}

impl UpdateOutcome {
    /// Describes the outcome for people.
    pub fn label(&self) -> &str {
        match self {
            Self::Hazard => "waiting, because it has hazards",
            Self::RehearsalFailed => "failed in the rehearsal",
            Self::Inconclusive => "not deployed, because the rehearsal was inconclusive",
            other => other.as_str(),
        }
    }
}
