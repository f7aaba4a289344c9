//! `shoal node rm`.

use shoal_api_types::{client::Filters, wire::Node};

use crate::{
    error::{CliError, Result},
    output,
    remote::{DEFAULT, Store, address::SshAddress},
    session::{Session, refusal},
};

pub(super) async fn run(session: &Session, names: &[String], force: bool) -> Result {
    let api = &session.api;
    let mut errors = Vec::new();
    for name in names {
        let node = api.node(name).await;
        if let Err(error) = api.remove_node(name, force).await {
            errors.push(refusal(error)?);
            continue;
        }
        output::line(name)?;

        let Ok(node) = node else { continue };
        if let Err(error) = remove_from_context(session, &node).await {
            output::note(format!("WARNING: failed to update the context: {error}"));
        }
    }
    CliError::all(errors)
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
}
