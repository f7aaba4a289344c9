//! `shoal node rm`.

use shoal_api_types::{
    client::Filters,
    wire::{Node, NodeState, SwarmVolume},
};

use crate::{
    error::{CliError, Result},
    output,
    remote::{DEFAULT, Store, address::SshAddress},
    session::{Session, refusal},
};

pub(super) async fn run(session: &Session, names: &[String], force: bool) -> Result {
    let api = &session.api;
    // Docker and release 0.2.0 lack this list.
    let volumes = api
        .swarm_volumes(&Filters::default())
        .await
        .unwrap_or_default();

    let mut errors = Vec::new();
    for name in names {
        let node = api.node(name).await;
        if let Err(error) = api.remove_node(name, force).await {
            errors.push(refusal(error)?);
            continue;
        }
        output::line(name)?;

        let Ok(node) = node else { continue };
        let remaining = api.nodes(&Filters::default()).await.unwrap_or_default();
        let (rejoined, stranded) = volumes_on(&volumes, &node, &remaining);
        if !rejoined.is_empty() {
            output::note(format!(
                "{name} seems to have joined again. If its disk was replaced, keep the old one, which has these volumes: {}",
                rejoined.join(", ")
            ));
        }
        if !stranded.is_empty() {
            output::note(format!(
                "WARNING: {name} has data that the cluster can no longer reach, in these volumes: {}\n\
                 Keep its disk. Join the node again, or use \"shoal volume export\" there and \"shoal volume import\" here",
                stranded.join(", ")
            ));
        }
        if let Err(error) = remove_from_context(session, &node).await {
            output::note(format!("WARNING: failed to update the context: {error}"));
        }
    }
    CliError::all(errors)
}

/// Returns the volumes of services that have files on `node`: those that the same machine reports
/// under a new ID, and those that are stranded.
fn volumes_on<'a>(
    volumes: &'a [SwarmVolume],
    node: &Node,
    remaining: &[Node],
) -> (Vec<&'a str>, Vec<&'a str>) {
    let (mut rejoined, mut stranded) = (Vec::new(), Vec::new());
    for volume in volumes {
        let copy_on = |id: &str| volume.copies.iter().find(|copy| copy.node.id == id);
        if !copy_on(&node.id).is_some_and(|copy| copy.has_service_data || copy.kind == "current") {
            continue;
        }

        let mut successors = remaining
            .iter()
            .filter(|other| has_rejoined_as(node, other));
        if successors.any(|other| copy_on(&other.id).is_some_and(|copy| copy.has_service_data)) {
            rejoined.push(volume.name.as_str());
        } else {
            stranded.push(volume.name.as_str());
        }
    }
    (rejoined, stranded)
}

/// The host name alone proves nothing, because machines from one image often share it.
fn has_rejoined_as(old: &Node, new: &Node) -> bool {
    old.id != new.id
        && old.description.hostname == new.description.hostname
        && old.status.addr == new.status.addr
        && old.status.lan_addr == new.status.lan_addr
        && old.status.state != NodeState::Ready
        && new.status.state == NodeState::Ready
}

/// Removes the node's server from the context, so that later commands do not wait for it.
async fn remove_from_context(session: &Session, node: &Node) -> Result {
    if session.context == DEFAULT {
        return Ok(());
    }
    let store = Store::new(&session.config)?;
    let mut context = store.get(&session.context)?;
    let mut hosts = vec![context.host().to_owned()];
    hosts.extend_from_slice(context.fallbacks());
    let Some(index) = position(&hosts, node) else {
        return Ok(());
    };

    // A server that has joined again keeps its address.
    let nodes = session.api.nodes(&Filters::default()).await?;
    if nodes
        .iter()
        .any(|other| other.id != node.id && position(&hosts, other) == Some(index))
    {
        return Ok(());
    }

    let removed = hosts.remove(index);
    context.set_hosts(hosts.remove(0), hosts)?;
    store.save(&context)?;
    output::note(format!(
        "Removed {removed} from the context {}.",
        context.name
    ));
    Ok(())
}

pub(super) fn names_node(address: &SshAddress, node: &Node) -> bool {
    let hostname = node.description.hostname.as_str();
    address.host == node.status.addr
        || address.host == hostname
        || address.host.split('.').next() == Some(hostname)
}

/// Finds the only address that names `node`, unless no other would remain.
fn position(hosts: &[String], node: &Node) -> Option<usize> {
    let mut found = (0..hosts.len()).filter(|index| {
        hosts[*index]
            .parse()
            .is_ok_and(|own| names_node(&own, node))
    });
    found
        .next()
        .filter(|_| found.next().is_none() && hosts.len() > 1)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    #[test]
    fn a_context_loses_only_an_unambiguous_address_that_is_not_its_last() {
        let node = typed(json!({"Description": {"Hostname": "a"}, "Status": {"Addr": "10.0.0.1"}}));
        for (hosts, expected) in [
            ("a b", Some(0)),
            ("b a.example.com", Some(1)),
            ("10.0.0.1 b", Some(0)),
            ("a", None),
            ("ab b", None),
            ("a:22 a:23", None),
        ] {
            let hosts: Vec<_> = hosts
                .split(' ')
                .map(|host| format!("ssh://root@{host}"))
                .collect();
            assert_eq!(position(&hosts, &node), expected, "{hosts:?}");
        }
    }

    #[test]
    fn data_is_stranded_unless_the_same_machine_has_joined_again() {
        let node = |id: &str, hostname: &str, addr: &str, state: &str| -> Node {
            let status = json!({"Addr": addr, "State": state});
            typed(json!({"ID": id, "Description": {"Hostname": hostname}, "Status": status}))
        };
        let copy = |id| json!({"Node": {"ID": id}, "HasServiceData": true});
        let volumes = [typed(
            json!({"Name": "rows", "Copies": [copy("old"), copy("new")]}),
        )];
        let remaining = [node("new", "a", "10.0.0.1", "ready")];

        for (hostname, addr, state, expected) in [
            ("a", "10.0.0.1", "down", (1, 0)),
            ("a", "10.0.0.2", "down", (0, 1)),
            ("a", "10.0.0.1", "ready", (0, 1)),
            ("b", "10.0.0.1", "down", (0, 1)),
        ] {
            let old = node("old", hostname, addr, state);
            let (rejoined, stranded) = volumes_on(&volumes, &old, &remaining);
            assert_eq!(
                (rejoined.len(), stranded.len()),
                expected,
                "{hostname} {addr} {state}"
            );
        }
    }
}
