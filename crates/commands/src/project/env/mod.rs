//! `shoal project env`: the variables that the cluster stores for a project.

mod generate;
mod list;
pub(crate) mod set;

use clap::{Args, Subcommand};
use shoal_api_types::wire::{Variable, VariableChange, VariableUpdate};
use shoal_project::{
    model::{options::Options, survey::Survey, variables::values},
    ops, plan, run,
};
use shoal_types::variable::{MAX_NAME, is_name};

use super::Project;
use crate::{
    error::{CliError, Result},
    opts::{
        Confirmation,
        hazards::{self, SafetyArgs},
    },
    output,
    spelling::nearest,
};

#[derive(Debug, Args)]
pub(super) struct EnvArgs {
    #[command(subcommand)]
    command: EnvCommand,
}

#[derive(Debug, Subcommand)]
enum EnvCommand {
    /// List the stored variables and the services that have them
    #[command(visible_alias = "list")]
    Ls(list::ListArgs),
    /// Store variables, and update the services that use them
    Set(set::SetArgs),
    /// Remove stored variables, and update the services that use them
    Unset(UnsetArgs),
}

#[derive(Debug, Args)]
struct ChangeFlags {
    #[command(flatten)]
    rollout: RolloutFlags,
    /// Change the variables of this service only
    #[arg(short, long, value_name = "list", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    service: Vec<String>,
}

#[derive(Debug, Args)]
struct UnsetArgs {
    #[command(flatten)]
    flags: ChangeFlags,
    #[arg(value_name = "KEY", required = true)]
    names: Vec<String>,
}

#[derive(Debug, clap::Args)]
struct RolloutFlags {
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    safety: SafetyArgs,
    #[command(flatten)]
    confirmation: Confirmation,
    /// Update no service until the next deployment
    #[arg(long)]
    stage: bool,
}

pub(super) async fn run(project: &Project<'_>, args: &EnvArgs) -> Result {
    let (flags, mut given) = match &args.command {
        EnvCommand::Ls(args) => return list::run(project, args).await,
        EnvCommand::Set(args) => (&args.flags, set::read(args)?),
        EnvCommand::Unset(args) => (&args.flags, Vec::new()),
    };

    let (session, stack) = (project.session, project.stack());
    let cx = &session.engine();
    let (stored, current) =
        tokio::try_join!(stored(project), Box::pin(Survey::read(cx, stack.0, false)))?;
    let changes = if let EnvCommand::Unset(args) = &args.command {
        removals(project, args, &stored, &current)?
    } else {
        let (local, services) = (
            set::local_uses(project, &mut given),
            &current.existing.services,
        );
        if services.is_empty() && stored.is_empty() {
            crate::project::similar::check(project, &local).await?;
        }
        let (mut changes, notes) = plan::variables::set::changes(
            &stack,
            &flags.scopes(),
            &given,
            &stored,
            services,
            local.clone(),
        )?;
        if given.iter().any(|change| change.expected.is_some()) {
            generate::check_support(&session.api).await?;
            for name in generate::omit_stored(&mut changes, &stored) {
                output::line(format!("{name} keeps its stored value"))?;
            }
            if changes.is_empty() {
                return Ok(());
            }
            generate::check_unset(&stack, &changes, &stored, services, &local)?;
        }
        notes.iter().for_each(output::note);
        changes
    };

    let update = VariableUpdate { changes };
    let (flags, mut consent) = (&flags.rollout, flags.rollout.safety.consent());
    let options = Options {
        quiet: flags.quiet,
        can_ask: flags.confirmation.is_interactive(),
        ..Options::default()
    };
    let Some(proposal) = Box::pin(ops::variables::plan(
        cx,
        current,
        update,
        flags.stage,
        options,
    ))
    .await?
    else {
        return Ok(());
    };

    let lines = proposal.summary().lines().join("\n  ");
    output::line(format!(
        "Plan for {} on {}:\n  {lines}\n",
        stack.0,
        cx.endpoint()
    ))?;
    proposal.remarks.iter().for_each(output::note);
    if !flags.confirmation.yes {
        hazards::ask(&mut consent, &proposal.hazards)?;
    }
    proposal.apply(cx, &consent).await
}

async fn stored(project: &Project<'_>) -> Result<Vec<Variable>> {
    let api = &project.session.api;
    run::variables::read(api, &project.name)
        .await?
        .ok_or_else(|| {
            CliError::message(format!(
                "a node of {} is too old to store variables: upgrade all nodes",
                api.endpoint()
            ))
        })
}

impl ChangeFlags {
    /// Returns the selected services, or one empty name for the whole project.
    fn scopes(&self) -> Vec<String> {
        if self.service.is_empty() {
            return vec![String::new()];
        }
        self.service
            .iter()
            .map(|name| name.replace('.', "-"))
            .collect()
    }
}

/// `place` describes the name. The name is not quoted, because it may be a misplaced value.
fn check_name(name: &str, place: &str) -> Result {
    if is_name(name) && !name.starts_with(|c: char| c.is_ascii_digit()) {
        return Ok(());
    }
    Err(CliError::message(format!(
        "invalid variable name in {place}: use at most {MAX_NAME} letters, digits and underscores, and do not start with a digit"
    )))
}

fn removals(
    project: &Project<'_>,
    args: &UnsetArgs,
    stored: &[Variable],
    current: &Survey,
) -> Result<Vec<VariableChange>> {
    let mut changes = Vec::new();
    for (index, name) in args.names.iter().enumerate() {
        let named: Vec<_> = stored.iter().filter(|v| v.spec.name == *name).collect();
        // After a rollback or an interruption, a service may have a value that is no longer stored.
        let mut services = current.existing.services.iter();
        let is_left = named.is_empty() && services.any(|s| values(&s.spec).contains_key(name));

        for scope in args.flags.scopes() {
            if let Some(inherited) = named
                .iter()
                .find(|v| v.spec.service == scope && !v.pattern.is_empty())
            {
                return Err(CliError::message(format!(
                    "{name} is stored for all previews: pass --project-name '{}', or set another value for this one",
                    inherited.pattern
                )));
            }
            if is_left || named.iter().any(|variable| variable.spec.service == scope) {
                let mut change = VariableChange::default();
                (change.spec.name, change.spec.service) = (name.clone(), scope);
                changes.push(change);
                continue;
            }

            check_name(name, &format!("argument {}", index + 1))?;
            let near = nearest(
                name,
                stored.iter().map(|variable| variable.spec.name.as_str()),
            );
            let hint = match (
                named.first().map(|variable| variable.spec.service.as_str()),
                near,
            ) {
                (Some(""), _) => "It is set for the whole project: omit --service".to_owned(),
                (Some(service), _) => {
                    format!("It is set for one service: pass --service {service}")
                }
                (None, Some(near)) => format!("Did you mean {near}?"),
                (None, None) => "List the variables with: shoal project env ls".to_owned(),
            };
            let owner = if scope.is_empty() {
                &project.name
            } else {
                &scope
            };
            return Err(CliError::message(format!(
                "{owner} has no stored variable {name}\n{hint}"
            )));
        }
    }
    Ok(changes)
}
