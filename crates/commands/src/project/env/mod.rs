//! `shoal project env`: the variables that the cluster stores for a project.

mod generate;
mod list;
pub(crate) mod set;

use clap::{Args, Subcommand};
use shoal_api_types::wire::{Variable, VariableUpdate};
use shoal_project::{
    model::{options::Options, survey::Survey},
    ops, plan, run,
};

use super::Project;
use crate::{
    error::Result,
    opts::{
        Confirmation,
        hazards::{self, SafetyArgs},
    },
    output,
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
        plan::variables::unset::changes(&args.names, &flags.scopes(), &stored, &current)?
    } else {
        let (local, services) = (
            set::local_uses(project, &mut given, &stored, flags.service.is_empty())?,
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
        on_loss: flags.confirmation.on_loss(),
        ..Options::default()
    };
    let Some(proposal) = Box::pin(ops::variables::plan(
        cx,
        current,
        update,
        flags.stage,
        options,
        &|_| Ok(()),
    ))
    .await?
    else {
        return Ok(());
    };

    session.show_plan(stack.0, &proposal.summary().lines())?;
    proposal.remarks.iter().for_each(output::note);
    hazards::settle(flags.confirmation, &mut consent, &proposal.hazards)?;
    proposal.apply(cx, &consent).await
}

async fn stored(project: &Project<'_>) -> Result<Vec<Variable>> {
    let api = &project.session.api;
    run::variables::read(api, &project.name).await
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
