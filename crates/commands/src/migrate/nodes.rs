//! Reaches the other nodes of a Swarm, and gives each a successor in the cluster.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_api_types::wire::Node;

use super::{
    MigrateArgs, decode,
    host::Host,
    plan::Plan,
    protocol::{Entry, Request, Survey},
    target::is_usable,
};
use crate::{
    error::{CliError, Result},
    json::text,
    opts::BadValue,
    remote::address::SshAddress,
};

pub(super) fn hostname(node: &Value) -> &str {
    text(node, "/Description/Hostname")
}

/// Host names need not be unique, so an ID also names a node.
pub(super) fn is_named(node: &Value, name: &str) -> bool {
    hostname(node) == name || node["ID"] == name
}

/// Parses a value of `--ssh`.
pub(super) fn parse_address(text: &str) -> Result<(String, SshAddress), BadValue> {
    let (name, address) = text
        .split_once('=')
        .ok_or_else(|| BadValue::new("write NODE=[USER@]HOST[:PORT]"))?;
    Ok((name.to_owned(), address.parse()?))
}

/// Connects to the other nodes and surveys them, if `names` include a stack.
pub(super) async fn survey_others(
    host: &mut Host,
    survey: &mut Survey,
    names: &[String],
    args: &MigrateArgs,
) -> Result {
    let paired = args
        .node
        .iter()
        .filter_map(|text| Some(text.split_once('=')?.0));
    for name in paired.chain(args.ssh.iter().map(|(name, _)| name.as_str())) {
        if !survey.nodes.iter().any(|node| is_named(node, name)) {
            return Err(CliError::message(format!(
                "the Swarm has no node {name:?}: use a name from docker node ls in --node and --ssh"
            )));
        }
    }
    let mut stacks = names.to_vec();
    stacks.retain(|name| !survey.services_of(name).is_empty());
    if stacks.is_empty() {
        return Ok(());
    }

    let request = Request::SurveyNode {
        stacks,
        services: survey.services.clone(),
    };
    for node in survey.nodes.clone() {
        let name = hostname(&node);
        if node["ID"] == survey.node_id() || args.leave.iter().any(|left| is_named(&node, left)) {
            continue;
        }

        let reached = Box::pin(reach(host.address(), &node, &request, args)).await;
        let (other, found) = reached.map_err(|error| CliError::message(format!(
   "Cannot migrate: Swarm node {name} may have data, and cannot be reached. Nothing was stopped.\n{error}\nTo use another address, pass --ssh {name}=USER@HOST. To continue without its data, pass --leave {name}"
  )))?;
        host.others.insert(found.node_id().to_owned(), other);
        survey.others.push(found);
    }
    Ok(())
}

/// Without `--ssh`, tries the node's address and then its name, with the manager's user and port.
async fn reach(
    manager: &SshAddress,
    node: &Value,
    request: &Request,
    args: &MigrateArgs,
) -> Result<(Host, Survey)> {
    if node["Status"]["State"] != "ready" {
        return Err(CliError::message(
            "docker node ls does not list it as ready",
        ));
    }
    let addresses: Vec<SshAddress> =
        if let Some((_, given)) = args.ssh.iter().find(|(name, _)| is_named(node, name)) {
            vec![given.clone()]
        } else {
            let hosts = [text(node, "/Status/Addr"), hostname(node)]
                .into_iter()
                .filter(|host| !matches!(*host, "0.0.0.0" | "127.0.0.1"));
            hosts
                .filter_map(|host| {
                    Some(SshAddress {
                        host: host.parse::<SshAddress>().ok()?.host,
                        ..manager.clone()
                    })
                })
                .collect()
        };

    let mut errors = Vec::new();
    for address in addresses {
        match Host::connect(address, args).await {
            Err(error) => errors.push(error.to_string()),
            Ok(host) => {
                let survey: Survey = decode(host.ask(request).await?)?;
                if node["ID"] == survey.node_id() {
                    return Ok((host, survey));
                }
                errors.push(format!("{} is another Docker host", host.name()));
            }
        }
    }
    Err(CliError::message(errors.join("\n")))
}

/// Asks each node itself, because the manager knows only what the nodes have last reported.
pub(super) async fn check_stopped(host: &Host, plan: &Plan) -> Result {
    for (id, other) in &host.others {
        let own = plan.copies.values().filter(|origin| origin.host == *id);
        let paths: Vec<String> = own.map(|origin| origin.path.clone()).collect();
        let entries = plan.names().into_iter().map(|project| Entry {
            project,
            paths: paths.clone(),
            ..Entry::default()
        });
        other.ask(&Request::CheckStopped(entries.collect())).await?;
    }
    Ok(())
}

/// Returns the node that takes the place of each Docker host, by its ID in the Swarm. `chosen` has
/// the values of `--node`. The result is stable, so a repeated command finds its earlier copies.
pub(super) fn successors(
    survey: &Survey,
    nodes: &[Node],
    default: &Node,
    chosen: &[String],
) -> Result<BTreeMap<String, Node>> {
    let mut usable: Vec<&Node> = nodes.iter().filter(|node| is_usable(node)).collect();
    usable.sort_by(|a, b| (a.name(), &a.id).cmp(&(b.name(), &b.id)));
    let find = |name: &str| {
        usable
            .iter()
            .copied()
            .find(|node| node.name() == name || node.id == name)
    };
    let spreads = !survey.others.is_empty() && chosen.iter().all(|text| text.contains('='));

    let mut all = BTreeMap::new();
    for old in &survey.nodes {
        let mut pairs = chosen.iter().filter_map(|text| text.split_once('='));
        let new = match pairs.rfind(|(name, _)| is_named(old, name)) {
            Some((_, name)) => Some(find(name).ok_or_else(|| {
                CliError::message(format!(
                    "--node: no node {name:?} is ready and active: see shoal node ls"
                ))
            })?),
            None if spreads => find(hostname(old)),
            None => Some(default),
        };
        all.extend(new.map(|new| (text(old, "/ID").to_owned(), new.clone())));
    }

    let is_surveyed = |old: &Value| survey.hosts().any(|host| old["ID"] == host.node_id());
    let mut rest: Vec<&Value> = survey
        .nodes
        .iter()
        .filter(|old| !all.contains_key(text(old, "/ID")))
        .collect();
    rest.sort_by_key(|&old| {
        (
            old["ID"] != survey.node_id(),
            !is_surveyed(old),
            text(old, "/Spec/Role"),
            hostname(old),
        )
    });
    for old in rest {
        let best = usable.iter().copied().min_by_key(|new| {
            (
                old["Description"]["Platform"]["Architecture"]
                    != new.description.platform.architecture,
                all.values().filter(|taken| taken.id == new.id).count(),
                new.manager_status.is_some() != (old["Spec"]["Role"] == "manager"),
                new.id != default.id,
            )
        });
        all.insert(text(old, "/ID").to_owned(), best.unwrap_or(default).clone());
    }
    all.entry(survey.node_id().to_owned())
        .or_insert_with(|| default.clone());
    Ok(all)
}
