//! `shoal project copy-data`.

use std::time::Duration;

use clap::Args;
use shoal_api_types::wire::ForkRequest;
use shoal_project::{
    model::stack::Stack,
    ops::{
        copy_data::{self, Planned},
        restore::DEFAULT_TIMEOUT,
    },
    text::printable,
};

use super::{
    Project,
    restore::{PointArgs, origin},
};
use crate::{
    error::{CliError, Result},
    opts::{
        Consent,
        hazards::{self, SafetyArgs},
    },
    output,
    stack::compose::{self, Sources},
};

#[derive(Debug, Args)]
pub(super) struct CopyDataArgs {
    #[command(flatten)]
    consent: Consent,
    /// Leave this volume or host path of the target as it is
    #[arg(long, value_name = "list")]
    keep: Vec<String>,
    #[command(flatten)]
    point: PointArgs,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    safety: SafetyArgs,
    /// Seconds to wait for the target's services to start
    #[arg(long, value_name = "int", default_value_t = DEFAULT_TIMEOUT)]
    timeout: u32,
    #[arg(value_name = "SOURCE")]
    source: String,
    #[arg(value_name = "TARGET")]
    pub(super) target: String,
}

/// Fails if the target's files are here, and have other steps than its last deployment. A scrub that
/// was only added to them would be skipped.
async fn check_steps(project: &Project<'_>, source: &str, planned: &Planned) -> Result {
    let (target, selection) = (&project.name, planned.selection.as_ref());
    let Some(mut sources) = selection.and_then(|own| Sources::selected(own, target).ok()) else {
        return Ok(());
    };
    (sources.is_quiet, sources.stored) = (true, project.session.api.variables(target).await?);
    let settings = match compose::load_project(&sources, Some(target)) {
        Ok(loaded) => loaded.project.copy_data.settings,
        Err(error) => {
            output::note(format!(
                "WARNING: the deployed steps are not compared with the files here: {error}"
            ));
            None
        }
    };

    let own = settings.filter(|own| own.from.iter().any(|name| name == source));
    if own.is_none_or(|own| own.steps == planned.steps) {
        return Ok(());
    }
    Err(CliError::message(format!(
        "nothing was copied, because the steps of x-copy-data in this directory differ from those that {target} was deployed with. Deploy {target} first. To use its deployed steps, run this in another directory"
    )))
}

pub(super) async fn run(project: &Project<'_>, args: &CopyDataArgs) -> Result {
    let (source, target) = (Stack::checked(&args.source)?.0, &project.name);
    let cx = &project.session.engine();
    let request = ForkRequest {
        source: target.clone(),
        data_from: source.to_owned(),
        empty: args.keep.clone(),
        ..args.point.request()?
    };
    let planned = copy_data::plan(cx, request).await?;
    check_steps(project, source, &planned).await?;

    let lines: Vec<_> = origin(&planned.status)
        .into_iter()
        .chain(planned.lines())
        .collect();
    output::line(printable::lines(&format!(
        "Plan for {target} on {}:\n  {}\n",
        cx.endpoint(),
        lines.join("\n  ")
    )))?;
    let Some(consent) = hazards::confirm(args.consent, &args.safety, &[], "Nothing was copied")?
    else {
        return Ok(());
    };

    let timeout = Duration::from_secs(args.timeout.into());
    Box::pin(copy_data::apply(
        cx, &planned, &consent, timeout, args.quiet,
    ))
    .await?;
    output::line(format!(
        "Copied the data of {source} to {target}. To return to the replaced data: shoal project -p {target} restore --undo --data-only"
    ))
}
