//! `shoal project follow` and `unfollow`.

mod pipeline;
mod setup;
pub(super) mod show;
pub(super) mod sync;

use std::{collections::BTreeSet, path::PathBuf};

use clap::{ArgGroup, Args};
use shoal_api_types::wire::{
    FollowPhase, FollowRequest, FollowStatus, UpdateOutcome, UpdateResult,
};
use shoal_project::{model::hazard::Kind, ops::follow, text::shell::quote_if_needed};
use shoal_types::Allow;

use self::{pipeline::PipelineArgs, setup::Setup};
use super::Project;
use crate::{
    backup::ssh_keys,
    error::{CliError, Result},
    input_files,
    opts::{Consent, hazards::hazard_id},
    output,
    session::retried,
};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("settings").multiple(true)))]
pub(super) struct FollowArgs {
    /// Accept this hazard of the first deployment
    #[arg(long, value_name = "list", value_parser = hazard_id, group = "settings")]
    accept: Vec<String>,
    /// Deploy with an administrator's access. Whoever can push then controls the cluster
    #[arg(long, group = "settings", conflicts_with = "allow")]
    admin: bool,
    /// Permit something that a deploy token may not do, such as port=2222
    #[arg(long, value_name = "list", group = "settings")]
    allow: Vec<String>,
    #[command(flatten)]
    consent: Consent,
    /// Do not wait for the first deployment
    #[arg(short, long, group = "settings")]
    detach: bool,
    /// Format the state: 'json' or a Go template
    #[arg(long, value_name = "string", conflicts_with_all = ["source", "settings", "plan"])]
    format: Option<String>,
    /// The server's public SSH key, as ssh-keyscan prints it (default: its current key)
    #[arg(long, value_name = "string", group = "settings")]
    host_key: Option<String>,
    /// Time between checks for new commits (default 1m)
    #[arg(long, value_name = "duration", value_parser = crate::token::lifetime, group = "settings")]
    interval: Option<i64>,
    /// Read the password or token for HTTPS from this file
    #[arg(long, value_name = "path", group = "settings", group = "password")]
    password_file: Option<String>,
    /// Read the password or token for HTTPS from stdin
    #[arg(long, group = "settings", group = "password")]
    password_stdin: bool,
    #[command(flatten)]
    pipeline: PipelineArgs,
    /// Also include the services of this profile
    #[arg(long, value_name = "list", group = "settings")]
    profile: Vec<String>,
    /// Use the private SSH key in this file instead of a generated one
    #[arg(long, value_name = "path", group = "settings")]
    ssh_key: Option<PathBuf>,
    /// Store or replace this file, which Git lacks or has encrypted
    #[arg(long, value_name = "list", group = "settings")]
    store: Vec<PathBuf>,
    /// Delete this stored file
    #[arg(long, value_name = "list", group = "settings")]
    unstore: Vec<PathBuf>,
    /// Store your logins for the registries that the project uses
    #[arg(long, group = "settings")]
    with_registry_auth: bool,
    /// User name for HTTPS
    #[arg(short, long, value_name = "string", requires = "password")]
    username: Option<String>,
    /// The repository, optionally followed by #BRANCH or #BRANCH:DIRECTORY (default: that of this checkout)
    #[arg(value_name = "URL")]
    source: Option<String>,
    /// The project's flags, which also apply in the repository.
    #[arg(skip)]
    pub(super) files: Vec<String>,
    #[arg(skip)]
    pub(super) environment: Option<String>,
}

impl FollowArgs {
    /// Returns whether the command only asks for the state.
    fn is_bare(&self) -> bool {
        let lists = [&self.accept, &self.allow, &self.profile];
        let texts = [&self.source, &self.host_key, &self.password_file];
        lists.iter().all(|list| list.is_empty())
            && texts.iter().all(|text| text.is_none())
            && !(self.consent.confirmation.yes
                && (!self.files.is_empty() || self.environment.is_some()))
            && self.pipeline == PipelineArgs::default()
            && self.store.is_empty()
            && self.unstore.is_empty()
            && self.interval.is_none()
            && self.ssh_key.is_none()
            && !(self.admin
                || self.detach
                || self.password_stdin
                || self.with_registry_auth
                || self.consent.preview.plan)
    }

    /// Returns `base` with the given flags.
    fn request(&self, base: FollowRequest) -> Result<FollowRequest> {
        let or = |given: &[String], old| {
            if given.is_empty() {
                old
            } else {
                given.to_vec()
            }
        };
        let admin = self.admin || (base.admin && self.allow.is_empty());
        let allow: BTreeSet<_> = base
            .allow
            .iter()
            .chain(&self.allow)
            .filter(|_| !admin)
            .cloned()
            .collect();
        let mut request = FollowRequest {
            source: base.source,
            interval: self.interval.unwrap_or(base.interval),
            allow: allow.into_iter().collect(),
            admin,
            files: or(&self.files, base.files),
            profiles: or(&self.profile, base.profiles),
            environment: self.environment.clone().unwrap_or(base.environment),
            host_key: self
                .host_key
                .as_deref()
                .map(ssh_keys::host_key)
                .unwrap_or_default(),
            username: self.username.clone().unwrap_or_default(),
            accept: self.accept.clone(),
            pipeline: Some(self.pipeline.apply(base.pipeline.unwrap_or_default())),
            ..FollowRequest::default()
        };

        let filled = |what: &str, text: String| match text.trim() {
            "" => Err(CliError::message(format!("{what} is empty"))),
            text => Ok(text.to_owned()),
        };
        if let Some(key) = &self.host_key {
            filled("--host-key", key.clone())?;
        }
        if let Some(path) = &self.ssh_key {
            let text = filled("the file of --ssh-key", input_files::read_file(path)?)?;
            request.private_key = ssh_keys::private_key(&text).map_err(CliError::message)?;
        }
        if let Some(file) = self
            .password_file
            .as_deref()
            .or_else(|| self.password_stdin.then_some("-"))
        {
            request.password = filled("the password", input_files::read(file)?)?;
        }
        Ok(request)
    }
}

async fn status(project: &Project<'_>) -> Result<FollowStatus> {
    retried(|| project.session.api.follow_status(&project.name)).await
}

pub(super) async fn run(project: &Project<'_>, args: &FollowArgs) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    let (before, confirmation) = (status(project).await?, args.consent.confirmation);
    let is_query =
        args.is_bare() && (before.git.is_some() || args.format.is_some() || !confirmation.yes);
    if is_query {
        show::status(name, &before, args.format.as_deref())?;
        if before.git.is_some() || args.format.is_some() {
            return Ok(());
        }
    }

    let mut setup = match Box::pin(Setup::read(project, args)).await {
        Ok(setup) if is_query && !confirmation.is_interactive() => {
            output::note(setup.advice());
            return Ok(());
        }
        Err(error) if is_query => {
            output::note(format!("To follow a repository: {error}"));
            return Ok(());
        }
        setup => setup?,
    };

    let keys = api.follow_keys(name, &setup.request).await?;
    let pipeline = setup.request.pipeline.clone().unwrap_or_default();
    follow::sync::check_pipeline(&project.session.engine(), &pipeline, &keys).await?;
    if keys.deploy_key != before.deploy_key || args.source.is_some() {
        show::keys(&keys)?;
    }
    setup.request.host_key = keys.host_key;

    let has_agreed =
        setup.ask(keys.deploy_key != before.deploy_key && !keys.deploy_key.is_empty())?;
    let mut plan = Box::pin(setup.verify(!keys.deploy_key.is_empty())).await?;
    output::line(format!("Commit {}", plan.title()))?;
    show::output(&plan)?;
    let earlier = setup.hazards_of_live_commit(&plan).await?;
    plan.hazards.extend(earlier);
    output::line(format!(
        "The repository's deployments get {}",
        show::access(&setup.request)
    ))?;
    output::line(format!(
        "The cluster deploys {}",
        pipeline.describe(&keys.forge)
    ))?;
    if args.consent.preview.plan {
        return Ok(());
    }

    // The next commit would carry these differences into production, so they cannot wait for `sync`.
    let is_difference = |id: &&String| {
        before.git.is_none()
            && [Kind::Setting, Kind::Secret, Kind::Behind]
                .iter()
                .any(|kind| id.starts_with(&kind.id("")))
            && !args.accept.contains(id)
    };
    let differences: Vec<_> = plan.hazards.keys().filter(is_difference).cloned().collect();
    let question = match plan.outcome {
        _ if !differences.is_empty() => {
            "Make the changes that the hazards describe, and deploy all later commits?"
        }
        UpdateOutcome::Hazard => "Follow the repository, although this commit must wait for you?",
        _ => "Deploy this commit and all later ones?",
    };
    if !differences.is_empty() && !confirmation.is_interactive() {
        return Err(CliError::message(format!(
            "{}, because following would change the project. If you intend that, run:\n  {}{}",
            setup.outcome(),
            setup.command(),
            flags("--accept", &differences)
        )));
    }
    if !(has_agreed && plan.outcome == UpdateOutcome::Unchanged) {
        confirmation.ask(question, setup.outcome())?;
    }

    setup.request.accept.extend(differences);
    setup.request.revision = plan.commit.map(|commit| commit.hash).unwrap_or_default();
    let status = api.follow(name, &setup.request).await?;
    output::line(format!(
        "{name} follows {}",
        status.git.as_ref().map_or("", |git| &git.source)
    ))?;
    if args.detach {
        return Ok(());
    }
    sync::finish(
        project,
        &FollowStatus::default(),
        status,
        confirmation.is_interactive(),
    )
    .await
}

/// Describes the access that a deployment has lacked.
fn needs(result: &UpdateResult) -> Option<String> {
    if result.needs_admin {
        return Some(
            "The project needs: --admin, with which anyone who can push controls the cluster"
                .to_owned(),
        );
    }
    (!result.missing.is_empty()).then(|| {
        let mut text = format!("The project needs:{}", flags("--allow", &result.missing));
        let roots: Vec<_> = result
            .missing
            .iter()
            .filter(|text| text.parse::<Allow>().is_ok_and(|own| own.amounts_to_root()))
            .cloned()
            .collect();
        if !roots.is_empty() {
            text = format!(
                "{text}\nWARNING: with {}, anyone who can push gets root access to the nodes",
                roots.join(" or ")
            );
        }
        text
    })
}

/// Returns the flag for each value, ready for a shell and with a space before it.
fn flags<'a>(flag: &str, values: impl IntoIterator<Item = &'a String>) -> String {
    let each = values
        .into_iter()
        .map(|value| format!(" {flag} {}", quote_if_needed(value)));
    each.collect::<Vec<_>>().concat()
}

pub(super) async fn unfollow(project: &Project<'_>) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    let before = status(project).await?;
    if !before.preview_of.is_empty() {
        return Err(CliError::message(format!(
            "{name} is the preview of a pull request. Close that, or run: shoal project -p {} follow --previews=false",
            before.preview_of
        )));
    }
    api.unfollow(name).await?;

    let images = format!(
        "{name} still follows its images. To end that, remove x-updates and run shoal deploy"
    );
    match (before.git, status(project).await?.phase != FollowPhase::Off) {
        (None, true) => Err(CliError::Message(images)),
        (None, false) => {
            project.services().await?;
            output::line(format!("{name} follows nothing"))
        }
        (Some(git), follows_images) => {
            output::line(format!(
                "{name} no longer follows {}. Its services keep running",
                git.source
            ))?;
            if !before.pending.is_empty() {
                output::note(format!(
                    "The deployment of {} may be unfinished: see shoal status",
                    before.pending
                ));
            }
            if follows_images {
                output::note(images);
            }
            Ok(())
        }
    }
}
