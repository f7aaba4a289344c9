//! `shoal update`.

use clap::Args;

use super::{args::LimitFlags, request};
use crate::{
    error::{CliError, Result},
    output,
    session::{Session, refusal},
};

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    limits: LimitFlags,
    /// Restart policy to apply when a container exits
    #[arg(long, value_name = "string")]
    restart: Option<String>,
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

pub(super) async fn update(session: &Session, args: &UpdateArgs) -> Result {
    if args.restart.is_none() && args.limits.is_empty() {
        return Err(CliError::message(
            "you must provide one or more flags when using this command",
        ));
    }
    let body = request::update(&args.limits, args.restart.as_deref().unwrap_or_default())?;
    let (mut warnings, mut errors) = (Vec::new(), Vec::new());
    for name in &args.containers {
        match session.api.update_container(name, &body).await {
            Ok(updated) => {
                output::line(name)?;
                warnings.extend(updated.warnings);
            }
            Err(error) => errors.push(refusal(error)?),
        }
    }
    warnings.into_iter().try_for_each(output::line)?;
    CliError::all(errors)
}
