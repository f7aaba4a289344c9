//! `shoal deploy`: builds the Compose project in the working directory, shows the plan, rolls it out, and checks its URLs.
//!
//! "A deployment" in `ARCHITECTURE.md` describes each step and its failures.

mod control;
mod silence;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod unattended;

use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};
use futures_util::FutureExt as _;
use shoal_api_types::wire::{DataEntry, NEVER_EXPIRES, ProjectRestoreRequest};
use shoal_project::{
    model::{
        options::{ImageOptions, Options, Rehearsal},
        stack::check_new_name,
    },
    ops,
    plan::{proposal::Proposal, safety::Safety},
    run::{context::Context, queue, urls},
};

use crate::{
    error::{CliError, Result, failed},
    opts::{
        BadValue, Consent,
        hazards::{self, SafetyArgs},
    },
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
#[command(group(ArgGroup::new("control").conflicts_with_all([
    "rollback", "update_images", "plan", "services", "prune", "pull", "no_cache", "expires", "lock_wait", "timeout", "rehearse",
])))]
pub(crate) struct DeployArgs {
    /// Watch the running deployment and the output of its migrations, and exit with its result
    #[arg(long, group = "control")]
    attach: bool,
    /// Stop the running or unfinished deployment and its migrations, and undo it
    #[arg(long, group = "control")]
    cancel: bool,
    #[command(flatten)]
    pub(crate) sources: compose::SourceArgs,
    /// Use the cluster, stack, files and variables of this entry of x-environments
    #[arg(long, value_name = "string")]
    pub(crate) env: Option<String>,
    /// Remove a new stack with its volumes this long after its last deployment, such as 3d; "never" ends that
    #[arg(long, value_name = "duration", value_parser = parse_expiry, conflicts_with = "rollback")]
    pub(crate) expires: Option<i64>,
    /// Use the images that this project or environment runs, and build nothing
    #[arg(long, value_name = "string", conflicts_with_all = ["control", "rollback", "update_images", "no_cache", "pull"])]
    from: Option<String>,
    /// Wait this long for another deployment of the stack to end (15m without a value)
    #[arg(long, value_name = "duration", value_parser = crate::token::lifetime, num_args = 0..=1, default_missing_value = "15m")]
    lock_wait: Option<i64>,
    /// Do not use the cache when building images
    #[arg(long)]
    no_cache: bool,
    /// Do not wait for certificates, and do not look up or request the URLs
    #[arg(long)]
    no_check: bool,
    #[command(flatten)]
    consent: Consent,
    /// Name of the stack (default: name in the Compose file, or else the name of its directory)
    #[arg(short, long, value_name = "string")]
    pub(crate) project_name: Option<String>,
    /// Remove the stack's services that are no longer in the Compose files
    #[arg(long)]
    prune: bool,
    /// Look for newer versions of the images and base images in their registries
    #[arg(long)]
    pull: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Return to the previous deployment, or to the deployment with this number
    #[arg(long, value_name = "int", conflicts_with_all = ["no_cache", "prune", "pull"])]
    #[expect(
        clippy::option_option,
        reason = "clap's type for a flag with an optional value"
    )]
    pub(crate) rollback: Option<Option<u64>>,
    /// Cancel the deployment if it has not ended this long after its first change (default: x-timeout)
    #[arg(long, value_name = "duration", value_parser = crate::token::lifetime)]
    timeout: Option<i64>,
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
    safety: SafetyArgs,
    #[command(flatten)]
    rehearsal: RehearsalArgs,
    /// Give each renamed or newly named volume the data of the volume that it replaces
    #[arg(long, conflicts_with = "rollback")]
    carry_data: bool,
    /// With --rollback, keep the current values of variables and secrets
    #[arg(long, requires = "rollback")]
    keep_variables: bool,
    /// With --rollback, also return the data to the restore point of that deployment, and lose later writes
    #[arg(long, requires = "rollback", conflicts_with = "keep_variables")]
    with_data: bool,
    /// With --with-data, allow a restore point that lacks some volumes
    #[arg(long, requires = "with_data")]
    partial: bool,
    /// Also show internal labels and defaults in the plan
    #[arg(long)]
    verbose: bool,
    /// Deploy only these services, with their migrations and missing dependencies
    #[arg(value_name = "SERVICE", conflicts_with_all = ["prune", "rollback"])]
    services: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, Args)]
struct RehearsalArgs {
    /// Try the plan on an isolated copy of the project's data first; with --rehearse=only, stop after that
    #[arg(long, value_name = "string", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true, conflicts_with_all = ["rollback", "no_rehearse"])]
    rehearse: Option<Request>,
    /// Deploy without the rehearsal that x-rehearse asks for
    #[arg(long)]
    no_rehearse: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Request {
    True,
    False,
    Only,
}

impl DeployArgs {
    pub(crate) fn reads_files(&self) -> bool {
        self.rollback.is_none() && !(self.update_images || self.attach || self.cancel)
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            images: ImageOptions {
                no_cache: self.no_cache,
                pull: self.pull,
                quiet: self.quiet,
            },
            prunes: self.prune,
            with_registry_auth: self.with_registry_auth,
            lifetime: self.expires,
            promotion: None,
            timeout: (self.timeout).map(|nanos| Duration::from_nanos(nanos.unsigned_abs())),
            services: self.services.clone(),
            carries_data: self.carry_data,
            carried: Vec::new(),
            unset: self.unset.clone(),
            rehearsal: match self.rehearsal.rehearse {
                _ if self.rehearsal.no_rehearse => Rehearsal::Never,
                None => Rehearsal::Configured,
                Some(Request::True) => Rehearsal::Always,
                Some(Request::False) => Rehearsal::Never,
                Some(Request::Only) => Rehearsal::Only,
            },
            on_loss: self.consent.confirmation.on_loss(),
            is_verbose: self.verbose,
            quiet: self.quiet,
            resolves_hosts: !self.no_check,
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
                CliError::Overtaken(_) | CliError::Outdated => {
                    error.wrap("", ", or pass --lock-wait")
                }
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
    let cx = session.for_stack(&name).engine();
    queue::run(&cx, &name, wait, &|| attempt(session, args).boxed_local()).await
}

async fn attempt(session: &Session, args: &DeployArgs) -> Result {
    let given = args.project_name.as_deref();
    if args.reads_files() {
        return deploy_files(&session.engine(), args).boxed_local().await;
    }
    // Only the name is needed, so errors in the files are no obstacle.
    let name = match given {
        Some(name) => name.to_owned(),
        None => compose::load_project(&args.sources, None)?.name,
    };
    check_new_name(&name)?;

    let cx = &session.for_stack(&name).engine();
    match args.rollback {
        Some(number) => roll_back(cx, args, &name, number).boxed_local().await,
        None if args.attach || args.cancel => control::run(cx, args, &name).boxed_local().await,
        None => update_images(cx, args, &name).boxed_local().await,
    }
}

async fn deploy_files(cx: &Context, args: &DeployArgs) -> Result {
    let (sources, name) = (&args.sources, args.project_name.as_deref());
    let (mut options, mut consent) = (args.options(), args.safety.consent());
    if let Some(from) = &args.from {
        let source = compose::Outline::read(sources).and_then(|outline| outline.stack(from, None));
        let source = source.unwrap_or_else(|_| from.clone());
        let found = cx.for_stack(&source).promotion(&source).await;
        options.promotion = Some(found.map_err(failed("use", "the images of", &source))?);
    }

    let confirm_copy: &dyn Fn() -> Result = &|| {
        args.consent
            .confirmation
            .ask("Make this copy?", "Nothing was deployed")
    };
    let confirm_copy = (!args.consent.preview.plan).then_some(confirm_copy);
    if !ops::preview::start(cx, sources, name, &options, confirm_copy)
        .boxed_local()
        .await?
    {
        return Ok(());
    }

    loop {
        let proposal = ops::deploy::plan(cx, sources, name, options, &consent).await?;
        let Some(alias) = offer(cx, args, &proposal, &mut consent).await? else {
            return Ok(());
        };
        options = proposal.options;
        options.carried.push(alias);
    }
}

async fn update_images(cx: &Context, args: &DeployArgs, name: &str) -> Result {
    let images = ops::images::newest(cx, name, &args.services).await?;
    if images.is_empty() {
        return output::line(format!(
            "No new images to deploy to {name} on {}",
            cx.endpoint()
        ));
    }

    let mut consent = args.safety.consent();
    let proposal = ops::images::plan(cx, name, &images, args.options(), &consent).await?;
    offer(cx, args, &proposal, &mut consent).await.map(drop)
}

async fn roll_back(cx: &Context, args: &DeployArgs, name: &str, number: Option<u64>) -> Result {
    let number = control::clear_way(cx, args, name, number)
        .boxed_local()
        .await?;
    if args.with_data {
        let request = ProjectRestoreRequest {
            rollback: true,
            deployment: number,
            partial: args.partial,
            ..ProjectRestoreRequest::default()
        };
        let flags = crate::project::restore::Flags {
            consent: args.consent,
            safety: &args.safety,
            quiet: args.quiet,
            timeout: ops::restore::DEFAULT_TIMEOUT,
        };
        return Box::pin(flags.restore(cx, name, request)).await;
    }

    let proposal =
        ops::rollback::plan(cx, name, number, args.keep_variables, args.options()).await?;
    if let Some(record) = &proposal.restored {
        output::line(format!(
            "Returning to deployment {} from {}. Migrations are not undone.",
            record.number,
            record.origin()
        ))?;
    }
    offer(cx, args, &proposal, &mut args.safety.consent())
        .await
        .map(drop)
}

/// Prints the plan, and returns whether it has any line.
fn show(proposal: &Proposal, place: &str, consent: &Safety) -> Result<bool> {
    let summary = proposal.summary();
    let lines = summary.lines();
    if lines.is_empty() {
        output::line(format!("No changes to {place}"))?;
    } else {
        output::line(format!("\nPlan for {place}:\n  {}\n", lines.join("\n  ")))?;
    }

    consent
        .notes(summary.hazards, summary.storage)
        .iter()
        .for_each(output::note);
    Ok(!lines.is_empty())
}

/// Shows the plan, asks what the flags leave open, and applies it. Returns the alias of a volume
/// instead if the user wants a new plan that carries its data over.
async fn offer(
    cx: &Context,
    args: &DeployArgs,
    proposal: &Proposal,
    consent: &mut Safety,
) -> Result<Option<DataEntry>> {
    let place = format!("{} on {}", proposal.survey.name, cx.endpoint());
    let has_lines = show(proposal, &place, consent)?;
    let confirmation = args.consent.confirmation;
    if args.consent.preview.plan {
        return hazards::preview(confirmation, consent, &proposal.hazards).map(|()| None);
    }

    if proposal.options.rehearsal == Rehearsal::Only {
        // The hazards can harm only the copy.
        hazards::preview(confirmation, consent, &proposal.hazards)?;
        let all = Safety::accepting(&proposal.hazards);
        consent.accept.extend(all.accept);
    } else if let Some(alias) = hazards::settle(confirmation, consent, &proposal.hazards)? {
        return Ok(Some(alias));
    } else if has_lines {
        confirmation.ask("Apply this plan?", "Nothing was deployed")?;
    }

    let cx = &cx.for_stack(&proposal.survey.name);
    let report = urls::Report {
        checks: !args.no_check,
        visits: true,
        is_rollback: args.rollback.is_some(),
        quiet: args.quiet,
    };
    apply(cx, proposal, consent, report)
        .boxed_local()
        .await
        .map(|()| None)
}

/// Applies the plan, and then checks the URLs.
async fn apply(
    cx: &Context,
    proposal: &Proposal,
    consent: &Safety,
    report: urls::Report,
) -> Result {
    let (stack, mut addresses) = (&proposal.survey.stack(), None);
    let read = async { addresses = Some(urls::Addresses::read(cx, stack).await) };
    proposal.apply_with(cx, consent, read.boxed_local()).await?;
    let Some(addresses) = addresses else {
        return Ok(());
    };

    // The signals stay caught after a deployment.

    tokio::select! {
        result = report.print(cx, stack, addresses) => result,
        error = cx.caller.cancellation() => Err(error),
    }
}

/// Parses the value of `--expires` into the API's lifetime.
pub(crate) fn parse_expiry(text: &str) -> Result<i64, BadValue> {
    if text == "never" {
        return Ok(NEVER_EXPIRES);
    }
    crate::token::lifetime(text)
        .map_err(|_| BadValue::new("expected a duration such as 12h or 3d, or never"))
}
