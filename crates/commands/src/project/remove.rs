//! `shoal project rm`: removes the project from every node, after confirmation.

use clap::Args;
use shoal_project::ops::remove::{self, Removal};

use super::Project;
use crate::{
    error::{CliError, Result},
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
        volumes,
        discarded,
    } = Box::pin(remove::plan(&session.engine(), name, args.volumes)).await?;

    let mut consent = args.consent.clone();
    consent.confirmation.yes |= args.force;
    // A script may repeat an interrupted removal, which can have left networks and secrets.
    if lines.is_empty() && !consent.confirmation.yes {
        return Err(project.not_deployed());
    }

    if !lines.is_empty() {
        session.show_plan(name, &lines)?;
    }

    if deletes_data {
        check_external(project, &volumes, &consent.accept)?;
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

/// Fails if the project's files declare one of the `doomed` volumes as external. The cluster does not
/// know that before the next deployment, whereas Compose would keep the volume.
fn check_external(project: &Project<'_>, doomed: &[String], accepted: &[String]) -> Result {
    // The command also works without files.
    let Ok(loaded) = project.load(&project.name, Vec::new()) else {
        return Ok(());
    };

    for (key, volume) in &loaded.project.volumes {
        let name = if volume.name.is_empty() {
            key
        } else {
            &volume.name
        };
        let id = format!("detach:{name}");
        if volume.external.external && doomed.contains(name) && !accepted.contains(&id) {
            return Err(CliError::message(format!(
                "nothing was removed, because the Compose files declare volume {name} as external, which has not been deployed.\n\
                 To keep the volume, run shoal deploy first. To delete it, add: --accept {id}"
            )));
        }
    }
    Ok(())
}
