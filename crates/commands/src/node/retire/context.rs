//! Replaces a retiring node in the context with the managers that remain.

use std::sync::Arc;

use shoal_api_types::{
    client::Client,
    wire::{Node, SwarmInfo},
};

use crate::{
    error::{CliError, Result},
    node::remove::names_node,
    output,
    remote::{
        DEFAULT, Store,
        address::SshAddress,
        dialer::endpoint,
        managers::{Known, logins_of, managers_of},
        ssh::Ssh,
    },
    session::Session,
};

/// A daemon that has answered.
struct Reached {
    address: SshAddress,
    api: Client,
    swarm: SwarmInfo,
}

async fn reach(address: &SshAddress, is_interactive: bool) -> Option<Reached> {
    let mut ssh = Ssh::new(address.clone());
    ssh.is_interactive = is_interactive;
    let api = Client::new(endpoint(Arc::new(ssh), "shoal"));
    let swarm = api.info().await.ok()?.swarm;
    Some(Reached {
        address: address.clone(),
        api,
        swarm,
    })
}

/// Returns a client for another manager than the node `id`, if the session has an SSH context.
/// `node` is `None` once it was removed.
pub(super) async fn hand_over(
    session: &Session,
    id: &str,
    node: Option<&Node>,
) -> Result<Option<Client>> {
    if session.context == DEFAULT {
        return Ok(None);
    }
    let store = Store::new(&session.config)?;
    let mut context = store.get(&session.context)?;
    let (before, file) = (context.ssh_addresses(), store.managers_file(&context.name));
    let Some(like) = before.first() else {
        return Ok(None);
    };

    let (swarm, mut known) = (session.api.info().await?.swarm, Known::load(&file));
    let (mut addresses, mut reached) = (Vec::new(), Vec::new());
    for address in &before {
        let was_node = known
            .nodes
            .get(&address.to_string())
            .is_some_and(|own| own == id);
        let answer = reach(address, true)
            .await
            .filter(|own| !own.swarm.node_id.is_empty());
        let is_node = match &answer {
            Some(own) => own.swarm.node_id == id,
            None => was_node || node.is_some_and(|node| names_node(address, node)),
        };
        if is_node {
            known.nodes.insert(address.to_string(), id.to_owned());
        } else {
            addresses.push(address.to_string());
            reached.extend(answer);
        }
    }

    reached.retain(|own| managers_of(&swarm).any(|manager| manager.node_id == own.swarm.node_id));
    for manager in managers_of(&swarm).filter(|own| own.node_id != id) {
        for login in logins_of(manager, like) {
            let is_manager = |own: &Reached| own.swarm.node_id == manager.node_id;
            if !reached.iter().any(is_manager)
                && !before.contains(&login.address)
                && let Some(own) = reach(&login.address, !login.is_guess)
                    .await
                    .filter(is_manager)
            {
                addresses.push(own.address.to_string());
                reached.push(own);
            }
        }
    }

    let Some(next) = reached.into_iter().next() else {
        return Err(CliError::message(format!(
            "failed to reach another manager over SSH. Add one: shoal context update {} --fallback USER@HOST",
            context.name
        )));
    };
    known.learn(&next.address, &next.swarm);
    known.save(&file)?;

    let list = addresses.join(", ");
    context.set_hosts(addresses.remove(0), addresses)?;
    if context.ssh_addresses() != before {
        store.save(&context)?;
        output::line(format!("The context {} now has {list}.", context.name))?;
    }
    Ok(Some(next.api))
}
