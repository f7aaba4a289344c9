//! Adapts a project that was written for `docker compose up` on one machine to a cluster.

use std::collections::BTreeSet;

use shoal_compose::{Build, Condition, Loaded};

/// Names the images that are built, and applies Compose's meaning of `restart` and `container_name`.
pub(crate) fn services(loaded: &mut Loaded) {
    let services = &mut loaded.project.services.0;
    let dependencies = services.values().flat_map(|service| &service.depends_on.0);
    let run_once: BTreeSet<String> = dependencies
        .filter(|(_, dependency)| dependency.known_condition() == Some(Condition::Completed))
        .map(|(name, _)| name.clone())
        .collect();
    for (name, service) in services {
        if service.image.is_empty() && service.build.0 != Build::default() {
            service.image = super::builds::default_image(&loaded.name, name);
        }
        if service.restart.is_empty() && run_once.contains(name) {
            "no".clone_into(&mut service.restart);
        }
        // Other services use the container's name as a host name.
        let alias = &service.container_name.0;
        if alias.is_empty() || alias == name {
            continue;
        }
        let networks = &mut service.networks.0;
        if networks.is_empty() {
            networks.insert("default".to_owned(), None);
        }
        for network in networks.values_mut() {
            network.get_or_insert_default().aliases.push(alias.clone());
        }
    }
}
