//! `shoal network …`.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use ipnet::IpNet;
use shoal_api_types::wire::{
    ConfigReference, Ipam, IpamConfig, NetworkConnect, NetworkCreate, NetworkDisconnect,
    NetworkInspect,
};
use shoal_project::text::human;

use crate::{
    error::{CliError, Result},
    inspect,
    opts::{self, ListArgs, NetworkAttachment, ObjectFormat, int, list, network::driver_option},
    output::{self, Columns, Row, table},
    prune::PruneFlags,
    session::{Session, for_each_name},
};

#[derive(Debug, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Connect a container to a network
    Connect(ConnectArgs),
    /// Create a network
    Create(Box<CreateArgs>),
    /// Disconnect a container from a network
    Disconnect {
        /// Force the container to disconnect from a network
        #[arg(short, long)]
        force: bool,
        #[arg(value_name = "NETWORK")]
        network: String,
        #[arg(value_name = "CONTAINER")]
        container: String,
    },
    /// Display detailed information on one or more networks
    Inspect {
        #[command(flatten)]
        format: ObjectFormat,
        /// Verbose output for diagnostics
        #[arg(short, long)]
        verbose: bool,
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<String>,
    },
    /// List networks
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArgs,
        /// Do not truncate the output
        #[arg(long)]
        no_trunc: bool,
    },
    /// Remove all unused networks
    Prune(PruneFlags),
    /// Remove one or more networks
    #[command(
        visible_alias = "remove",
        override_usage = "shoal network rm NETWORK [NETWORK...]"
    )]
    Rm {
        /// Do not fail if the network does not exist
        #[arg(short, long)]
        force: bool,
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ConnectArgs {
    /// Add network-scoped alias for the container
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    alias: Vec<String>,
    /// Driver options for the network
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    driver_opt: Vec<String>,
    /// Gateway priority, which may be negative; the network with the highest one provides the default gateway
    #[arg(long, value_name = "int", value_parser = int)]
    gw_priority: Option<i64>,
    /// IPv4 address (e.g., "172.30.100.104")
    #[arg(long, value_name = "string")]
    ip: Option<String>,
    /// IPv6 address (e.g., "2001:db8::33")
    #[arg(long, value_name = "string")]
    ip6: Option<String>,
    /// Add link to another container
    #[arg(long, value_name = "list", value_parser = list::link)]
    link: Vec<String>,
    /// Add a link-local address for the container
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    link_local_ip: Vec<String>,
    #[arg(value_name = "NETWORK")]
    network: String,
    #[arg(value_name = "CONTAINER")]
    container: String,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Allow standalone containers to connect to the network
    #[arg(long)]
    attachable: bool,
    /// Auxiliary IPv4 or IPv6 addresses for the network driver (format: "name=address")
    #[arg(long, value_name = "map")]
    aux_address: Vec<String>,
    /// The network from which to copy the configuration
    #[arg(long, value_name = "string", default_value = "")]
    config_from: String,
    /// Create a configuration-only network
    #[arg(long)]
    config_only: bool,
    /// Network driver
    #[arg(short, long, value_name = "string", default_value = "bridge")]
    driver: String,
    /// IPv4 or IPv6 gateway of the subnet
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    gateway: Vec<String>,
    /// Create the cluster's routing-mesh network, which serves published ports
    #[arg(long)]
    ingress: bool,
    /// Restrict external access to the network
    #[arg(long)]
    internal: bool,
    /// Allocate container addresses from this range of the subnet
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    ip_range: Vec<String>,
    /// IP address management (IPAM) driver
    #[arg(long, value_name = "string", default_value = "default")]
    ipam_driver: String,
    /// Set IPAM driver specific options
    #[arg(long, value_name = "map")]
    ipam_opt: Vec<String>,
    /// Enable IPv4; only "true" is supported
    #[arg(long, value_name = "bool")]
    ipv4: Option<bool>,
    /// Enable or disable IPv6 address assignment
    #[arg(long, value_name = "bool")]
    ipv6: Option<bool>,
    /// Set metadata on a network
    #[arg(long, value_name = "list", value_parser = list::label)]
    label: Vec<String>,
    /// Set driver specific options
    #[arg(short, long, value_name = "map")]
    opt: Vec<String>,
    /// Scope of the network ("local", "swarm")
    #[arg(long, value_name = "string", default_value = "")]
    scope: String,
    /// Subnet of the network, in CIDR format
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    subnet: Vec<String>,
    #[arg(value_name = "NETWORK")]
    name: String,
}

pub(crate) async fn run(session: &Session, command: NetworkCommand) -> Result {
    let api = &session.api;
    match command {
        NetworkCommand::Connect(args) => connect(session, args).await,
        NetworkCommand::Create(args) => {
            let created = api.create_network(&create_request(&args)?).await?;
            if !created.warning.is_empty() {
                output::note(format!("WARNING: {}", created.warning));
            }
            output::line(created.id)
        }
        NetworkCommand::Disconnect {
            force,
            network,
            container,
        } => {
            let request = NetworkDisconnect { container, force };
            Ok(api.disconnect_network(&network, &request).await?)
        }
        NetworkCommand::Inspect {
            format,
            verbose,
            networks,
        } => {
            inspect::print(&networks, &format, |network| {
                api.network(network).flag("verbose", verbose)
            })
            .await
        }
        NetworkCommand::Ls { list, no_trunc } => ls(session, &list, no_trunc).await,
        NetworkCommand::Prune(flags) => prune(session, &flags).await,
        NetworkCommand::Rm { force, networks } => {
            let names = confirm_ingress_removal(session, networks).await?;
            for_each_name(&names, force, |network| api.remove_network(network)).await?;
            for name in &names {
                let remaining = api.network(name).await;
                if remaining
                    .is_ok_and(|remaining| remaining.name == *name && remaining.scope == "swarm")
                {
                    output::note(format!(
                        "A swarm network named {name} also exists. Run the same command again to remove it."
                    ));
                }
            }
            Ok(())
        }
    }
}

/// Drops the ingress network from `networks` unless the user confirms its removal, which breaks all published ports.
async fn confirm_ingress_removal(session: &Session, networks: Vec<String>) -> Result<Vec<String>> {
    const QUESTION: &str = "WARNING! Without the routing-mesh network, services can publish ports only with\nmode=host, until it is created again (network create -d overlay --ingress).\nAre you sure you want to continue?";
    let mut confirmed = Vec::with_capacity(networks.len());
    for network in networks {
        // The removal reports any error.
        let found = session.api.network(&network).await;
        if !found.is_ok_and(|found| found.ingress) || output::confirm(QUESTION)? {
            confirmed.push(network);
        }
    }
    Ok(confirmed)
}

async fn connect(session: &Session, args: ConnectArgs) -> Result {
    let options = args.driver_opt.iter().map(|text| driver_option(text));
    let attachment = NetworkAttachment {
        target: args.network,
        aliases: args.alias,
        driver_options: options.collect::<std::result::Result<_, _>>()?,
        ipv4: args.ip.unwrap_or_default(),
        ipv6: args.ip6.unwrap_or_default(),
        link_local: args.link_local_ip,
        links: args.link,
        gateway_priority: args.gw_priority.unwrap_or(0),
        ..NetworkAttachment::default()
    };
    let mut endpoint = attachment.endpoint();
    // Docker's client sends empty values here, but `null` in `run`.
    endpoint.aliases.get_or_insert_default();
    endpoint.driver_opts.get_or_insert_default();
    endpoint
        .ipam_config
        .get_or_insert_with(|| serde_json::json!({}));
    let request = NetworkConnect {
        container: args.container,
        endpoint_config: Some(endpoint),
    };
    let call = session.api.connect_network(&attachment.target, &request);
    Ok(call.await?)
}

pub(crate) async fn prune(session: &Session, flags: &PruneFlags) -> Result {
    flags.confirm("all custom networks not used by at least one container")?;
    let report = session.api.prune_networks(&flags.filters()).await?;
    output::deleted("Networks", report.deleted)
}

fn create_request(args: &CreateArgs) -> Result<NetworkCreate> {
    Ok(NetworkCreate {
        name: args.name.clone(),
        check_duplicate: false,
        driver: args.driver.clone(),
        scope: args.scope.clone(),
        enable_ipv4: args.ipv4,
        enable_ipv6: args.ipv6,
        ipam: Some(Ipam {
            driver: args.ipam_driver.clone(),
            options: Some(list::pairs(&args.ipam_opt)),
            config: Some(subnets(args)?),
        }),
        internal: args.internal,
        attachable: args.attachable,
        ingress: args.ingress,
        config_only: args.config_only,
        config_from: (!args.config_from.is_empty()).then(|| ConfigReference {
            network: args.config_from.clone(),
        }),
        options: list::pairs(&args.opt),
        labels: list::pairs(&args.label),
    })
}

/// Assigns each range, gateway and auxiliary address to the subnet that contains it.
fn subnets(args: &CreateArgs) -> Result<Vec<IpamConfig>> {
    if args.subnet.len() < args.ip_range.len() || args.subnet.len() < args.gateway.len() {
        return Err(CliError::message(
            "every ip-range or gateway must have a corresponding subnet",
        ));
    }
    let mut configs: Vec<IpamConfig> = Vec::new();
    for subnet in &args.subnet {
        for other in &configs {
            if contains(subnet, &other.subnet)? || contains(&other.subnet, subnet)? {
                return Err(CliError::message(
                    "multiple overlapping subnet configuration is not supported",
                ));
            }
        }
        // Validates the first subnet, which the loop above does not see.
        contains(subnet, subnet)?;
        configs.push(IpamConfig {
            subnet: subnet.clone(),
            ..IpamConfig::default()
        });
    }
    for range in &args.ip_range {
        parse_cidr(range)?;
        let config = subnet_of(&mut configs, range, "range")?;
        if !config.ip_range.is_empty() {
            return Err(CliError::message(format!(
                "cannot configure multiple ranges ({range}, {}) on the same subnet ({})",
                config.ip_range, config.subnet
            )));
        }
        config.ip_range.clone_from(range);
    }
    for gateway in &args.gateway {
        let config = subnet_of(&mut configs, gateway, "gateway")?;
        if !config.gateway.is_empty() {
            return Err(CliError::message(format!(
                "cannot configure multiple gateways ({gateway}, {}) for the same subnet ({})",
                config.gateway, config.subnet
            )));
        }
        config.gateway.clone_from(gateway);
    }
    for (name, address) in list::pairs(&args.aux_address) {
        let config = subnet_of(&mut configs, &address, "aux-address")?;
        config.aux_address.insert(name, address);
    }
    Ok(configs)
}

fn subnet_of<'a>(
    configs: &'a mut [IpamConfig],
    address: &str,
    flag: &str,
) -> Result<&'a mut IpamConfig> {
    for config in configs {
        if contains(&config.subnet, address)? {
            return Ok(config);
        }
    }
    Err(CliError::message(format!(
        "no matching subnet for {flag} {address}"
    )))
}

pub(crate) fn parse_cidr(text: &str) -> Result<IpNet> {
    let invalid = || CliError::message(format!("invalid CIDR address: {text}"));
    let (address, bits) = text.split_once('/').ok_or_else(invalid)?;
    let address: IpAddr = address.parse().map_err(|_| invalid())?;
    let bits: u8 = bits.parse().map_err(|_| invalid())?;
    IpNet::new(address, bits).map_err(|_| invalid())
}

/// Whether `subnet` contains an address, or the base address of another subnet.
fn contains(subnet: &str, data: &str) -> Result<bool> {
    let network = parse_cidr(subnet)
        .map_err(|error| CliError::message(format!("invalid subnet: {error}")))?;
    let address = if data.contains('/') {
        Some(parse_cidr(data)?.addr())
    } else {
        data.parse().ok()
    };
    Ok(address.is_some_and(|address| network.contains(&address)))
}

const COLUMNS: Columns = Columns {
    kind: "*network.networkContext",
    titles: &[
        ("ID", "NETWORK ID"),
        ("Name", "NAME"),
        ("Driver", "DRIVER"),
        ("Scope", "SCOPE"),
        ("IPv4", "IPV4"),
        ("IPv6", "IPV6"),
        ("Internal", "INTERNAL"),
        ("Labels", "LABELS"),
        ("CreatedAt", "CREATED AT"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}",
};

async fn ls(session: &Session, args: &ListArgs, no_trunc: bool) -> Result {
    let mut networks = session.api.networks(&opts::filters(&args.filter)).await?;
    networks.sort_by(|a, b| human::natural(&a.name, &b.name));
    let rows: Vec<Row> = networks
        .iter()
        .map(|network| row(network, no_trunc))
        .collect();
    let format = session.list_format(args, "networksFormat");
    table::print_whole(&format, args.quiet, no_trunc, &COLUMNS, &rows)
}

fn row(network: &NetworkInspect, no_trunc: bool) -> Row {
    Row::default()
        .with("ID", human::id(&network.id, !no_trunc))
        .with("Name", &network.name)
        .with("Driver", &network.driver)
        .with("Scope", &network.scope)
        .with("IPv4", network.enable_ipv4)
        .with("IPv6", network.enable_ipv6)
        .with("Internal", network.internal)
        .with("CreatedAt", human::utc(network.created))
        .with_labels(network.labels.iter().flatten())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{json::typed, output::table};

    #[test]
    fn addresses_lie_in_their_subnets() {
        assert!(contains("10.0.0.0/8", "10.9.0.0/16").unwrap());
        assert!(!contains("10.0.0.0/24", "10.0.1.1").unwrap());
        assert!(contains("fd00::/64", "fd00::5").unwrap());
        assert!(!contains("10.0.0.0/8", "fd00::5").unwrap());
        assert!(contains("0.0.0.0/0", "1.2.3.4").unwrap());
        assert_eq!(
            contains("10.0.0.0", "x").unwrap_err().to_string(),
            "invalid subnet: invalid CIDR address: 10.0.0.0"
        );
    }

    #[test]
    fn the_table_is_docker_s() {
        let network = json!({"Id": "0123456789abcdef", "Name": "ingress", "Driver": "overlay", "Scope": "swarm"});
        assert_eq!(
            table::render("", false, &COLUMNS, &[row(&typed(network), false)]).unwrap(),
            "NETWORK ID     NAME      DRIVER    SCOPE\n0123456789ab   ingress   overlay   swarm\n"
        );
    }
}
