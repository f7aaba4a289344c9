//! The servers at one provider, and their relation to the nodes of the selected cluster.

use std::{net::IpAddr, time::Duration};

use futures_util::future::join_all;
use shoal_api_types::{client::Filters, wire::Node};
use shoal_machine::{Driver, Hardware, Machine, Order, Quote, label, lifecycle, login};
use shoal_project::text::printable::one_line;
use tokio::time::timeout;

use crate::{
    error::{CliError, Result},
    node::add::has_selected_swarm,
    output,
    remote::address::SshAddress,
    session::Session,
};

/// The time to reach a manager, past any that are dead.
const CLUSTER_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, clap::Args)]
pub(super) struct ProviderArg {
    /// "hetzner", "digitalocean", "qemu", or NAME for the program shoal-machine-NAME (default: those that have a token)
    #[arg(long, value_name = "string")]
    pub(super) provider: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct HardwareArgs {
    /// Operating system, by the provider's name for it. For qemu, the file of a disk image
    #[arg(long, value_name = "string")]
    image: Option<String>,
    /// Location, by the provider's name for it. For qemu, a bridge
    #[arg(long, value_name = "string")]
    location: Option<String>,
    /// Server type, by the provider's name for it
    #[arg(long = "type", value_name = "string")]
    kind: Option<String>,
}

impl HardwareArgs {
    pub(super) fn or(&self, default: Hardware) -> Hardware {
        Hardware {
            kind: self.kind.clone().unwrap_or(default.kind),
            location: self.location.clone().unwrap_or(default.location),
            image: self.image.clone().unwrap_or(default.image),
        }
    }
}

pub(super) fn failure(error: shoal_machine::MachineError) -> CliError {
    CliError::message(error.to_string())
}

pub(super) fn login_of(address: IpAddr) -> SshAddress {
    SshAddress {
        user: Some("root".to_owned()),
        host: address.to_string(),
        port: None,
        socket: None,
    }
}

/// Returns the nodes of the selected cluster, or none if no cluster is selected.
pub(super) async fn nodes(session: &Session) -> Result<Vec<Node>> {
    if !has_selected_swarm(session).await {
        return Ok(Vec::new());
    }
    let nodes = timeout(
        CLUSTER_TIMEOUT,
        session.api.nodes(&Filters::default()).into_future(),
    )
    .await;
    Ok(nodes.map_err(|_late| CliError::message("no manager has answered within a minute"))??)
}

/// A server gets its label only after it has joined, so an interrupted run leaves just its login on the node.
pub(super) fn node_of<'a>(machine: &Machine, nodes: &'a [Node]) -> Option<&'a Node> {
    if let Some(id) = machine.label(label::NODE) {
        return nodes.iter().find(|node| node.id == id);
    }
    let has_address = |node: &&Node| {
        node.status
            .addr
            .parse()
            .is_ok_and(|own| machine.addresses.contains(&own))
    };
    let mut candidates = nodes
        .iter()
        .filter(|node| !machine.is_blank() && node.name() == machine.name);
    candidates.find(has_address)
}

pub(super) fn describe(quote: &Quote) -> String {
    let Hardware {
        kind,
        location,
        image,
    } = &quote.hardware;
    format!(
        "{kind} ({}) in {location} with {image}, for {}",
        quote.description, quote.price
    )
}

pub(super) struct Fleet {
    pub(super) driver: Box<dyn Driver>,
    /// Includes the servers that Shoal has not created.
    pub(super) listed: Vec<Machine>,
}

impl Fleet {
    /// Returns the named provider, or else all that are configured.
    pub(super) async fn open(session: &Session, arg: &ProviderArg) -> Result<Vec<Self>> {
        let directory = session
            .config
            .directory()
            .map(|own| own.join("shoal-machines"));
        let directory = directory.ok_or_else(|| {
            CliError::message("found no directory for the configuration: set HOME")
        })?;
        let names = arg
            .provider
            .as_deref()
            .map_or_else(|| shoal_machine::configured(&directory), |name| vec![name]);
        if names.is_empty() {
            return Err(CliError::message(
                "no provider is configured. Set HCLOUD_TOKEN or DIGITALOCEAN_TOKEN, or pass --provider",
            ));
        }

        let mut all = Vec::new();
        for name in names {
            let driver = shoal_machine::open(name, &directory).map_err(failure)?;
            let listed = driver.list().await.map_err(failure)?;
            all.push(Self { driver, listed });
        }
        Ok(all)
    }

    /// Returns the only server of Shoal with this name or ID, and its fleet.
    pub(super) fn find<'a>(all: &'a [Self], name: &str) -> Result<(&'a Self, &'a Machine)> {
        let machines = all
            .iter()
            .flat_map(|fleet| fleet.own().map(move |own| (fleet, own)));
        let found: Vec<_> = machines
            .filter(|(_, own)| own.name == name || own.id == name)
            .collect();
        match found[..] {
            [only] => Ok(only),
            [] => Err(CliError::message(format!(
                "found no server {name} that Shoal has created. See: shoal machine ls"
            ))),
            _ => Err(CliError::message(format!(
                "several servers are named {name}. Use an ID from: shoal machine ls -q"
            ))),
        }
    }

    /// Returns the servers that Shoal has created.
    pub(super) fn own(&self) -> impl Iterator<Item = &Machine> {
        self.listed.iter().filter(|own| own.cluster().is_some())
    }

    /// Creates the servers that are missing. Returns all of them once their nodes can be added.
    pub(super) async fn provide(
        &self,
        cluster: &str,
        orders: &[Order],
        nodes: &[Node],
    ) -> Result<Vec<(Machine, SshAddress)>> {
        let driver = &*self.driver;
        self.admit(cluster, nodes, None).await?;
        let (mut machines, mut errors) = (Vec::new(), Vec::new());
        for (order, result) in orders
            .iter()
            .zip(join_all(orders.iter().map(|order| lifecycle::ensure(driver, order))).await)
        {
            match result {
                Ok(machine) => machines.push(machine),
                Err(error) => errors
                    .push(failure(error).wrap(format!("failed to create {}: ", order.name), "")),
            }
        }
        CliError::all(errors)?;
        self.admit(cluster, nodes, None).await?;

        // One after the other, so that the prompts for a key's passphrase do not mix.
        let mut ready = Vec::new();
        for mut machine in machines {
            output::note(format!("{}: waiting for SSH", machine.name));
            let address = login::secure(driver, &mut machine).await.map_err(failure)?;
            output::line(format!("{}: running at {address}", machine.name))?;
            ready.push((machine, login_of(address)));
        }
        Ok(ready)
    }

    pub(super) async fn record_node(&self, machine: &Machine, id: &str) -> Result {
        let mut machine = machine.clone();
        lifecycle::relabel(&*self.driver, &mut machine, label::NODE, Some(id))
            .await
            .map_err(failure)
    }

    /// Opens the firewall to the cluster's servers and other `nodes`, except for one that is about to be deleted.
    async fn admit(&self, cluster: &str, nodes: &[Node], except: Option<&Machine>) -> Result {
        let mut machines = self.driver.list().await.map_err(failure)?;
        machines.retain(|own| own.cluster() == Some(cluster));
        let mut addresses: Vec<IpAddr> =
            machines.into_iter().flat_map(|own| own.addresses).collect();
        addresses.extend(
            nodes
                .iter()
                .filter_map(|node| node.status.addr.parse::<IpAddr>().ok()),
        );
        addresses.retain(|address| {
            !address.is_loopback() && except.is_none_or(|own| !own.addresses.contains(address))
        });
        lifecycle::admit(&*self.driver, cluster, addresses)
            .await
            .map_err(failure)
    }

    /// Deletes a server, and with the cluster's last one its firewall. Without the cluster's `nodes`, the rules stay as they are.
    pub(super) async fn delete(&self, machine: &Machine, nodes: Option<&[Node]>) -> Result {
        let (driver, cluster) = (&*self.driver, machine.cluster().unwrap_or_default());
        // The provider gives the address to someone else.
        if let Some(nodes) = nodes {
            self.admit(cluster, nodes, Some(machine)).await?;
        }
        lifecycle::delete(driver, machine).await.map_err(failure)?;
        output::line(format!("Deleted server {}.", machine.name))?;
        if let Some(address) = machine.addresses.first() {
            login::forget(*address).await.map_err(failure)?;
        }

        let listed = driver.list().await.map_err(failure)?;
        let is_last = listed
            .iter()
            .all(|own| own.cluster() != Some(cluster) || own.id == machine.id);
        if is_last {
            lifecycle::forget(driver, cluster).await.map_err(failure)?;
        }
        Ok(())
    }

    /// Adds those of the servers `names` that exist to the error of `result`.
    pub(super) async fn billing<T>(&self, names: &[&str], result: Result<T>) -> Result<T> {
        let error = match result {
            Err(error) if !error.is_silent() => error,
            result => return result,
        };
        let Ok(mut listed) = self.driver.list().await else {
            return Err(error.wrap("", "\nServers may still be billed. See: shoal machine ls"));
        };

        listed.retain(|own| own.cluster().is_some() && names.contains(&own.name.as_str()));
        if listed.is_empty() {
            return Err(error.wrap("", "\nNone of these servers exists, so none is billed."));
        }
        let lines = listed.iter().map(|own| {
            one_line(&format!(
                "{} ({}, {})",
                own.name, own.hardware.kind, own.price
            ))
            .into_owned()
        });
        let advice =
            "Run the command again to continue, or delete them with: shoal machine rm NAME";
        Err(error.wrap(
            "",
            format!(
                "\nStill billed:\n  {}\n{advice}",
                lines.collect::<Vec<_>>().join("\n  ")
            ),
        ))
    }
}
