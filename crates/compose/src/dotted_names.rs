//! Replaces the dots in the names of services and networks with hyphens for `shoal deploy`. Compose
//! allows dots, and the cluster does not.

use std::{collections::BTreeMap, mem};

use super::{model::Project, report::Report};

/// Renames the objects and the resolved references to them. A service keeps its name as an alias.
pub(super) fn rename(project: &mut Project, report: &mut Report) {
    for (name, service) in &mut project.services.0 {
        let networks = &mut service.networks.0;
        if name.contains('.') {
            if networks.is_empty() {
                networks.insert("default".to_owned(), None);
            }
            for settings in networks.values_mut() {
                settings.get_or_insert_default().aliases.push(name.clone());
            }
        }

        rename_keys(networks);
        rename_keys(&mut service.depends_on.0);
        if service.network_mode.0.starts_with("service:") {
            service.network_mode.0 = hyphenated(&service.network_mode.0);
        }
        for link in &mut service.links.0 {
            if let Some((target, alias)) = link.split_once(':') {
                *link = format!("{}:{alias}", hyphenated(target));
            }
        }
    }
    for network in project.networks.values_mut() {
        network.name = hyphenated(&network.name);
    }

    for (section, collisions) in [
        ("services", rename_keys(&mut project.services.0)),
        ("networks", rename_keys(&mut project.networks)),
    ] {
        for name in collisions {
            let message = format!(
                "would be named {} in the cluster, which is taken: rename it",
                hyphenated(&name)
            );
            report.problem(&[section, &name], message);
        }
    }
}

fn hyphenated(name: &str) -> String {
    name.replace('.', "-")
}

/// Returns the keys whose new name was already taken.
fn rename_keys<T>(map: &mut BTreeMap<String, T>) -> Vec<String> {
    let mut collisions = Vec::new();
    for (key, value) in mem::take(map) {
        if map.insert(hyphenated(&key), value).is_some() {
            collisions.push(key);
        }
    }
    collisions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{field::Field as _, node::Node};

    fn renamed(yaml: &str) -> (Project, Report) {
        let mut project = Project::read(&Node::parse(yaml).unwrap()).unwrap();
        let mut report = Report::default();
        rename(&mut project, &mut report);
        (project, report)
    }

    #[test]
    fn dots_become_hyphens_and_the_old_name_stays_an_alias() {
        let (dotted, _) = renamed(
            "{services: {a.b: {networks: [n.m]}, c: {depends_on: [a.b], links: ['a.b:x.y']}}, networks: {n.m: {}}}",
        );
        let (expected, _) = renamed(
            "{services: {a-b: {networks: {n-m: {aliases: [a.b]}}}, c: {depends_on: [a-b], links: ['a-b:x.y']}}, networks: {n-m: {}}}",
        );
        assert_eq!(dotted, expected);
    }

    #[test]
    fn two_names_that_become_the_same_are_an_error() {
        let (_, report) = renamed("networks: {a.b: {}, a-b: {}}");
        assert!(report.check().is_err());
    }
}
