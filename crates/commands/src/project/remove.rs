//! `shoal project rm`: removes the project from every node, after confirmation.

use clap::Args;
use shoal_project::ops::remove::{self, Removal};

use super::Project;
use crate::{error::Result, opts::Confirmation, output, stack};

#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    /// Also delete the project's volumes and stored variables, on every node
    #[arg(short, long)]
    volumes: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    /// The same as --yes
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(project: &Project<'_>, args: &RemoveArgs) -> Result {
    let (session, name) = (project.session, &project.name);
    let Removal {
        lines,
        deletes_data,
    } = Box::pin(remove::plan(&session.engine(), name, args.volumes)).await?;

    // A script may repeat an interrupted removal, which can have left networks and secrets.
    let is_confirmed = args.confirmation.yes || args.force;
    if lines.is_empty() && !is_confirmed {
        return Err(project.not_deployed());
    }

    let question = if deletes_data {
        stack::purge_question(name)
    } else {
        format!("Remove {name}?")
    };
    if !lines.is_empty() {
        output::line(format!(
            "Plan for {name} on {}:\n  {}\n",
            session.api.endpoint(),
            lines.join("\n  ")
        ))?;
    }
    if !is_confirmed {
        args.confirmation.ask(&question, "Nothing was removed")?;
    }

    if deletes_data {
        Box::pin(stack::purge(session, name)).await
    } else {
        Box::pin(stack::remove_and_wait(session, name)).await
    }
}
