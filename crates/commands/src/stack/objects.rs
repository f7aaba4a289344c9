//! Lists and removes the objects of a stack.

use std::time::Duration;

use shoal_api_types::client::{Client, DataKind, Filters};

use crate::{error::Result, output, session::refusal};

/// If removing a network takes longer than this, the command explains why it is waiting.
const SLOW: Duration = Duration::from_secs(2);

/// The name and the ID of an object.
pub(crate) type Object = (String, String);

#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Service,
    Data(DataKind),
    Network,
}

impl Kind {
    pub(crate) async fn list(self, api: &Client, filters: &Filters) -> Result<Vec<Object>> {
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

/// Removes objects in the order of their names, and prints each one. Returns whether all were removed.
pub(crate) async fn remove(api: &Client, kind: Kind, mut objects: Vec<Object>) -> Result<bool> {
    objects.sort();
    let mut all = true;
    for (name, id) in objects {
        let (noun, call) = match kind {
            Kind::Service => ("service", api.remove_service(&id)),
            Kind::Data(kind) => (kind.singular(), api.remove_data_object(kind, &id)),
            Kind::Network => ("network", api.remove_network(&id)),
        };
        output::line(format!("Removing {noun} {name}"))?;
        let mut removal = call.into_future();
        let removed = if let Ok(removed) = tokio::time::timeout(SLOW, &mut removal).await {
            removed
        } else {
            if matches!(kind, Kind::Network) {
                output::note(
                    "Waiting for the network's tasks to stop, which takes at most their drain time and stop grace period",
                );
            }
            removal.await
        };
        if let Err(error) = removed {
            all = false;
            output::note(format!("Failed to remove {noun} {id}: {}", refusal(error)?));
        }
    }
    Ok(all)
}
