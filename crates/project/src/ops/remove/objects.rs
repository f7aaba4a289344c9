//! Lists and removes the objects of a stack.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::client::{Client, DataKind, Filters};

use super::purge;
use crate::{
    error::{Error, Result},
    model::stack::Stack,
    plan::recipe,
    run::{
        context::Context,
        expiry,
        stopped::{DownNodes, until_ended},
        survey::followed_source,
        wait::Wait,
    },
};

/// If a removal takes longer than this, the command explains why it is waiting.
const SLOW: Duration = Duration::from_secs(2);

/// The name and the ID of an object.
type Object = (String, String);

#[derive(Debug, Clone, Copy)]
enum Kind {
    Service,
    Data(DataKind),
    Network,
}

impl Kind {
    async fn list(self, api: &Client, filters: &Filters) -> Result<Vec<Object>> {
        Ok(match self {
            Self::Service => {
                let services = api.services(filters, false).await?.into_iter();
                services
                    .map(|service| (service.spec.name, service.id))
                    .collect()
            }
            Self::Data(kind) => {
                let objects = api.data_objects(kind, filters).await?.into_iter();
                objects
                    .map(|object| (object.spec.name, object.id))
                    .collect()
            }
            Self::Network => {
                let networks = api.networks(filters).await?.into_iter();
                networks.map(|network| (network.name, network.id)).collect()
            }
        })
    }
}

/// Removes the objects of `stack`, and prints each one. Returns whether all were removed.
async fn remove(cx: &Context, stack: &str, kind: Kind, mut objects: Vec<Object>) -> Result<bool> {
    objects.sort();
    // Docker records no dependencies.
    if matches!(kind, Kind::Service)
        && let Ok(history) = cx.deployments(stack).await
    {
        recipe::dependants_first(history.recipe.as_ref(), &mut objects, |(name, _)| name);
    }
    let mut all = true;
    for (name, id) in objects {
        let (noun, call) = match kind {
            Kind::Service => ("service", cx.remove_service(&id)),
            Kind::Data(kind) => (kind.singular(), cx.remove_data_object(kind, &id)),
            Kind::Network => ("network", cx.remove_network(&id)),
        };
        cx.line(format!("Removing {noun} {name}"))?;
        let mut removal = call.into_future();
        let removed = if let Ok(removed) = tokio::time::timeout(SLOW, &mut removal).await {
            removed
        } else {
            match kind {
                Kind::Network => cx.note(
                    "Waiting for the network's tasks to stop, which takes at most their drain time and stop grace period",
                ),
                Kind::Service => cx.note(format!("Waiting for the services that depend on {name} to stop")),
                Kind::Data(_) => {}
            }
            removal.await
        };
        match removed.map_err(Error::from) {
            Err(error @ Error::Refused { .. }) => {
                all = false;
                cx.note(format!("Failed to remove {noun} {id}: {error}"));
            }
            other => other?,
        }
    }
    Ok(all)
}

/// Removes the stacks, and keeps their volumes. Those that have no objects are added to `empty`.
pub async fn run<'a>(
    cx: &Context,
    stacks: &'a [String],
    waits: bool,
    empty: &mut Vec<&'a str>,
) -> Result {
    let mut errors = Vec::new();
    let mut found = Vec::new();
    let mut named = BTreeSet::new();
    for stack in stacks.iter().filter(|stack| named.insert(*stack)) {
        // The data of a fork is a copy, which must not outlast its isolation.
        if expiry::is_fork(&cx.api, stack).await {
            errors.extend(Box::pin(purge::run(cx, stack, &[])).await.err());
            continue;
        }

        let api = cx.for_stack(stack).api;
        if let Some(source) = followed_source(&api, stack).await? {
            match api.unfollow(stack).await {
                Ok(()) => cx.note(format!("{stack} no longer follows {source}")),
                Err(error) if error.status() == Some(403) => cx.note(format!(
                    "{stack} follows {source} until its last service is removed"
                )),
                Err(error) => return Err(error.into()),
            }
        }

        let mut own = Vec::new();
        let [secret, config] = DataKind::ALL.map(Kind::Data);
        for kind in [Kind::Service, secret, config, Kind::Network] {
            own.push((
                kind,
                stack,
                kind.list(&cx.for_stack(stack).api, &Stack(stack).filters())
                    .await?,
            ));
        }
        if own.iter().all(|(.., objects)| objects.is_empty()) {
            empty.push(stack);
        }
        found.extend(own);
    }
    // Removing a network waits for its tasks, so the services of all stacks are removed first.
    found.sort_by_key(|(kind, ..)| matches!(kind, Kind::Network));
    let mut failed = BTreeSet::new();
    for (kind, stack, objects) in found {
        if !remove(&cx.for_stack(stack), stack, kind, objects).await? {
            failed.insert(stack);
        }
    }
    for stack in named {
        // Docker has no variables.
        let stored = cx.for_stack(stack).api.variables(stack).await;
        if stored.is_ok_and(|stored| !stored.is_empty()) {
            cx.note(format!(
                "The stored variables of {stack} are kept, like its volumes. --volumes removes both"
            ));
        }
    }
    if waits {
        for stack in stacks.iter().filter(|stack| !failed.contains(stack)) {
            let (api, wait) = (cx.for_stack(stack).api, Wait::unlimited(cx));
            until_ended(&api, wait, stack, DownNodes::Awaited, &|_| true).await?;
        }
    }
    let error = |stack| format!("failed to remove some resources from stack: {stack}");
    errors.extend(failed.into_iter().map(error).map(Error::Message));
    Error::all(errors)
}
