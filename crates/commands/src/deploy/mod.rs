//! `shoal deploy`: builds the Compose project in the working directory, shows the plan, rolls it out, and checks its URLs.
//!
//! "A deployment" in `ARCHITECTURE.md` describes each step and its failures.

mod adapt;
mod addresses;
pub(crate) mod adopt;
mod anonymous;
mod certificate_wait;
mod completed;
mod configs;
mod defaults;
mod differences;
mod file_modes;
mod groups;
mod history;
mod host_paths;
mod images;
mod isolation;
mod journal;
mod labels;
pub(crate) mod lease;
mod migrations;
mod notes;
pub(crate) mod one_shot;
pub(crate) mod page;
pub(crate) mod paths;
#[cfg(test)]
mod plan_tests;
mod platforms;
mod prepare;
mod probe;
mod proxies;
mod pull_policy;
mod queue;
mod restore;
mod rollback;
mod route_keys;
mod service_list;
mod snapshots;
mod survey;
#[cfg(test)]
mod tests;
mod transaction;
pub(crate) mod undeployed;
mod undo;
mod upgraded;
pub(crate) mod urls;
pub(crate) mod variables;
mod watch;

use clap::Args;
use futures_util::FutureExt as _;

use self::{
    history::History,
    journal::Origin,
    prepare::Prepared,
    restore::Restore,
    survey::{Manager, Survey},
    transaction::Transaction,
};
use crate::{
    build,
    error::{CliError, Result},
    opts::Consent,
    output,
    session::Session,
    stack::{
        compose::{self, Loaded},
        convert::Stack,
        deploy::check_new_name,
        expiry, migrated,
        plan::{self, Mode},
        retry::retry,
        route_order,
        submit::Submitter,
    },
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
    #[arg(long, value_name = "duration", value_parser = expiry::parse, conflicts_with = "rollback")]
    pub(crate) expires: Option<i64>,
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
    /// Let the services lose the values of these variables, which this machine does not set
    #[arg(
        long,
        value_name = "list",
        value_delimiter = ',',
        conflicts_with = "rollback"
    )]
    pub(crate) unset: Vec<String>,
    /// Send your registry credentials to the nodes, so that they can pull private images
    #[arg(long)]
    with_registry_auth: bool,
}

pub(crate) async fn run(session: &Session, args: &DeployArgs) -> Result {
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
    let Some(number) = args.rollback else {
        let start = Start::read(session, args).boxed_local().await?;
        let session = &session.for_stack(&start.loaded.name);
        return deploy(session, args, start).boxed_local().await;
    };
    // A rollback needs only the name, so errors in the files do not prevent it.
    let name = match given {
        Some(name) => name.to_owned(),
        None => compose::load_project(&args.sources, None)?.name,
    };
    check_new_name(&name)?;
    roll_back(&session.for_stack(&name), args, &Stack(&name), number)
        .boxed_local()
        .await
}

/// The project and the state of its cluster. The errors of the cluster are reported later, so that
/// errors in the files are found even without one.
struct Start {
    loaded: Loaded,
    survey: Result<Survey>,
    supports_variables: Result<bool>,
    /// The plan's line about the stack's expiry.
    expiry: Result<Option<String>>,
}

impl Start {
    async fn read(session: &Session, args: &DeployArgs) -> Result<Self> {
        let read = async |name: &str| {
            let (api, stack) = (session.for_stack(name).api, Stack(name));
            tokio::join!(
                Survey::read(&api, &stack).boxed_local(),
                variables::read_for(
                    &api,
                    name,
                    args.expires > Some(0) || args.sources.is_preview()
                ),
                expiry::plan(&api, name, args.expires),
            )
        };

        let given = args.project_name.as_deref();
        let (name, first) = if let Some(name) = given {
            (name.to_owned(), None)
        } else {
            let first = compose::load_project(&args.sources, None)?;
            (first.name.clone(), Some(first))
        };
        if first.as_ref().is_none_or(images::has_builds) {
            session.api.open_connections(build::CONNECTIONS);
        }
        let (mut survey, stored, mut expiry) = read(&name).await;

        let deployed = survey.as_ref().map(|survey| &survey.existing.services[..]);
        let (loaded, supports_variables) = variables::load(
            &args.sources,
            given,
            first,
            stored,
            deployed.unwrap_or_default(),
        )?;
        // The name in the files may depend on a stored variable.
        if loaded.name != name {
            (survey, _, expiry) = read(&loaded.name).await;
        }

        Ok(Self {
            loaded,
            survey,
            supports_variables,
            expiry,
        })
    }
}

async fn deploy(session: &Session, args: &DeployArgs, start: Start) -> Result {
    let Start {
        loaded,
        survey,
        supports_variables,
        expiry,
    } = start;
    let (api, name) = (&session.api, loaded.name.clone());
    check_new_name(&name)?;
    let expiry = expiry?;
    // The user may continue to work during the build.
    let commit = journal::commit(&loaded.directory).await;
    let ignored = loaded.report.ignored_override.clone();
    let explain_override = || ignored.iter().for_each(output::note);

    let prepared = prepare::run(
        session,
        args,
        loaded,
        survey,
        supports_variables,
        Stack(&name),
    );
    let Prepared {
        mut deployment,
        mut existing,
        history,
        architectures,
        notes,
        snapshot_volumes,
    } = prepared
        .boxed_local()
        .await
        .inspect_err(|_| explain_override())?;
    migrated::check_finished(&existing.services)?;

    let (stack, desired) = (&deployment.stack, &mut deployment.desired);
    let submitter = submitter(session, args);
    let (pins, completed) = tokio::try_join!(
        submitter.pin_all(desired, &existing),
        completed::find(api, &existing),
    )?;
    for (note, is_pinned) in pins {
        // The user knows that a built image is in no registry.
        if !is_pinned {
            output::note(note);
        }
    }
    let restrictions = architectures.check(desired, &existing)?;
    existing.completed = completed;
    let completions = completed::keep(desired, &existing);

    plan::initializers_first(&mut desired.services);
    route_order::apply(&mut desired.services, &existing.services);
    let mut plan = plan::plan(desired, &existing, Mode::Project, args.prune);
    snapshots::add(&mut plan, &snapshot_volumes);

    let mut lines = plan.lines();
    if lines.is_empty() {
        explain_override();
        completions
            .iter()
            .chain(&restrictions)
            .chain(&expiry)
            .for_each(output::note);
    } else {
        lines.extend(expiry);
        lines.extend(completions);
        lines.extend(restrictions);
        lines.extend(
            notes
                .lines(api, args, &plan, desired, &existing)
                .boxed_local()
                .await,
        );
        if !differences::is_routine(&plan, &existing.networks) {
            explain_override();
        }
    }
    if !confirm(session, args, &name, &lines)? {
        return Ok(());
    }

    let history = match history {
        Some(history) => history,
        None => retry(async |_| History::read(api, stack).await).await?,
    };
    let specs = desired.services.iter().map(|service| &service.spec);
    let lasting =
        specs.filter(|spec| !defaults::runs_once(spec) && !desired.must_complete(&spec.name));
    let transaction = Transaction {
        submitter,
        stack,
        plan: &plan,
        planned: &existing.services,
        history: &history,
        restored: None,
        origin: Origin {
            commit,
            lifetime: args.expires.unwrap_or(0),
            ..Origin::default()
        },
        names: lasting.map(|spec| spec.name.clone()).collect(),
        quiet: args.quiet,
    };
    apply(&transaction, args).await
}

async fn roll_back(
    session: &Session,
    args: &DeployArgs,
    stack: &Stack<'_>,
    number: Option<u64>,
) -> Result {
    let api = &session.api;
    Manager::read(api).await?;
    let restore = Box::pin(Restore::plan(api, stack, number)).await?;
    let Restore { record, plan, .. } = &restore;

    output::line(format!(
        "Returning to deployment {} from {}. Migrations are not undone.",
        record.number,
        record.origin()
    ))?;
    if !confirm(session, args, stack.0, &plan.lines())? {
        return Ok(());
    }

    let transaction = restore.transaction(
        submitter(session, args),
        stack,
        Origin::default(),
        args.quiet,
    );
    apply(&transaction, args).await
}

async fn apply(transaction: &Transaction<'_>, args: &DeployArgs) -> Result {
    let report = urls::Report {
        checks: !args.no_check,
        quiet: args.quiet,
    };
    transaction.run(Some(report)).boxed_local().await
}

fn submitter<'a>(session: &'a Session, args: &DeployArgs) -> Submitter<'a> {
    Submitter {
        session,
        api: &session.api,
        // As with `docker compose up`, a deployment does not upgrade the database unless the user asks for it.
        resolve_image: if args.pull { "always" } else { "changed" },
        with_registry_auth: args.with_registry_auth,
        confined: "",
    }
}

/// Shows the plan, and returns whether to apply it. Fails if the user declines.
fn confirm(session: &Session, args: &DeployArgs, stack: &str, plan: &[String]) -> Result<bool> {
    let place = format!("{stack} on {}", session.api.endpoint());
    if plan.is_empty() {
        output::line(format!("No changes to {place}"))?;
        return Ok(!args.consent.preview.plan);
    }
    output::line(format!("\nPlan for {place}:\n  {}\n", plan.join("\n  ")))?;
    args.consent.applies("Nothing was deployed")
}
