//! `shoal project rm`: removes the project from every node, after confirmation.

use clap::Args;
use shoal_project::ops::remove::{self, Removal};

use super::Project;
use crate::{
    error::Result,
    output,
    stack::{self, RemovalConsent},
};

#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    /// Also delete the project's volumes and stored variables, on every node
    #[arg(short, long)]
    volumes: bool,
    #[command(flatten)]
    consent: RemovalConsent,
    /// The same as --yes
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(project: &Project<'_>, args: &RemoveArgs) -> Result {
    let (session, name) = (project.session, &project.name);
    let Removal {
        lines,
        deletes_data,
        hazards,
        discarded,
    } = Box::pin(remove::plan(&session.engine(), name, args.volumes)).await?;

    let mut consent = args.consent.clone();
    consent.confirmation.yes |= args.force;
    // A script may repeat an interrupted removal, which can have left networks and secrets.
    if lines.is_empty() && !consent.confirmation.yes {
        return Err(project.not_deployed());
    }

    if !lines.is_empty() {
        output::line(format!(
            "Plan for {name} on {}:\n  {}\n",
            session.api.endpoint(),
            lines.join("\n  ")
        ))?;
    }

    if deletes_data {
        let accepted = consent.ask(name, &hazards)?;
        Box::pin(stack::purge(session, name, &accepted)).await
    } else {
        consent.settle(&discarded)?;
        consent
            .confirmation
            .ask(&format!("Remove {name}?"), "Nothing was removed")?;
        remove::give_up(&session.engine(), name, &discarded).await?;
        Box::pin(stack::remove_and_wait(session, name)).await
    }
}
