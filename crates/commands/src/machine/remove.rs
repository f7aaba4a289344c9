//! `shoal machine rm`. A server is deleted only if it is blank, if its cluster has recorded the complete retirement of a live
//! node, or if the user discards its data.

use shoal_api_types::{
    client::Filters,
    wire::{Node, NodeState, RetirePlan},
};
use shoal_machine::{Machine, label};

use super::fleet::{self, Fleet, ProviderArg, login_of, node_of};
use crate::{
    error::{CliError, Result},
    node::retire::{Options, Retired, Retirement},
    output,
    remote::{DEFAULT, Store},
    session::Session,
};

pub(super) const REMEDY: &str = "pass --discard-data to delete it with the server";

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// Delete the servers even if they have data that is nowhere else
    #[arg(long)]
    discard_data: bool,
    #[command(flatten)]
    provider: ProviderArg,
    #[command(flatten)]
    options: Options,
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

pub(super) async fn run(session: &Session, args: &RemoveArgs) -> Result {
    let fleets = Fleet::open(session, &args.provider).await?;
    let mut all: Vec<(&Fleet, &Machine)> = Vec::new();
    for name in &args.names {
        let found = Fleet::find(&fleets, name)?;
        all.extend(all.iter().all(|own| own.1 != found.1).then_some(found));
    }
    let nodes = match fleet::nodes(session).await {
        Ok(nodes) => nodes,
        Err(_) if args.discard_data || all.iter().all(|own| own.1.is_blank()) => Vec::new(),
        Err(error) => {
            return Err(error.wrap(
                "failed to ask the cluster whether the data is safe: ",
                unproven(),
            ));
        }
    };

    let is_listed = |node: &Node| {
        all.iter()
            .any(|own| node_of(own.1, &nodes).is_some_and(|own| own.id == node.id))
    };
    let is_whole = nodes.iter().all(is_listed);
    let (direct, members): (Vec<_>, Vec<_>) = all.iter().copied().partition(|(_, machine)| {
        machine.is_blank()
            || (args.discard_data && (is_whole || node_of(machine, &nodes).is_none()))
    });
    if let Some((_, machine)) = members.first().filter(|_| is_whole) {
        let cause = if nodes.is_empty() {
            "no cluster is selected that could confirm that its data is safe"
        } else {
            "no node would remain for the cluster's data"
        };
        return Err(CliError::message(format!(
            "{} was not deleted, because {cause}{}",
            machine.name,
            unproven()
        )));
    }
    let is_down = |machine: &Machine| {
        node_of(machine, &nodes).is_some_and(|node| node.status.state == NodeState::Down)
    };
    if let Some((_, machine)) = members
        .iter()
        .find(|own| is_down(own.1) && !args.discard_data)
    {
        return Err(CliError::message(format!(
            "{0} was not deleted, because it is down, and its disk may have data that is nowhere else\n\
             To continue its volumes on a new server, run: shoal machine replace {0}{1}",
            machine.name,
            unproven()
        )));
    }

    let mut session = session.with_api(session.api.clone());
    for (fleet, machine) in members {
        let id = node_of(machine, &nodes).map(|node| node.id.as_str());
        // After its retirement, only this label connects the server with the cluster's record.
        if let Some(id) = id.filter(|_| !args.options.consent.preview.plan) {
            fleet.record_node(machine, id).await?;
        }
        let Some(retired) = retire(
            &session,
            args,
            machine,
            id.or_else(|| machine.label(label::NODE)),
        )
        .await?
        else {
            continue;
        };
        session = session.with_api(retired.api.clone());
        if let Some(reason) = delete_retired(fleet, machine, &retired, args.discard_data).await? {
            return Err(CliError::message(format!(
                "{} was not deleted, because {reason}{}",
                machine.name,
                unproven()
            )));
        }
    }
    if direct.is_empty() {
        return Ok(());
    }

    let steps: Vec<_> = direct
        .iter()
        .map(|(_, machine)| {
            let data = if machine.is_blank() {
                "which has no data"
            } else {
                "with ALL OF ITS DATA"
            };
            format!("{}, {data}", step(machine))
        })
        .collect();
    output::line(format!("Plan:\n  {}\n", steps.join("\n  ")))?;
    if !args.options.consent.applies("Nothing was deleted")? {
        return Ok(());
    }
    let names: Vec<_> = direct.iter().map(|own| own.1.name.as_str()).collect();
    for (fleet, machine) in &direct {
        let is_known = !is_whole
            && fleet
                .own()
                .any(|own| own.cluster() == machine.cluster() && node_of(own, &nodes).is_some());
        fleet
            .billing(
                &names,
                fleet.delete(machine, is_known.then_some(&nodes[..])).await,
            )
            .await?;
    }
    forget_contexts(&session, &direct)
}

fn unproven() -> &'static str {
    "\nTo delete the server with all of its data, pass --discard-data"
}

pub(super) fn step(machine: &Machine) -> String {
    format!(
        "delete server {} of the cluster {} ({}, {})",
        machine.name,
        machine.cluster().unwrap_or_default(),
        machine.hardware.kind,
        machine.price
    )
}

/// Returns the error for a server that the selected cluster knows nothing about.
pub(super) fn stranger(machine: &Machine) -> CliError {
    let (name, cluster) = (&machine.name, machine.cluster().unwrap_or_default());
    CliError::message(if machine.label(label::NODE).is_some() {
        format!(
            "{name} has joined the cluster {cluster}, and the selected cluster has no record of it. Choose its cluster with \
             --context: see \"shoal context ls\". If it has left that cluster and you need none of its data, run: \
             shoal machine rm --discard-data {name}"
        )
    } else {
        format!(
            "the creation of {name} for the cluster {cluster} has not finished. To continue, run: shoal machine create {name}\n\
             To give up, run: shoal machine rm --discard-data {name}"
        )
    })
}

async fn retire(
    session: &Session,
    args: &RemoveArgs,
    machine: &Machine,
    id: Option<&str>,
) -> Result<Option<Retired>> {
    let name = &machine.name;
    let unknown = || stranger(machine);
    let retirement = Retirement {
        name,
        reference: id.ok_or_else(unknown)?,
        force: args.discard_data,
        options: args.options,
        last_step: Some(step(machine)),
        remedy: REMEDY,
    };
    Box::pin(retirement.run(session)).await.map_err(|error| {
        if error.is_not_found() {
            unknown()
        } else {
            error
        }
    })
}

/// Explains why the server of a retired node may have data that is nowhere else.
pub(super) fn reason_to_keep(record: &RetirePlan) -> Option<&'static str> {
    if record.is_forced {
        Some("it was retired with --force and may still have data")
    } else {
        (record.was_down).then_some("it was down, and its disk may have later writes")
    }
}

/// Deletes the server of a retired node, or returns the reason to keep it.
pub(super) async fn delete_retired(
    fleet: &Fleet,
    machine: &Machine,
    retired: &Retired,
    discards_data: bool,
) -> Result<Option<&'static str>> {
    if let Some(reason) = reason_to_keep(&retired.record).filter(|_| !discards_data) {
        return Ok(Some(reason));
    }
    let steps = async {
        let nodes = crate::session::retried(|| retired.api.nodes(&Filters::default())).await?;
        fleet.delete(machine, Some(&nodes)).await
    };
    fleet.billing(&[&machine.name], steps.await).await?;
    Ok(None)
}

/// Removes the contexts that lead only to `deleted` servers, whose addresses will belong to someone else.
fn forget_contexts(session: &Session, deleted: &[(&Fleet, &Machine)]) -> Result {
    let store = Store::new(&session.config)?;
    let logins: Vec<_> = deleted
        .iter()
        .filter_map(|own| own.1.addresses.first().copied().map(login_of))
        .collect();
    for context in store.list()? {
        let addresses = context.ssh_addresses();
        if !addresses.is_empty() && addresses.iter().all(|own| logins.contains(own)) {
            if store.current()?.as_ref() == Some(&context.name) {
                store.set_current(DEFAULT)?;
            }
            store.remove(&context.name)?;
            output::line(format!("Removed the context {}.", context.name))?;
        }
    }
    Ok(())
}
