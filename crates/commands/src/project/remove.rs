//! `shoal project rm`: removes the project from every node, after confirmation.

use clap::Args;
use shoal_project::run::{expiry, survey::followed_source};

use super::Project;
use crate::{
    error::Result,
    opts::Confirmation,
    output,
    stack::{self, purge},
};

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
    let deletes_data = args.volumes || expiry::is_fork(&session.api, name).await;
    let services = session
        .api
        .services(&project.stack().filters(), false)
        .await?;
    let mut lines: Vec<String> = services
        .iter()
        .map(|service| format!("remove service {}", project.short_name(&service.spec.name)))
        .collect();
    lines.sort();
    let source = followed_source(&session.api, name).await?;
    lines.extend(source.map(|source| format!("stop following {source}")));
    if deletes_data {
        lines.extend(purge::preview(session, name).await?);
    }

    // A script may repeat an interrupted removal, which can have left networks and secrets.
    let is_confirmed = args.confirmation.yes || args.force;
    if lines.is_empty() && !is_confirmed {
        return Err(project.not_deployed());
    }

    let (rest, question) = if deletes_data {
        (
            "delete its stored variables, logs and images, and its restore points except for backups",
            purge::question(name),
        )
    } else {
        (
            "keep its volumes and stored variables (--volumes deletes them)",
            format!("Remove {name}?"),
        )
    };
    if !lines.is_empty() {
        output::line(format!(
            "Plan for {name} on {}:\n  {}\n  remove its networks, secrets, configs and history\n  {rest}\n",
            session.api.endpoint(),
            lines.join("\n  ")
        ))?;
    }
    if !is_confirmed {
        args.confirmation.ask(&question, "Nothing was removed")?;
    }

    if deletes_data {
        Box::pin(purge::run(session, name)).await
    } else {
        Box::pin(stack::remove_and_wait(session, name)).await
    }
}
