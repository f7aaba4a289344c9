//! `shoal volume failover`.

use clap::Args;
use shoal_api_types::wire::{VolumeFailover, VolumeState};
use shoal_project::{run::wait::Wait, text::human};

use crate::{
    error::{CliError, Result},
    opts::{Consent, Preview},
    output::{self, Terminal},
    service::node_id,
    session::Session,
};

#[derive(Debug, Args)]
#[command(mut_arg("plan", |arg| Preview::as_dry_run(arg).help("Show the replica and the time of its data, and change nothing")))]
pub(crate) struct FailoverArgs {
    #[command(flatten)]
    consent: Consent,
    /// Fail over even if the home is up, for example because its copy is damaged
    #[arg(long)]
    force: bool,
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// The new home (default: the replica with the newest data)
    #[arg(value_name = "NODE")]
    node: Option<String>,
}

pub(super) async fn run(session: &Session, args: &FailoverArgs) -> Result {
    let (api, name) = (&session.api, &args.volume);
    let node = match &args.node {
        Some(node) => node_id(api, node).await?,
        None => String::new(),
    };

    let plan = api.plan_failover(name, &node, args.force).await?;
    output::line(describe(&plan))?;
    if args.consent.preview.plan {
        return Ok(());
    }
    args.consent
        .confirmation
        .ask("Fail over?", "Nothing was changed")?;

    let done = api.fail_over_volume(name, &plan, args.force).await?;
    if plan.fenced && !done.fenced {
        output::line(describe(&done))?;
    }
    for name in &done.volumes {
        wait_for_promotion(session, name, &done.to.id).await?;
        output::line(format!("{name}: failed over to {}", done.to.hostname))?;
    }
    Ok(())
}

fn describe(plan: &VolumeFailover) -> String {
    let (from, to) = (&plan.from.hostname, &plan.to.hostname);
    let mut lines = vec![
        format!(
            "The home of {} changes from {from} to {to}.",
            plan.volumes.join(", ")
        ),
        format!(
            "Writes after {} are lost. If {from} returns, it saves them as a snapshot.",
            human::utc(plan.data_at)
        ),
    ];

    lines.extend(plan.left_behind.iter().map(|data| {
        format!("The {data} has no replica and stays on {from}, so its tasks keep waiting.")
    }));
    if !plan.fenced {
        lines.push(format!(
            "Make sure that {from} is off. Otherwise its tasks may still accept writes."
        ));
    }
    lines.join("\n")
}

/// Fails unless the node with the ID `home` turns its replica into the volume.
pub(crate) async fn wait_for_promotion(session: &Session, name: &str, home: &str) -> Result {
    Wait::unlimited(&Terminal)
        .until(async |_| {
            let volume = session.api.swarm_volume(name).await?;
            let failed = volume
                .replicas
                .iter()
                .find(|r| r.node.id == home && !r.error.is_empty());

            let problem = if volume.home.as_ref().is_none_or(|node| node.id != home) {
                "its home has changed again"
            } else if volume.status == VolumeState::Unavailable {
                "its new home is down"
            } else if volume.status != VolumeState::Promoting {
                return Ok(Some(()));
            } else if let Some(replica) = failed {
                replica.error.as_str()
            } else {
                return Ok(None);
            };
            Err(CliError::message(format!(
                "failed to promote the replica of volume {name}: {problem}"
            )))
        })
        .await
}
