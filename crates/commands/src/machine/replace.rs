//! `shoal machine replace`.

use shoal_api_types::client::Filters;
use shoal_machine::{Machine, Order, check_name, label, lifecycle, login};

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
    let id = id.ok_or_else(|| remove::stranger(old))?;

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

    let planned = Box::pin(replacement.plan(id, &new, joined)).await;
    let mut plan = match planned {
        Err(error) if error.is_not_found() => return Err(remove::stranger(old)),
        Err(error) => return Err(error),
        Ok(Planned::Open(plan)) => plan,
        Ok(Planned::Done(_)) if joined.is_none() => {
            return Err(CliError::message(format!(
                "{name} is already retired. To add a server, use \"shoal machine create\". To delete this one: shoal machine rm {name}"
            )));
        }
        Ok(Planned::Done(record)) => {
            if args.discard_data || remove::reason_to_keep(&record).is_none() {
                output::line(format!("Plan:\n  {}\n", remove::step(old)))?;
                if !args
                    .options
                    .retirement
                    .consent
                    .applies("Nothing was deleted")?
                {
                    return Ok(());
                }
            }
            let api = api.clone();
            return conclude(fleet, old, &new, &Retired { record, api }, args).await;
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
    let last = if plan.is_down() && !args.discard_data {
        format!("keep server {}, whose disk may have later writes", old.name)
    } else {
        remove::step(old)
    };
    plan.shown.steps.push(last);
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
        let orders = std::slice::from_ref(&order);
        let provided = fleet.provide(&order.cluster, orders, &nodes).await?.pop();
        let (machine, server) =
            provided.ok_or_else(|| CliError::message("the provider has created no server"))?;
        let on_join = async |id: String| fleet.record_node(&machine, &id).await;
        Box::pin(replacement.apply(&plan, &server, &on_join)).await
    };
    let retired = fleet
        .billing(&[&old.name, &new], Box::pin(steps).await)
        .await?;
    conclude(fleet, old, &new, &retired, args).await
}

/// Deletes the old server if its data is safe, and prints the result.
async fn conclude(
    fleet: &Fleet,
    old: &Machine,
    new: &str,
    retired: &Retired,
    args: &ReplaceArgs,
) -> Result {
    let name = &old.name;
    let kept = remove::delete_retired(fleet, old, retired, args.discard_data).await?;
    output::line(format!("{new} has replaced {name}."))?;
    let Some(reason) = kept else {
        return Ok(());
    };
    output::line(format!(
        "Server {name} is kept, because {reason}. It costs {} until you run: shoal machine rm --discard-data {name}",
        old.price
    ))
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
