//! Lists object names, for completion and for suggestions.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::client::{Client, ClientError, DataKind, Filters};
use shoal_project::model::stack::NAMESPACE;

/// How long to wait for the daemon before continuing without names.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);

/// The kind of object that an argument names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Config,
    Container,
    Image,
    Network,
    Node,
    Secret,
    Service,
    Stack,
    Volume,
    /// Any object that `inspect` accepts.
    Any,
}

/// Returns the sorted names of all objects of a kind, or no names after an error or [`TIMEOUT`].
pub(crate) async fn list(api: &Client, kind: Kind) -> Vec<String> {
    let names = tokio::time::timeout(TIMEOUT, fetch_all(api, kind));
    names.await.unwrap_or_default()
}

async fn fetch_all(api: &Client, kind: Kind) -> Vec<String> {
    let kinds: &[Kind] = match kind {
        Kind::Any => &[
            Kind::Config,
            Kind::Container,
            Kind::Image,
            Kind::Network,
            Kind::Node,
            Kind::Secret,
            Kind::Service,
            Kind::Volume,
        ],
        _ => &[kind],
    };
    let mut names = BTreeSet::new();
    for kind in kinds {
        names.extend(fetch(api, *kind).await.unwrap_or_default());
    }
    names.retain(|name| !name.is_empty() && !name.starts_with("<none>"));
    names.into_iter().collect()
}

async fn fetch(api: &Client, kind: Kind) -> Result<Vec<String>, ClientError> {
    fn each<T>(objects: Vec<T>, name: impl FnMut(T) -> String) -> Vec<String> {
        objects.into_iter().map(name).collect()
    }
    let all = Filters::default();
    let objects = |kind| api.data_objects(kind, &all);
    Ok(match kind {
        Kind::Config => each(objects(DataKind::Config).await?, |config| config.spec.name),
        Kind::Secret => each(objects(DataKind::Secret).await?, |secret| secret.spec.name),
        Kind::Container => each(api.containers(true).await?, |c| c.name().to_owned()),
        Kind::Image => api
            .images(&all)
            .await?
            .into_iter()
            .flat_map(|image| image.repo_tags)
            .collect(),
        Kind::Network => each(api.networks(&all).await?, |network| network.name),
        Kind::Node => each(api.nodes(&all).await?, |node| node.description.hostname),
        Kind::Service => each(api.services(&all, false).await?, |service| {
            service.spec.name
        }),
        Kind::Stack => each(api.services(&all, false).await?, |mut service| {
            service.spec.labels.remove(NAMESPACE).unwrap_or_default()
        }),
        Kind::Volume => each(api.volumes(&all).await?.volumes, |volume| volume.name),
        Kind::Any => Vec::new(),
    })
}
