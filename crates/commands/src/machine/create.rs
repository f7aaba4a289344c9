//! `shoal machine create`.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::Node;
use shoal_machine::{Hardware, Order, check_name, lifecycle, login};

use super::fleet::{self, Fleet, HardwareArgs, ProviderArg, failure, login_of, node_of};
use crate::{
    error::{CliError, Result},
    node::add::{Addition, SetupArgs},
    opts::Consent,
    output,
    remote::{Context, DEFAULT, Store},
    session::Session,
};

const MAX_SERVERS: usize = 50;

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    provider: ProviderArg,
    #[command(flatten)]
    hardware: HardwareArgs,
    /// Ignore the selected cluster, and create one with this name (default: the provider's)
    #[arg(long, value_name = "string")]
    name: Option<String>,
    /// Do not run test containers on the nodes
    #[arg(long)]
    no_check: bool,
    #[command(flatten)]
    setup: SetupArgs,
    #[command(flatten)]
    consent: Consent,
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

pub(super) async fn run(session: &Session, args: &CreateArgs) -> Result {
    let names: Vec<&str> = args.names.iter().map(String::as_str).collect();
    names
        .iter()
        .try_for_each(|name| check_name("server name", name))
        .map_err(failure)?;
    if names.len() > MAX_SERVERS || BTreeSet::from_iter(&names).len() < names.len() {
        return Err(CliError::message(format!(
            "list at most {MAX_SERVERS} servers, and each of them once"
        )));
    }
    let Ok([fleet]) = <[Fleet; 1]>::try_from(Fleet::open(session, &args.provider).await?) else {
        return Err(CliError::message(
            "several providers are configured. Choose one with --provider",
        ));
    };

    let nodes = if args.name.is_some() {
        Vec::new()
    } else {
        let advice = "\nTo create another cluster, add --name NAME";
        fleet::nodes(session)
            .await
            .map_err(|error| error.wrap("failed to read the selected cluster: ", advice))?
    };
    if !nodes.is_empty() {
        // A token that may list the nodes may not add any, which must be known before a server is billed.
        let details = session.api.swarm().await.map_err(CliError::from);
        details.map_err(|error| error.wrap("cannot add nodes to the selected cluster: ", ""))?;
    }
    let cluster = cluster(session, args, &fleet, &nodes)?;
    let (mut steps, mut new) = (Vec::new(), Vec::new());
    for name in &names {
        match lifecycle::find(&fleet.listed, &cluster, name).map_err(failure)? {
            Some(own) => steps.push(format!(
                "continue with {name}, which exists ({}, {})",
                own.hardware.kind, own.price
            )),
            None if nodes.iter().any(|node| node.name() == *name) => {
                return Err(CliError::message(format!(
                    "the cluster already has a node named {name}. Choose another name"
                )));
            }
            None => new.push(*name),
        }
    }

    // A blank server that fails to start is created again, so every order needs its hardware.
    let like = fleet
        .own()
        .filter(|own| own.cluster() == Some(&cluster))
        .last();
    let wish = args
        .hardware
        .or(like.map_or_else(Hardware::default, |own| own.hardware.clone()));
    let quote = fleet.driver.quote(&wish).await.map_err(failure)?;
    let login_key = login::public_key().await.map_err(failure)?;
    let (provider, description) = (fleet.driver.name(), fleet::describe(&quote));
    steps.extend(
        new.iter()
            .map(|name| format!("create {name} at {provider}: {description}")),
    );
    steps.push(if nodes.is_empty() {
        format!("install Shoal, and create the cluster {cluster}")
    } else {
        format!(
            "install Shoal, and join the cluster {cluster}, which has {}",
            nodes.iter().map(Node::name).collect::<Vec<_>>().join(", ")
        )
    });
    output::line(format!("Plan:\n  {}\n", steps.join("\n  ")))?;
    if !args.consent.applies("Nothing was created")? {
        return Ok(());
    }

    let order = |name: &&str| Order {
        cluster: cluster.clone(),
        name: (*name).to_owned(),
        hardware: quote.hardware.clone(),
        login_key: login_key.clone(),
        labels: BTreeMap::new(),
    };
    let orders: Vec<_> = names.iter().map(order).collect();
    let steps = async {
        let (machines, servers): (Vec<_>, Vec<_>) = fleet
            .provide(&cluster, &orders, &nodes)
            .await?
            .into_iter()
            .unzip();
        let addition = Addition {
            setup: &args.setup,
            servers: &servers,
            name: nodes.is_empty().then_some(&*cluster),
            is_manager: None,
            with_containers: !args.no_check,
        };
        for (machine, id) in machines.iter().zip(addition.run(session).await?) {
            fleet.record_node(machine, &id).await?;
        }
        if nodes.is_empty() {
            let addresses: Vec<_> = servers.iter().map(|own| own.host.as_str()).collect();
            output::line(format!(
                "Point your DNS records at {}, and run: shoal deploy",
                addresses.join(", ")
            ))?;
        }
        Ok(())
    };
    fleet.billing(&names, Box::pin(steps).await).await
}

/// Returns the label of the servers. For a new cluster, it is also the name of the context.
fn cluster(session: &Session, args: &CreateArgs, fleet: &Fleet, nodes: &[Node]) -> Result<String> {
    if let Some(first) = nodes.iter().min_by_key(|node| node.created_at.0) {
        // Other clients have other names for the context, so the label of its servers counts.
        let member = fleet.own().find(|own| node_of(own, nodes).is_some());
        let is_free = |name: &&str| {
            let is_other = |own: &shoal_machine::Machine| {
                own.cluster() == Some(name) && own.label(shoal_machine::label::NODE).is_some()
            };
            *name != DEFAULT && check_name("", name).is_ok() && !fleet.own().any(is_other)
        };
        let label = member
            .and_then(|own| own.cluster())
            .or_else(|| Some(&*session.context).filter(is_free));
        return Ok(label.unwrap_or(&first.id).to_owned());
    }

    let existing = || fleet.own().filter(|own| args.names.contains(&own.name));
    let name = args
        .name
        .as_deref()
        .or_else(|| existing().next()?.cluster());
    let name = name.unwrap_or_else(|| fleet.driver.name());
    check_name("cluster name", name).map_err(failure)?;
    // Adding the nodes would fail too, but only after the servers have been created.
    Context::new(name, "ssh://new".to_owned(), Vec::new())?;
    let known = Store::new(&session.config)?
        .load(name)?
        .map(|context| context.ssh_addresses());
    let is_own = |known: &Vec<_>| {
        existing()
            .filter_map(|own| own.addresses.first())
            .any(|address| known.contains(&login_of(*address)))
    };
    let has_others =
        fleet.own().any(|own| own.cluster() == Some(name)) && existing().next().is_none();
    if name == DEFAULT || has_others || known.is_some_and(|known| !is_own(&known)) {
        return Err(CliError::message(format!(
            "the name {name} is in use. To add servers to that cluster, select it with --context. To create another, pass --name NAME"
        )));
    }
    Ok(name.to_owned())
}
