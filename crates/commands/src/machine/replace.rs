//! `shoal machine replace`.

use shoal_api_types::client::Filters;
use shoal_machine::{Order, check_name, label, lifecycle, login};

use super::{
    fleet::{self, Fleet, HardwareArgs, ProviderArg, failure, node_of},
    remove::{self, REMEDY},
};
use crate::{
    error::{CliError, Result},
    node::retire::{
        Retired,
        replace::{Planned, ReplaceOptions, Replacement, check_quorum},
    },
    output,
    session::Session,
};

#[derive(Debug, clap::Args)]
pub(crate) struct ReplaceArgs {
    /// Delete the old server even if it has data that is nowhere else
    #[arg(long)]
    discard_data: bool,
    #[command(flatten)]
    provider: ProviderArg,
    #[command(flatten)]
    hardware: HardwareArgs,
    #[command(flatten)]
    options: ReplaceOptions,
    #[arg(value_name = "NAME")]
    name: String,
}

pub(super) async fn run(session: &Session, args: &ReplaceArgs) -> Result {
    let (api, name) = (&session.api, &args.name);
    let fleets = Fleet::open(session, &args.provider).await?;
    let (fleet, old) = Fleet::find(&fleets, name).map_err(|error| {
        error.wrap("", "\nIf only its node is left, create a server with \"shoal machine create\", and pass it to \"shoal node replace\"")
    })?;
    check_quorum(api).await?;
    let nodes = api.nodes(&Filters::default()).await?;
    let id = node_of(old, &nodes)
        .map(|node| node.id.as_str())
        .or_else(|| old.label(label::NODE));
    let id = id.ok_or_else(|| {
        CliError::message(format!(
            "{name} is no node of the selected cluster. Delete it with: shoal machine rm {name}"
        ))
    })?;

    let started = fleet
        .own()
        .find(|own| own.label(label::REPLACES) == Some(id));
    let is_taken = |name: &str| {
        fleet.listed.iter().any(|own| own.name == name)
            || nodes.iter().any(|own| own.name() == name)
    };
    let new = started.map_or_else(
        || successor_name(&old.name, is_taken),
        |own| own.name.clone(),
    );
    check_name("name for the new server", &new).map_err(failure)?;
    let replacement = Replacement {
        session,
        options: &args.options,
        force: args.discard_data,
        remedy: REMEDY,
    };
    let joined = started.and_then(|own| node_of(own, &nodes));

    let mut plan = match Box::pin(replacement.plan(id, &new, joined)).await? {
        Planned::Open(plan) => plan,
        Planned::Done(record) => {
            output::line(format!(
                "{name} is already retired.\nPlan:\n  {}\n",
                remove::step(old)
            ))?;
            if !args
                .options
                .retirement
                .consent
                .applies("Nothing was deleted")?
            {
                return Ok(());
            }
            let retired = Retired {
                record,
                api: api.clone(),
            };
            return remove::delete_retired(fleet, old, &retired, args.discard_data).await;
        }
    };

    let quote = fleet
        .driver
        .quote(&args.hardware.or(old.hardware.clone()))
        .await
        .map_err(failure)?;
    let first = [
        plan.is_down().then(|| format!("power off {}", old.name)),
        started
            .is_none()
            .then(|| format!("create {new}: {}", fleet::describe(&quote))),
    ];
    plan.shown.steps.splice(..0, first.into_iter().flatten());
    plan.shown.steps.push(remove::step(old));
    let order = Order {
        cluster: old.cluster().unwrap_or_default().to_owned(),
        name: new.clone(),
        hardware: quote.hardware,
        login_key: login::public_key().await.map_err(failure)?,
        labels: [(label::REPLACES.to_owned(), id.to_owned())].into(),
    };
    if !replacement.confirm(&plan)? {
        return Ok(());
    }

    let steps = async {
        // After its retirement, only this label connects the server with the cluster's record.
        fleet.record_node(old, id).await?;
        if plan.is_down() {
            lifecycle::power_off(&*fleet.driver, old)
                .await
                .map_err(failure)?;
            output::line(format!("{}: powered off", old.name))?;
        }
        for (machine, server) in fleet
            .provide(&order.cluster, std::slice::from_ref(&order), &nodes)
            .await?
        {
            let on_join = async |id: String| fleet.record_node(&machine, &id).await;
            let retired = Box::pin(replacement.apply(&plan, &server, &on_join)).await?;
            remove::delete_retired(fleet, old, &retired, args.discard_data).await?;
        }
        output::line(format!("{new} has replaced {}.", old.name))
    };
    fleet
        .billing(&[&old.name, &new], Box::pin(steps).await)
        .await
}

/// Returns `a-2` for `a`, and `a-3` for `a-2`.
fn successor_name(old: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let numbered = old
        .rsplit_once('-')
        .and_then(|(stem, number)| Some((stem, number.parse::<u16>().ok()?)));
    let (stem, last) = numbered.unwrap_or((old, 1));
    let mut names = (u32::from(last) + 1..u32::MAX).map(|number| format!("{stem}-{number}"));
    names.find(|name| !is_taken(name)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_gets_the_next_free_number() {
        let names = ["a", "a-2", "web-1"].map(|old| successor_name(old, |name| name == "web-2"));
        assert_eq!(names, ["a-2", "a-3", "web-3"]);
    }
}
