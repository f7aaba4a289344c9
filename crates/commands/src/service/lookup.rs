//! Resolves names to the IDs and digests that a service spec contains.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::{Client, DataKind, Filters},
    wire::{self, ContainerSpec, ServiceSpec},
};
use shoal_project::model::reference;

use super::args::CredentialSpec;
use crate::{
    error::{CliError, Result},
    opts::FileReference,
    session::Session,
};

/// Returns the ID of a swarm-scoped network.
pub(super) async fn network(api: &Client, name: &str) -> Result<String> {
    Ok(api.network(name).query("scope", "swarm").await?.id)
}

/// Resolves `self` to the ID of the daemon's node. Other names are returned unchanged.
pub(crate) async fn node_id(api: &Client, node: &str) -> Result<String> {
    if node != "self" {
        return Ok(node.to_owned());
    }
    let id = api.info().await?.swarm.node_id;
    if id.is_empty() {
        // The node is not in a swarm. The daemon's error explains what to do.
        api.nodes(&Filters::default()).await?;
    }
    Ok(id)
}

/// Resolves the secrets or configs that a service mounts.
pub(crate) async fn references(
    api: &Client,
    kind: DataKind,
    files: &[FileReference],
) -> Result<Vec<wire::FileReference>> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let mut targets = BTreeSet::new();
    if let Some(file) = files.iter().find(|file| !targets.insert(&file.target)) {
        let (kind, name) = (kind.singular(), &file.source);
        return Err(CliError::message(format!(
            "duplicate {kind} target for {name} not allowed"
        )));
    }
    let names = files.iter().fold(Filters::default(), |names, file| {
        names.with("name", &file.source)
    });
    let found = api.data_objects(kind, &names).await?;
    files
        .iter()
        .map(|file| Ok(file.to_wire(kind, id_of(&found, kind, &file.source)?)))
        .collect()
}

fn id_of<'a>(found: &'a [wire::Secret], kind: DataKind, name: &str) -> Result<&'a str> {
    let Some(object) = found.iter().find(|object| object.spec.name == name) else {
        let kind = kind.singular();
        let message = format!("{kind} not found: {name}");
        return Err(CliError::not_found(kind, name, message));
    };
    Ok(&object.id)
}

/// Applies `--credential-spec`.
pub(super) async fn set_credential_spec(
    api: &Client,
    container: &mut ContainerSpec,
    flag: Option<&CredentialSpec>,
) -> Result {
    let mut spec = wire::CredentialSpec::default();
    match flag {
        None => return Ok(()),
        Some(CredentialSpec::None) => {
            if let Some(privileges) = &mut container.privileges {
                privileges.credential_spec = None;
            }
            return Ok(());
        }
        Some(CredentialSpec::Config(name)) => {
            spec.config = runtime_config(api, container, name).await?;
        }
        Some(CredentialSpec::File(name)) => spec.file.clone_from(name),
        Some(CredentialSpec::Registry(name)) => spec.registry.clone_from(name),
    }
    container.privileges.get_or_insert_default().credential_spec = Some(spec);
    Ok(())
}

/// Adds a config that is not mounted as a file, unless the container has it already. Returns its ID.
async fn runtime_config(api: &Client, container: &mut ContainerSpec, name: &str) -> Result<String> {
    let mut configs = container.configs.iter();
    if let Some(known) =
        configs.find(|config| config.runtime.is_some() && config.config_name == name)
    {
        return Ok(known.config_id.clone());
    }
    let found = api
        .data_objects(DataKind::Config, &Filters::default().with("name", name))
        .await?;
    let id = id_of(&found, DataKind::Config, name)?;
    container.configs.push(wire::FileReference {
        runtime: Some(serde_json::json!({})),
        config_id: id.to_owned(),
        config_name: name.to_owned(),
        ..wire::FileReference::default()
    });
    Ok(id.to_owned())
}

/// Returns the encoded credentials for the spec's image, if `--with-registry-auth` is set.
pub(crate) fn registry_auth(
    session: &Session,
    spec: &ServiceSpec,
    with_auth: bool,
) -> Result<Option<String>> {
    if !with_auth {
        return Ok(None);
    }
    let image = spec.image();
    let reference = reference::parse_or(image, &format!("invalid reference format: {image}"))?;
    session.config.required_registry_auth(&reference).map(Some)
}
