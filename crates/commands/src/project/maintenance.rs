//! `shoal project maintenance`: answers the project's routes with a 503 page.

use clap::{Args, Subcommand};
use shoal_api_types::wire::MaintenanceSpec;
use shoal_project::ops::maintenance;
use shoal_types::spec::Cidr;

use super::Project;
use crate::error::Result;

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
    let spec = match &args.command {
        MaintenanceCommand::Off => None,
        MaintenanceCommand::On { allow, message } => Some(MaintenanceSpec {
            message: message.clone().unwrap_or_default(),
            allow: allow.iter().map(ToString::to_string).collect(),
        }),
    };
    match maintenance::set(&project.session.engine(), &project.name, spec).await {
        Err(error) if error.is_not_found() => Err(project.not_deployed()),
        result => result,
    }
}
