//! `shoal service …`.

mod args;
mod list;
mod logs;
pub(crate) mod lookup;
mod pretty;
mod ps;
mod schedule;
mod spec;
mod unplaced;
mod update;

use clap::{Args, Subcommand};
use shoal_api_types::client::Client;
use shoal_project::run::{converge, dry_run::require_protection};

use crate::{
    error::{CliError, Result},
    inspect,
    opts::{ListArgs, ObjectFormat},
    output,
    session::{Session, for_each_name},
};

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Create a new service
    Create(Box<args::CreateArgs>),
    /// Display detailed information on one or more services
    Inspect {
        #[command(flatten)]
        format: ObjectFormat,
        /// Print a readable summary instead of JSON
        #[arg(long)]
        pretty: bool,
        #[arg(required = true, value_name = "SERVICE")]
        services: Vec<String>,
    },
    /// Fetch the logs of a service or task
    Logs(logs::LogsArgs),
    /// List services
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// List the tasks of one or more services
    Ps {
        #[command(flatten)]
        tasks: TaskListArgs,
        #[arg(required = true, value_name = "SERVICE")]
        services: Vec<String>,
    },
    /// Remove one or more services
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(required = true, value_name = "SERVICE")]
        services: Vec<String>,
    },
    /// Roll back a service to its previous configuration
    Rollback {
        #[command(flatten)]
        flags: WaitFlags,
        #[arg(value_name = "SERVICE")]
        service: String,
    },
    /// Start a run of a scheduled job now
    Run {
        #[command(flatten)]
        flags: WaitFlags,
        #[arg(value_name = "SERVICE")]
        service: String,
    },
    /// Set the number of replicas of one or more services
    #[command(override_usage = "shoal service scale SERVICE=REPLICAS [SERVICE=REPLICAS...]")]
    Scale {
        #[command(flatten)]
        flags: WaitFlags,
        #[arg(required = true, value_name = "SERVICE=REPLICAS")]
        scales: Vec<String>,
    },
    /// Update a service
    Update(Box<args::UpdateArgs>),
}

pub(crate) use self::args::DEFAULTS;
pub(crate) use self::lookup::{node_id, registry_auth};
pub(crate) use list::{list, port_hosts, print as print_list};
pub(crate) use ps::{TaskListArgs, print_tasks};
pub(crate) use shoal_project::model::spec::no_healthcheck;
pub(crate) use shoal_project::model::step::Operation;
pub(crate) use shoal_project::run::pin::pin_image;
pub(crate) use unplaced::explain_unplaced;

pub(crate) async fn run(session: &Session, command: ServiceCommand) -> Result {
    let api = &session.api;
    match command {
        ServiceCommand::Create(args) => create(session, &args).await,
        ServiceCommand::Inspect {
            format,
            pretty,
            services,
        } => {
            if inspect::is_pretty(pretty, &format)? {
                return pretty::run(api, &services).await;
            }
            inspect::print(&services, &format, |service| api.service(service, true)).await
        }
        ServiceCommand::Logs(args) => logs::run(session, &args).await,
        ServiceCommand::Ls(args) => list::run(session, &args).await,
        ServiceCommand::Ps { tasks, services } => ps::run(session, &services, &tasks).await,
        ServiceCommand::Rm { services } => {
            for_each_name(&services, false, |service| api.remove_service(service)).await
        }
        ServiceCommand::Rollback { flags, service } => rollback(api, &service, flags).await,
        ServiceCommand::Run { flags, service } => {
            let number = api.run_service(&service).await?.number;
            output::line(number.to_string())?;
            wait(api, &service, flags, Operation::Run(number)).await
        }
        ServiceCommand::Scale { flags, scales } => scale(api, &scales, flags).await,
        ServiceCommand::Update(args) => update(session, &args).await,
    }
}

async fn create(session: &Session, args: &args::CreateArgs) -> Result {
    let common = &args.common;
    let mut spec = spec::create(&session.api, args).await?;
    if spec.protects_volumes() {
        require_protection(&session.api).await?;
    }

    let auth = registry_auth(session, &spec, common.with_registry_auth)?;
    let ask = !common.no_resolve_image;
    let warning = pin_image(&session.api, &mut spec, ask, auth.as_deref()).await;
    let created = session.api.create_service(&spec, auth.as_deref()).await?;
    output::warnings(created.warnings);
    warning.into_iter().for_each(output::note);
    output::line(&created.id)?;
    wait(&session.api, &created.id, common.wait, Operation::Rollout).await
}

async fn update(session: &Session, args: &args::UpdateArgs) -> Result {
    let api = &session.api;
    let common = &args.common;
    let mut service = api.edit_service(&args.service).await?;
    if args.rollback && sets_more_than_rollback(args) {
        return Err(CliError::message(
            "other flags may not be combined with --rollback",
        ));
    }
    let spec = &mut service.spec;
    update::unmatched(args, spec).iter().for_each(output::note);
    let was_protected = spec.protects_volumes();
    update::apply(api, args, spec).await?;
    if spec.protects_volumes() && !was_protected {
        require_protection(api).await?;
    }

    let auth = registry_auth(session, spec, common.with_registry_auth)?;
    let ask = args.image.is_some() && !common.no_resolve_image;
    let warning = pin_image(api, spec, ask, auth.as_deref()).await;
    let call = if args.common.replicas.is_some() {
        api.scale_service(&service)
    } else {
        api.update_service(&service)
    };
    let call = call
        .registry_auth(auth.as_deref())
        .query("registryAuthFrom", if auth.is_none() { "spec" } else { "" })
        .query("rollback", if args.rollback { "previous" } else { "" });
    output::warnings(call.await?.warnings);
    warning.into_iter().for_each(output::note);
    output::line(&args.service)?;
    let operation = if args.rollback {
        Operation::Rollback
    } else {
        Operation::Rollout
    };
    wait(api, &args.service, common.wait, operation).await
}

/// Whether any flag is set that a rollback would ignore.
fn sets_more_than_rollback(args: &args::UpdateArgs) -> bool {
    let alone = args::UpdateArgs {
        common: args::Common {
            wait: args.common.wait,
            ..args::Common::default()
        },
        service: args.service.clone(),
        rollback: true,
        ..args::UpdateArgs::default()
    };
    format!("{alone:?}") != format!("{args:?}")
}

async fn rollback(api: &Client, name: &str, flags: WaitFlags) -> Result {
    let service = api.edit_service(name).await?;
    let call = api.update_service(&service).query("rollback", "previous");
    output::warnings(call.await?.warnings);
    output::line(name)?;
    wait(api, name, flags, Operation::Rollback).await
}

async fn scale(api: &Client, scales: &[String], flags: WaitFlags) -> Result {
    let mut pairs = Vec::new();
    for scale in scales {
        let (service, replicas) = scale.split_once('=').unwrap_or_default();
        if service.is_empty() || replicas.is_empty() {
            return Err(CliError::message(format!(
                "invalid scale specifier '{scale}'.\nWrite SERVICE=REPLICAS, as in web=5"
            )));
        }
        pairs.push((service, replicas));
    }
    let mut errors = Vec::new();
    let mut scaled = Vec::new();
    let failed = |service: &str, error: CliError| error.wrap(format!("{service}: "), "");
    for (service, replicas) in pairs {
        let Ok(count) = replicas.parse::<u64>() else {
            let why = format!("invalid replicas value {replicas}: must be a non-negative integer");
            errors.push(failed(service, CliError::Message(why)));
            continue;
        };
        match scale_one(api, service, count).await {
            Ok(()) => {
                output::line(format!("{service} scaled to {count}"))?;
                scaled.push(service);
            }
            Err(error) => errors.push(failed(service, error)),
        }
    }
    for service in scaled {
        match wait(api, service, flags, Operation::Rollout).await {
            Ok(()) => {}
            Err(error) if error.is_silent() => {
                for earlier in errors {
                    output::note(earlier.to_string());
                }
                return Err(error);
            }
            Err(error) => errors.push(failed(service, error)),
        }
    }
    CliError::all(errors)
}

async fn scale_one(api: &Client, service: &str, count: u64) -> Result {
    let mut service = api.edit_service(service).await?;
    if let Some(autoscale) = service.autoscale.filter(|_| count > 0) {
        let (name, min, max) = (&service.spec.name, autoscale.min, autoscale.max);
        output::note(format!(
            "WARNING: autoscaling keeps {name} between {min} and {max} replicas; for a fixed number, run \
             \"shoal service update --autoscale off --replicas {count} {name}\""
        ));
    }
    let mode = &mut service.spec.mode;
    if let Some(replicated) = &mut mode.replicated {
        replicated.replicas = Some(count);
    } else if let Some(job) = &mut mode.replicated_job {
        job.total_completions = Some(count);
    } else {
        return Err(CliError::message(
            "scale can only be used with replicated or replicated-job mode",
        ));
    }
    output::warnings(api.scale_service(&service).await?.warnings);
    Ok(())
}

// No doc comment, because clap would use it as the help text of each command.
#[derive(Debug, Clone, Copy, Args, Default)]
pub(crate) struct WaitFlags {
    /// Exit without waiting for the service to reach its desired state
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

/// Returns when the rollout is over, or at once with `--detach`.
pub(crate) async fn wait(
    api: &Client,
    service: &str,
    flags: WaitFlags,
    operation: Operation,
) -> Result {
    if flags.detach {
        return Ok(());
    }
    Box::pin(converge::wait(
        &Session::bare(api).engine(),
        service,
        flags.quiet,
        operation,
    ))
    .await
}
