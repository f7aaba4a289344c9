//! `shoal project maintenance`: answers the project's routes with a 503 page.

use clap::{Args, Subcommand};
use shoal_api_types::wire::MaintenanceSpec;
use shoal_project::text::printable;
use shoal_types::spec::Cidr;

use super::Project;
use crate::{
    error::{CliError, Result},
    output,
};

#[derive(Debug, Args)]
pub(super) struct MaintenanceArgs {
    #[command(subcommand)]
    command: MaintenanceCommand,
}

#[derive(Debug, Subcommand)]
enum MaintenanceCommand {
    /// Send visitors to the services again
    Off,
    /// Answer the project's routes with a maintenance page, while its services keep running
    On {
        /// Let this IP address or CIDR range reach the services
        #[arg(long, value_name = "list", value_delimiter = ',')]
        allow: Vec<Cidr>,
        /// Text to show on the page
        #[arg(short, long, value_name = "string")]
        message: Option<String>,
    },
}

pub(super) async fn run(project: &Project<'_>, args: &MaintenanceArgs) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    let spec = match &args.command {
        MaintenanceCommand::Off => None,
        MaintenanceCommand::On { allow, message } => Some(MaintenanceSpec {
            message: message.clone().unwrap_or_default(),
            allow: allow.iter().map(ToString::to_string).collect(),
        }),
    };
    let call = match &spec {
        Some(spec) => api.start_maintenance(name, spec),
        None => api.end_maintenance(name),
    };
    let changed = call.await.map_err(|error| match CliError::from(error) {
        CliError::Refused { status: 404, body } if body.object.is_none() => CliError::message(
            "the cluster has no maintenance mode: upgrade its nodes to the release of this client",
        ),
        error if error.is_not_found() => project.not_deployed(),
        error => error,
    })?;

    for warning in &changed.warnings {
        output::note(format!("WARNING: {}", printable::one_line(warning)));
    }
    if !changed.unconfirmed.is_empty() {
        return Err(CliError::message(format!(
            "the change is stored, but the routers on these nodes may still answer as before: {}\n\
             Check them with shoal node ls, and run this command again.",
            printable::one_line(&changed.unconfirmed.join(", "))
        )));
    }

    output::line(match &spec {
        Some(spec) => format!("Maintenance is on for {name}. {}", effect(&spec.allow)),
        None if changed.was_on => format!("Maintenance is off for {name}."),
        None => format!("Maintenance was already off for {name}."),
    })?;
    for url in &changed.urls {
        output::line(format!("  {}", printable::one_line(url)))?;
    }
    Ok(())
}

/// Describes who gets the page.
pub(crate) fn effect(allow: &[String]) -> String {
    if allow.is_empty() {
        return "All visitors get a 503 page.".to_owned();
    }
    format!("Visitors get a 503 page, except from {}.", allow.join(", "))
}
