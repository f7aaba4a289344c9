//! `shoal project restart`, `scale`, `stop` and `start`.

use clap::Args;
use shoal_api_types::wire::Service;
use shoal_project::{
    model::{options::Options, survey::Survey},
    ops::adjust,
    plan::adjust::Adjustment,
};

use super::Project;
use crate::{
    error::{CliError, Result},
    opts::{
        BadValue, Confirmation,
        hazards::{self, SafetyArgs},
    },
    output,
    service::WaitFlags,
};

/// How often a command plans again because another one was faster.
const MAX_REPLANS: u32 = 20;

#[derive(Debug, Args)]
pub(super) struct RestartArgs {
    #[command(flatten)]
    flags: Flags,
    /// Accepted for Compose's users. Dependants are never restarted
    #[arg(long = "no-deps", hide = true)]
    _no_deps: bool,
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct ScaleArgs {
    #[command(flatten)]
    flags: Flags,
    /// Accepted for Compose's users. Dependencies are never started
    #[arg(long = "no-deps", hide = true)]
    _no_deps: bool,
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = parse)]
    scales: Vec<(String, u64)>,
}

#[derive(Debug, Args)]
pub(super) struct StopArgs {
    #[command(flatten)]
    safety: SafetyArgs,
    #[command(flatten)]
    confirmation: Confirmation,
}

// No doc comment, because clap would use it as the help text of each command.
#[derive(Debug, Default, Args)]
pub(super) struct Flags {
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    safety: SafetyArgs,
    #[command(flatten)]
    confirmation: Confirmation,
}

fn parse(text: &str) -> Result<(String, u64), BadValue> {
    text.split_once('=')
        .and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)))
        .ok_or_else(|| BadValue::new("write a service and a number, as in web=3"))
}

pub(super) async fn restart(project: &Project<'_>, args: &RestartArgs) -> Result {
    run(project, &args.flags, &|services| {
        let names = args
            .services
            .iter()
            .map(|short| Ok(project.find(services, short)?.spec.name.clone()));
        names.collect::<Result<_>>().map(Adjustment::Restart)
    })
    .await
}

pub(super) async fn scale(project: &Project<'_>, args: &ScaleArgs) -> Result {
    run(project, &args.flags, &|services| {
        let counts = args
            .scales
            .iter()
            .map(|(short, count)| Ok((project.find(services, short)?.spec.name.clone(), *count)));
        counts.collect::<Result<_>>().map(Adjustment::Scale)
    })
    .await?;

    output::note(
        "The next deployment returns to the Compose file's number of replicas. To keep this one, set deploy.replicas.",
    );
    Ok(())
}

pub(super) async fn stop(project: &Project<'_>, args: &StopArgs) -> Result {
    let flags = Flags {
        safety: args.safety.clone(),
        confirmation: args.confirmation,
        ..Flags::default()
    };
    run(project, &flags, &|_| Ok(Adjustment::Stop)).await?;
    output::line(format!(
        "Stopped {0}. Its data and history are kept. To start it: shoal project -p {0} start",
        project.name
    ))
}

pub(super) async fn start(project: &Project<'_>, flags: &Flags) -> Result {
    run(project, flags, &|_| Ok(Adjustment::Start)).await?;
    let verb = if flags.wait.detach {
        "Starting"
    } else {
        "Started"
    };
    output::line(format!("{verb} {}", project.name))
}

async fn run(
    project: &Project<'_>,
    flags: &Flags,
    select: &dyn Fn(&[Service]) -> Result<Adjustment>,
) -> Result {
    let (cx, mut consent) = (&project.session.engine(), flags.safety.consent());
    let options = Options {
        quiet: flags.wait.quiet,
        on_loss: flags.confirmation.on_loss(),
        ..Options::default()
    };

    for attempt in 0..MAX_REPLANS {
        let mut survey = Box::pin(Survey::read(cx, &project.name, false)).await?;
        if survey.existing.services.is_empty() {
            return Err(project.not_deployed());
        }
        survey
            .existing
            .services
            .sort_by(|a, b| a.spec.name.cmp(&b.spec.name));

        let adjustment = select(&survey.existing.services)?;
        let mut proposal = Box::pin(adjust::plan(cx, survey, &adjustment, options.clone())).await?;
        if flags.wait.detach {
            proposal.plan.steps.retain(|step| step.write().is_some());
        }

        hazards::show(&proposal.hazards)?;
        // Ctrl-C cannot end a later question.
        if attempt == 0 {
            hazards::settle(flags.confirmation, &mut consent, &proposal.hazards)?;
        }
        consent.check(&proposal.hazards)?;
        proposal.remarks.iter().for_each(output::note);

        match proposal.apply(cx, &consent).await {
            Err(CliError::Outdated) => {}
            result => return result,
        }
    }
    Err(CliError::Outdated)
}
