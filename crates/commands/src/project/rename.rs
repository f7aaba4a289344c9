//! `shoal project rename`.

use clap::Args;
use shoal_project::ops::rename::{self, Request};

use super::Project;
use crate::{
    error::Result,
    opts::{
        Consent,
        hazards::{self, SafetyArgs},
    },
    output,
};

#[derive(Debug, Args)]
pub(super) struct RenameArgs {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    safety: SafetyArgs,
    /// Stop the project NAME, and start this one again with the data that it had before the rename
    #[arg(long)]
    undo: bool,
    /// Send your registry credentials to the nodes, so that they can pull private images
    #[arg(long)]
    with_registry_auth: bool,

    #[arg(value_name = "NAME")]
    name: String,
}

pub(super) async fn run(project: &Project<'_>, args: &RenameArgs) -> Result {
    let (cx, old, new) = (&project.session.engine(), &project.name, &args.name);
    let request = Request {
        old,
        new,
        is_undo: args.undo,
        with_registry_auth: args.with_registry_auth,
        load: &|name, stored| project.load(name, stored),
    };
    let planned = Box::pin(rename::plan(cx, request))
        .await?
        .ok_or_else(|| project.not_deployed())?;

    project.session.show_plan(old, &planned.lines)?;
    hazards::show(&planned.hazards)?;
    let Some(consent) = hazards::confirm(
        args.consent,
        &args.safety,
        &planned.hazards,
        "Nothing was changed",
    )?
    else {
        return Ok(());
    };
    Box::pin(rename::apply(cx, planned, &consent)).await?;

    output::line(if args.undo {
        format!(
            "The project is now called {old}. Use that name in its Compose file\n\
             The stopped project {new} keeps the only copy of what it has written"
        )
    } else {
        format!(
            "The project is now called {new}. Use that name in its Compose file\n\
             When you have checked it, delete the other copy with: shoal project -p {old} rm --volumes"
        )
    })
}
