//! `shoal project follow` and `unfollow`.

pub(super) mod show;
pub(super) mod sync;

use std::path::PathBuf;

use clap::Args;
use shoal_api_types::wire::{
    FollowPhase, FollowRequest, FollowStatus, UpdateOutcome, UpdateResult,
};
use shoal_project::{error::unsupported, run::retry::retry, text::shell::quote_if_needed};

use super::Project;
use crate::{
    backup::ssh_keys,
    error::{CliError, Result},
    input_files,
    opts::Consent,
    output::{self, Terminal},
};

const NOT_FOLLOWED: &str = "Nothing was changed";

#[derive(Debug, Args)]
#[command(mut_arg("plan", |arg| arg.requires("source")))]
pub(super) struct FollowArgs {
    /// Deploy with an administrator's access. Whoever can push then controls the cluster
    #[arg(long, requires = "source", conflicts_with = "allow")]
    admin: bool,
    /// Permit something that a deploy token may not do, such as port=2222
    #[arg(long, value_name = "list", requires = "source")]
    allow: Vec<String>,
    #[command(flatten)]
    consent: Consent,
    /// Do not wait for the first deployment
    #[arg(short, long, requires = "source")]
    detach: bool,
    /// Format the state: 'json' or a Go template
    #[arg(long, value_name = "string", conflicts_with = "source")]
    format: Option<String>,
    /// The server's public SSH key, as ssh-keyscan prints it (default: its current key)
    #[arg(long, value_name = "string", requires = "source")]
    host_key: Option<String>,
    /// Time between checks for new commits (default 1m)
    #[arg(long, value_name = "duration", value_parser = crate::token::lifetime, requires = "source")]
    interval: Option<i64>,
    /// Read the password or token for HTTPS from this file
    #[arg(long, value_name = "path", requires = "source", group = "password")]
    password_file: Option<String>,
    /// Read the password or token for HTTPS from stdin
    #[arg(long, requires = "source", group = "password")]
    password_stdin: bool,
    /// Also include the services of this profile
    #[arg(long, value_name = "list", requires = "source")]
    profile: Vec<String>,
    /// Use the private SSH key in this file instead of a generated one
    #[arg(long, value_name = "path", requires = "source")]
    ssh_key: Option<PathBuf>,
    /// User name for HTTPS
    #[arg(short, long, value_name = "string", requires = "password")]
    username: Option<String>,
    /// The repository, optionally followed by #BRANCH or #BRANCH:DIRECTORY
    #[arg(value_name = "URL")]
    source: Option<String>,
    /// The project's flags, which also apply in the repository.
    #[arg(skip)]
    pub(super) files: Vec<String>,
    #[arg(skip)]
    pub(super) environment: Option<String>,
}

impl FollowArgs {
    fn request(&self, source: &str) -> Result<FollowRequest> {
        let mut request = FollowRequest {
            source: source.to_owned(),
            interval: self.interval.unwrap_or(0),
            allow: self.allow.clone(),
            admin: self.admin,
            files: self.files.clone(),
            profiles: self.profile.clone(),
            environment: self.environment.clone().unwrap_or_default(),
            host_key: self
                .host_key
                .as_deref()
                .map(ssh_keys::host_key)
                .unwrap_or_default(),
            username: self.username.clone().unwrap_or_default(),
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
    let (api, name) = (&project.session.api, &project.name);
    retry(&Terminal, async |_| {
        api.follow_status(name)
            .await
            .map_err(unsupported("automatic updates"))
    })
    .await
}

pub(super) async fn run(project: &Project<'_>, args: &FollowArgs) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    let Some(source) = &args.source else {
        return show::status(name, &status(project).await?, args.format.as_deref());
    };

    let mut request = args.request(source)?;
    let keys = api
        .follow_keys(name, &request)
        .await
        .map_err(unsupported("automatic updates"))?;
    show::keys(&keys)?;
    request.host_key = keys.host_key;

    let plan = verify(project, args, &mut request, !keys.deploy_key.is_empty()).await?;
    output::line(format!("Commit {}", plan.title()))?;
    show::output(&plan)?;
    output::line(format!(
        "The repository's deployments get {}",
        show::access(&request)
    ))?;
    if args.consent.preview.plan {
        return Ok(());
    }

    let question = match plan.outcome {
        UpdateOutcome::Hazard => "Follow the repository, although this commit must wait for you?",
        _ => "Deploy this commit and all later ones?",
    };
    args.consent.confirmation.ask(question, NOT_FOLLOWED)?;
    let status = api.follow(name, &request).await?;
    output::line(format!("{name} follows {source}"))?;

    if args.detach {
        return Ok(());
    }
    sync::finish(
        project,
        &FollowStatus::default(),
        status,
        args.consent.confirmation.is_interactive(),
    )
    .await
}

/// Returns a plan that the cluster could deploy. On a terminal, the user may add the deploy key
/// and the missing exceptions, or push a fix, meanwhile.
async fn verify(
    project: &Project<'_>,
    args: &FollowArgs,
    request: &mut FollowRequest,
    has_deploy_key: bool,
) -> Result<UpdateResult> {
    let is_interactive = args.consent.confirmation.is_interactive();
    loop {
        output::note("Fetching the repository and planning its deployment");
        let plan = project
            .session
            .api
            .plan_follow(&project.name, request)
            .await?;
        if plan.is_success() || plan.outcome == UpdateOutcome::Hazard {
            return Ok(plan);
        }
        output::note(show::text(&plan));

        if let Some(needs) = needs(&plan) {
            if plan.needs_admin
                || !is_interactive
                || !output::confirm(&format!("{needs}. Continue?"))?
            {
                return Err(CliError::message(format!(
                    "{needs}\nA build from a local or private base image also needs --allow image=REPOSITORY\n{NOT_FOLLOWED}."
                )));
            }
            request.allow.extend(plan.missing);
            continue;
        }

        let may_lack_key = has_deploy_key && plan.commit.is_none();
        let question = if may_lack_key {
            "Try again, with the same deploy key?"
        } else {
            "Try again, after you have fixed that?"
        };
        if !((may_lack_key || plan.commit.is_some())
            && is_interactive
            && output::confirm(question)?)
        {
            return Err(CliError::message(format!("{NOT_FOLLOWED}.")));
        }
    }
}

/// Describes the access that a deployment has lacked.
fn needs(result: &UpdateResult) -> Option<String> {
    if result.needs_admin {
        return Some(
            "The project needs: --admin, with which anyone who can push controls the cluster"
                .to_owned(),
        );
    }
    (!result.missing.is_empty())
        .then(|| format!("The project needs:{}", flags("--allow", &result.missing)))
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
