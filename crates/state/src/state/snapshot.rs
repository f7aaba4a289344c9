//! Conversion between the state and the sequence of objects in a snapshot.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_types::{
    Timestamp, Version,
    object::{AnyNamed, Cluster, Config, NamedKind, Network, Node, Secret, Service, Task, kind},
};

use super::State;
use crate::ObjectChange;

/// One object of a snapshot. The order of the variants is part of the stored format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum StoredObject {
    Cluster(Entry<Arc<Cluster>>),
    Node(Entry<Arc<Node>>),
    Service(Entry<Arc<Service>>),
    Task(Entry<Arc<Task>>),
    Network(Entry<Arc<Network>>),
    Secret(Entry<Arc<Secret>>),
    Config(Entry<Arc<Config>>),
    /// A named object of a kind that has no variant above.
    Named(AnyNamed),
}

/// An object in the stored format. Existing releases store each object as the change that creates it, so the first element
/// (before) is `None` and the second (after) is the object.
type Entry<T> = (Option<()>, Option<T>);

fn entry<T>(object: &Arc<T>) -> Entry<Arc<T>> {
    (None, Some(object.clone()))
}

impl StoredObject {
    fn named(object: &AnyNamed) -> Self {
        if let AnyNamed::Secret(secret) = object {
            Self::Secret(entry(secret))
        } else if let AnyNamed::Config(config) = object {
            Self::Config(entry(config))
        } else {
            Self::Named(object.clone())
        }
    }

    fn into_creation(self) -> ObjectChange {
        match self {
            Self::Cluster((_, cluster)) => ObjectChange::cluster(None, cluster),
            Self::Node((_, node)) => ObjectChange::node(None, node),
            Self::Service((_, service)) => ObjectChange::service(None, service),
            Self::Task((_, task)) => ObjectChange::task(None, task),
            Self::Network((_, network)) => ObjectChange::network(None, network),
            Self::Secret((_, secret)) => ObjectChange::named(None, secret.map(kind::Secret::erase)),
            Self::Config((_, config)) => ObjectChange::named(None, config.map(kind::Config::erase)),
            Self::Named(object) => ObjectChange::named(None, Some(object)),
        }
    }
}

impl State {
    /// Returns all objects, in the order that [`State::restore`] expects.
    pub fn objects(&self) -> impl Iterator<Item = StoredObject> {
        (self.cluster.iter().map(entry).map(StoredObject::Cluster))
            .chain(self.nodes().map(entry).map(StoredObject::Node))
            .chain(self.networks().map(entry).map(StoredObject::Network))
            .chain(self.named.values().map(StoredObject::named))
            .chain(self.services().map(entry).map(StoredObject::Service))
            .chain(self.tasks().map(entry).map(StoredObject::Task))
    }

    /// Returns the state at `version` that consists of `objects`.
    pub fn restore(version: Version, objects: impl IntoIterator<Item = StoredObject>) -> Self {
        let mut state = Self {
            version,
            ..Self::default()
        };
        for mut object in objects {
            if let StoredObject::Task((_, Some(task))) = &mut object {
                state.share_spec(Arc::make_mut(task));
            }
            state.set(&object.into_creation());
        }
        state
    }

    /// Sets the clock to the one that was stored in the snapshot.
    #[must_use]
    pub fn with_clock(self, clock: Timestamp) -> Self {
        Self { clock, ..self }
    }
}
