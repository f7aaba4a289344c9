//! `shoal machine ls`.

use shoal_api_types::wire::Node;
use shoal_machine::{Machine, label};
use shoal_project::text::{human, printable::one_line};

use super::fleet::{self, Fleet, ProviderArg, node_of};
use crate::{
    error::Result,
    opts::TableFormat,
    output::{self, Columns, Row, table},
    session::Session,
};

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    format: TableFormat,
    #[command(flatten)]
    provider: ProviderArg,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.machineContext",
    titles: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Provider", "PROVIDER"),
        ("Cluster", "CLUSTER"),
        ("Status", "STATUS"),
        ("Node", "NODE"),
        ("Type", "TYPE"),
        ("Location", "LOCATION"),
        ("Address", "ADDRESS"),
        ("Price", "PRICE"),
    ],
    table: "{{.Name}}\t{{.Cluster}}\t{{.Status}}\t{{.Node}}\t{{.Type}}\t{{.Address}}\t{{.Price}}",
};

pub(super) async fn run(session: &Session, args: &ListArgs) -> Result {
    let fleets = Fleet::open(session, &args.provider).await?;
    let machines = fleets
        .iter()
        .flat_map(|fleet| fleet.own().map(|own| (fleet.driver.name(), own)));
    let mut machines: Vec<_> = machines.collect();
    machines.sort_by(|a, b| human::natural(&a.1.name, &b.1.name));

    // The list matters most when the cluster is gone.
    let mut nodes = Vec::new();
    if !args.quiet && !machines.is_empty() {
        match fleet::nodes(session).await {
            Ok(all) => nodes = all,
            Err(error) => output::note(format!("WARNING: failed to read the nodes: {error}")),
        }
    }
    let selected = machines
        .iter()
        .find_map(|(_, own)| node_of(own, &nodes).and_then(|_| own.cluster()));
    let rows: Vec<_> = machines
        .iter()
        .map(|(provider, own)| row(provider, own, &nodes, selected))
        .collect();
    table::print(&args.format, args.quiet, &COLUMNS, &rows)?;

    let has_server = |node: &&Node| {
        machines
            .iter()
            .any(|(_, own)| node_of(own, &nodes).is_some_and(|own| own.id == node.id))
    };
    let others: Vec<_> = nodes
        .iter()
        .filter(|node| !has_server(node))
        .map(Node::name)
        .collect();
    if selected.is_some() && !others.is_empty() {
        output::note(one_line(&format!(
            "These nodes have no server in this list: {}",
            others.join(", ")
        )));
    }
    Ok(())
}

/// `selected` is the label of the cluster that has `nodes`.
fn row(provider: &str, machine: &Machine, nodes: &[Node], selected: Option<&str>) -> Row {
    let node = match node_of(machine, nodes) {
        Some(node) => node.status.state.as_str(),
        None if machine.is_blank() || machine.cluster() == selected => "none",
        None if machine.label(label::NODE).is_none() => "not recorded",
        None => "unknown",
    };
    Row::default()
        .with("ID", &machine.id)
        .with("Name", &machine.name)
        .with("Provider", provider)
        .with("Cluster", machine.cluster().unwrap_or_default())
        .with("Status", machine.status.as_str())
        .with("Node", node)
        .with("Type", &machine.hardware.kind)
        .with("Location", &machine.hardware.location)
        .with(
            "Address",
            machine
                .addresses
                .first()
                .map(ToString::to_string)
                .unwrap_or_default(),
        )
        .with("Price", &machine.price)
}
