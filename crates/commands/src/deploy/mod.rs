//! `shoal deploy`: builds the Compose project in the working directory, shows the plan, rolls it out, and checks its URLs.
//!
//! "A deployment" in `ARCHITECTURE.md` describes each step and its failures.

mod certificate_wait;
pub(crate) mod page;
mod silence;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod unattended;
pub(crate) mod urls;

use clap::Args;
use futures_util::FutureExt as _;
use shoal_api_types::wire::{DataEntry, NEVER_EXPIRES, ProjectRestoreRequest};

use crate::{
    engine::{
        model::{
            journal::Origin,
            stack::{Stack, check_new_name},
        },
        ops::{deploy, images, restore, rollback::Restore},
        plan::{rehearsal, safety::Safety, summary::Summary},
        run::{lease, queue, submit::Submitter, transaction::Transaction},
        translate::{builds, project::Options},
    },
    error::{CliError, Result},
    opts::{BadValue, Consent},
    output,
    session::Session,
    stack::compose,
};

#[derive(Debug, Args)]
#[command(mut_arg("compose_file", |arg| arg
    .visible_short_alias('f')
    .visible_alias("file")
    .help("Path to a Compose file, or \"-\" to read from stdin (default \"compose.yaml\")")))]
#[command(mut_arg("plan", |arg| arg.help("Build the images and show the planned changes without applying them")))]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    pub(crate) sources: compose::SourceArgs,
    /// Use the cluster, stack, files and variables of this entry of x-environments
    #[arg(long, value_name = "string")]
    pub(crate) env: Option<String>,
    /// Remove a new stack with its volumes this long after its last deployment, such as 3d; "never" ends that
    #[arg(long, value_name = "duration", value_parser = parse, conflicts_with = "rollback")]
    pub(crate) expires: Option<i64>,
    /// Wait this long for another deployment of the stack to end (15m without a value)
    #[arg(long, value_name = "duration", value_parser = crate::token::lifetime, num_args = 0..=1, default_missing_value = "15m")]
    lock_wait: Option<i64>,
    /// Do not use the cache when building images
    #[arg(long)]
    no_cache: bool,
    /// Do not wait for certificates, and do not look up or request the URLs
    #[arg(long)]
    pub(crate) no_check: bool,
    #[command(flatten)]
    pub(crate) consent: Consent,
    /// Name of the stack (default: name in the Compose file, or else the name of its directory)
    #[arg(short, long, value_name = "string")]
    pub(crate) project_name: Option<String>,
    /// Remove the stack's services that are no longer in the Compose files
    #[arg(long)]
    prune: bool,
    /// Look for newer versions of the images and base images in their registries
    #[arg(long)]
    pub(crate) pull: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Return to the previous deployment, or to the deployment with this number
    #[arg(long, value_name = "int", conflicts_with_all = ["no_cache", "prune", "pull"])]
    #[expect(
        clippy::option_option,
        reason = "clap's type for a flag with an optional value"
    )]
    pub(crate) rollback: Option<Option<u64>>,
    /// Let the services lose the values of these variables, which this machine does not set
    #[arg(
        long,
        value_name = "list",
        value_delimiter = ',',
        conflicts_with = "rollback"
    )]
    pub(crate) unset: Vec<String>,
    /// Deploy only the new images of the deployed tags, without reading the services from files
    #[arg(long, conflicts_with_all = ["rollback", "no_cache", "prune", "pull", "unset", "carry_data", "expires"])]
    update_images: bool,
    /// Send your registry credentials to the nodes, so that they can pull private images
    #[arg(long)]
    with_registry_auth: bool,
    #[command(flatten)]
    pub(crate) safety: Safety,
    #[command(flatten)]
    pub(crate) rehearsal: rehearsal::RehearsalArgs,
    /// Give each renamed or newly named volume the data of the volume that it replaces
    #[arg(long, conflicts_with = "rollback")]
    pub(crate) carry_data: bool,
    /// With --rollback, keep the current values of variables and secrets
    #[arg(long, requires = "rollback")]
    keep_variables: bool,
    /// With --rollback, also return the data to the restore point of that deployment, and lose later writes
    #[arg(long, requires = "rollback", conflicts_with_all = ["keep_variables", "safe", "accept"])]
    with_data: bool,
    /// With --with-data, allow a restore point that lacks some volumes
    #[arg(long, requires = "with_data")]
    partial: bool,
    /// Also show internal labels and defaults in the plan
    #[arg(long)]
    pub(crate) verbose: bool,
    /// Deploy only these services, with their migrations and missing dependencies
    #[arg(value_name = "SERVICE", conflicts_with_all = ["prune", "rollback"])]
    pub(crate) services: Vec<String>,
}

impl DeployArgs {
    pub(crate) fn reads_files(&self) -> bool {
        self.rollback.is_none() && !self.update_images
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            images: builds::Options {
                no_cache: self.no_cache,
                pull: self.pull,
                quiet: self.quiet,
            },
            prunes: self.prune,
            with_registry_auth: self.with_registry_auth,
            lifetime: self.expires,
            services: self.services.clone(),
            carried: Vec::new(),
        }
    }
}

pub(crate) async fn run(session: &Session, args: &DeployArgs) -> Result {
    tokio::select! {
        result = run_in_turn(session, args).boxed_local() => result,
        never = silence::explain(&session.api).boxed_local() => match never {},
    }
}

async fn run_in_turn(session: &Session, args: &DeployArgs) -> Result {
    let Some(wait) = args.lock_wait else {
        return attempt(session, args)
            .boxed_local()
            .await
            .map_err(|error| match error {
                CliError::Overtaken(_) => error.wrap("", ", or pass --lock-wait"),
                error => error,
            });
    };
    if args.sources.has_pipe() {
        return Err(CliError::message(
            "--lock-wait may read the files again, so it cannot use a pipe: save the input to a file",
        ));
    }

    let name = match &args.project_name {
        Some(name) => name.clone(),
        None => compose::Outline::read(&args.sources)?.name()?.to_owned(),
    };
    let api = session.for_stack(&name).api;
    queue::run(&api, &name, wait, &|| attempt(session, args).boxed_local()).await
}

async fn attempt(session: &Session, args: &DeployArgs) -> Result {
    let given = args.project_name.as_deref();
    if args.reads_files() {
        return deploy::run(session, args).boxed_local().await;
    }
    // Only the name is needed, so errors in the files are no obstacle.
    let name = match given {
        Some(name) => name.to_owned(),
        None => compose::load_project(&args.sources, None)?.name,
    };
    check_new_name(&name)?;

    let session = &session.for_stack(&name);
    let Some(number) = args.rollback else {
        return images::run_newest(session, args, &name).boxed_local().await;
    };
    roll_back(session, args, &Stack(&name), number)
        .boxed_local()
        .await
}

async fn roll_back(
    session: &Session,
    args: &DeployArgs,
    stack: &Stack<'_>,
    number: Option<u64>,
) -> Result {
    let api = &session.api;
    if args.with_data {
        let request = ProjectRestoreRequest {
            rollback: true,
            deployment: number,
            partial: args.partial,
            user: lease::local_user(),
            ..ProjectRestoreRequest::default()
        };
        let options = restore::Options {
            consent: args.consent,
            quiet: args.quiet,
            timeout: restore::DEFAULT_TIMEOUT,
        };
        return Box::pin(restore::restore(api, stack, request, options)).await;
    }

    let restore = Box::pin(Restore::plan(api, stack, number, args.keep_variables)).await?;
    let (record, mut safety) = (&restore.record, args.safety.clone());

    output::line(format!(
        "Returning to deployment {} from {}. Migrations are not undone.",
        record.number,
        record.origin()
    ))?;
    let answer = confirm(
        session,
        args,
        stack.0,
        &restore.summary(args.verbose),
        &mut safety,
    )?;
    if !matches!(answer, Answer::Apply) {
        return Ok(());
    }

    let transaction = restore.transaction(
        submitter(session, &args.options()),
        stack,
        Origin::default(),
        &safety,
        args.quiet,
    );
    apply(&transaction, args).await
}

pub(crate) async fn apply(transaction: &Transaction<'_>, args: &DeployArgs) -> Result {
    let report = urls::Report {
        checks: !args.no_check,
        quiet: args.quiet,
    };
    transaction.run(Some(report)).boxed_local().await
}

pub(crate) fn submitter<'a>(session: &'a Session, options: &Options) -> Submitter<'a> {
    Submitter {
        session,
        api: &session.api,
        // As with `docker compose up`, a deployment does not upgrade the database unless the user asks for it.
        resolve_image: if options.images.pull {
            "always"
        } else {
            "changed"
        },
        with_registry_auth: options.with_registry_auth,
        confined: "",
    }
}

pub(crate) enum Answer {
    Apply,
    /// The user only wanted to see the plan.
    Stop,
    /// The user wants a new plan with this alias.
    Carry(DataEntry),
}

/// Shows the plan, and asks what the flags leave open. Fails if the plan is refused.
pub(crate) fn confirm(
    session: &Session,
    args: &DeployArgs,
    stack: &str,
    summary: &Summary<'_>,
    safety: &mut Safety,
) -> Result<Answer> {
    let (place, lines) = (
        match unattended::job() {
            Some(_) => stack.to_owned(),
            None => format!("{stack} on {}", session.api.endpoint()),
        },
        summary.lines(),
    );
    if lines.is_empty() {
        output::line(format!("No changes to {place}"))?;
    } else {
        output::line(format!("\nPlan for {place}:\n  {}\n", lines.join("\n  ")))?;
    }
    safety
        .notes(summary.hazards, summary.storage)
        .iter()
        .for_each(output::note);
    unattended::record_plan(!lines.is_empty(), summary.hazards, safety);
    safety.check(summary.hazards)?;

    let confirmation = args.consent.confirmation;
    if args.consent.preview.plan {
        return Ok(Answer::Stop);
    }
    if !confirmation.yes && !safety.safe && !lines.is_empty() && !args.rehearsal.is_only() {
        if let Some(entry) = safety.ask(summary.hazards)? {
            return Ok(Answer::Carry(entry));
        }
        confirmation.ask("Apply this plan?", "Nothing was deployed")?;
    }
    Ok(Answer::Apply)
}

/// Parses the value of `--expires` into the API's lifetime.
pub(crate) fn parse(text: &str) -> Result<i64, BadValue> {
    if text == "never" {
        return Ok(NEVER_EXPIRES);
    }
    crate::token::lifetime(text)
        .map_err(|_| BadValue::new("expected a duration such as 12h or 3d, or never"))
}
