//! Adapts a project's objects to the fork that they are deployed into.

use shoal_api_types::{
    client::DataKind,
    convert::{fork_network, fork_service, options},
    wire::{NetworkCreate, NetworkInspect, Service, ServiceSpec},
};
use shoal_types::fork::{COPY_SUBPATH, Fork};

use crate::{
    error::Result,
    model::{
        desired::Desired,
        existing::Existing,
        program::Image,
        spec::{self, holds_data, mounts},
    },
};

/// Returns notes about the host paths, whose later changes do not reach the fork.
pub(crate) fn apply(
    desired: &mut Desired,
    fork: &Fork,
    existing: &Existing,
) -> Result<Vec<String>> {
    desired.external.clear();
    desired.mounted.clear();
    for network in &mut desired.networks {
        *network = fork_network(fork, network)?;
    }

    let mut notes = Vec::new();
    for service in &mut desired.services {
        let mut spec = fork_service(fork, &service.spec)?;
        // Later steps resolve the image, and the keys in this label.
        service
            .spec
            .image()
            .clone_into(&mut spec.container_mut().image);
        spec.labels
            .extend(service.spec.labels.remove_entry(options::GROUP_WITH));

        // The files know nothing of the address from `project fork --route`.
        if let Some(old) = existing.service(&spec.name).filter(|_| !fork.keeps_routes) {
            let routes = options::route_labels(&old.spec.labels);
            spec.labels
                .extend(routes.map(|(key, route)| (key.clone(), route.clone())));
        }

        let pairs = mounts(&service.spec).iter().zip(mounts(&spec));
        notes.extend(
            pairs
                .filter(|(old, new)| old.kind == "bind" && new.kind != "bind")
                .map(|(old, _)| {
                    format!(
                        "{} has a volume in place of {}, so changes to that path do not reach it",
                        spec.name, old.source
                    )
                }),
        );
        for network in missing_networks(fork, &spec, &existing.networks)? {
            if desired
                .networks
                .iter()
                .all(|other| other.name != network.name)
            {
                desired.networks.push(network);
            }
        }
        service.spec = spec;

        // External secrets and configs are only read, so the fork shares them.
        for (files, own) in [
            (&mut service.secrets, &desired.secrets),
            (&mut service.configs, &desired.configs),
        ] {
            for file in files
                .iter_mut()
                .filter(|file| own.iter().any(|spec| spec.name == file.source))
            {
                file.source = fork.rename(&file.source);
            }
        }
    }

    for spec in desired.secrets.iter_mut().chain(&mut desired.configs) {
        spec.name = fork.rename(&spec.name);
    }
    Ok(notes)
}

/// Shows the written copies of host paths as bind mounts, so that a deployment from another
/// directory finds their data.
pub(crate) fn restore_binds(spec: &mut ServiceSpec, fork: &Fork) {
    for mount in spec
        .container_mut()
        .mounts
        .iter_mut()
        .filter(|mount| !mount.read_only)
    {
        if let Some(root) = fork
            .paths
            .iter()
            .find(|root| fork.path_volume(root) == mount.source)
        {
            let subpath = mount.volume_options.take().unwrap_or_default().subpath;
            let below = if fork.restored_paths.contains(root) {
                &format!("/{subpath}")
            } else {
                subpath.strip_prefix(COPY_SUBPATH).unwrap_or_default()
            };
            mount.source = format!("{}{}", root.display(), below.trim_end_matches('/'));
            "bind".clone_into(&mut mount.kind);
        }
    }
}

/// Returns the networks of an adapted service that do not exist, such as those for external ones.
pub(crate) fn missing_networks(
    fork: &Fork,
    spec: &ServiceSpec,
    existing: &[NetworkInspect],
) -> Result<Vec<NetworkCreate>> {
    let names = spec
        .task_template
        .networks
        .iter()
        .map(|network| &network.target);
    let missing = names.filter(|name| existing.iter().all(|old| old.name != **name));
    missing
        .map(|name| {
            let network = NetworkCreate {
                name: name.clone(),
                ..NetworkCreate::default()
            };
            Ok(fork_network(fork, &network)?)
        })
        .collect()
}

/// Keeps a preview's secrets if they may be passwords of the copied data. Returns the plan's notes.
pub(crate) fn keep_secrets(
    desired: &mut Desired,
    fork: &shoal_types::fork::Fork,
    deployed: &[Service],
) -> Vec<String> {
    let with_data = deployed.iter().filter(|old| has_data(&old.spec));
    let used: Vec<_> = with_data
        .flat_map(|old| spec::files(&old.spec, DataKind::Secret))
        .collect();

    let mut notes = vec![format!(
        "{} is a fork of {}, and has no outside access",
        fork.name, fork.source
    )];
    for secret in &mut desired.secrets {
        if fork.keeps_routes && used.iter().any(|file| file.source() == secret.name) {
            // An empty secret keeps its stored content.
            secret.data.clear();
            notes.push(format!(
                "secret {} keeps its content, which the copied data may need",
                secret.name
            ));
        }
    }
    notes
}

/// The image of a database may declare an anonymous volume.
pub(crate) fn has_data(spec: &ServiceSpec) -> bool {
    Image::of(spec).is_database() || mounts(spec).iter().any(holds_data)
}
