//! Resolves the keys by which a service of `shoal deploy` refers to another service:
//! `network_mode`, `links` and `volumes_from`. Each also implies `depends_on`.

use std::collections::BTreeMap;

use shoal_api_types::convert::options;
use shoal_image_name::digest::Digest;

use super::{
    limits::MAX_NESTING,
    model::{Project, Service},
    report::Report,
    service_parts::Mount,
};

type Services = BTreeMap<String, Service>;

/// Afterwards, `network_mode: service:NAME` names a service that has its own network, each link
/// is `SERVICE:ALIAS`, and the mounts of `volumes_from` are in `volumes`.
pub(super) fn resolve(project: &mut Project, report: &mut Report) {
    name_shared_volumes(project);
    ignore_conflicting_modes(project, report);

    let all = project.services.0.clone();
    for (name, service) in &mut project.services.0 {
        let path = |key| ["services", name.as_str(), key];
        if let Err(why) = network_mode(service, &all) {
            report.problem(&path("network_mode"), why);
        }

        for link in std::mem::take(&mut service.links.0) {
            let (target, alias) = link.split_once(':').unwrap_or((&link, &link));
            if !all.contains_key(target) {
                let message =
                    format!("has no effect with {link}: this deployment has no such service");
                report.warning_at(&path("links"), &message);
                continue;
            }
            service.depends_on.0.entry(target.to_owned()).or_default();
            service
                .links
                .0
                .extend((alias != target).then(|| link.clone()));
        }

        if service.volumes_from.is_empty() {
            continue;
        }
        let sources = service
            .volumes_from
            .iter()
            .filter_map(|entry| source_of(entry, &all));
        for (source, _) in sources {
            service.depends_on.0.entry(source.to_owned()).or_default();
        }
        match all_mounts(name, &all, &mut 0) {
            Ok(mounts) => service.volumes.0 = mounts,
            Err(why) => report.problem(&path("volumes_from"), why),
        }
        report.plan_notes.push(format!(
            "{name}: volumes_from shares the mounts in the Compose files, but not an image's VOLUME"
        ));
    }
}

/// Ignores a `network_mode` that conflicts with another key, as release 0.3.0 did, unless the mode
/// isolates the service.
fn ignore_conflicting_modes(project: &mut Project, report: &mut Report) {
    for (name, service) in &mut project.services.0 {
        let has_route = !service.routes.0.is_empty()
            || options::route_labels(&service.deploy.labels)
                .next()
                .is_some();
        let other = match service.network_mode.0.as_str() {
            mode if matches!(mode, "" | "none") || mode.contains(':') => continue,
            _ if !service.networks.0.is_empty() => "networks",
            "host" if has_route => "a route",
            _ => continue,
        };

        service.network_mode.0.clear();
        let message = format!("has no effect together with {other}");
        report.warning_at(&["services", name, "network_mode"], &message);
        report
            .plan_notes
            .push(format!("{name}: network_mode {message}"));
    }
}

/// Finds the service for `NAME`, `service:NAME` or `container:CONTAINER_NAME`.
fn find<'a>(reference: &str, all: &'a Services) -> Option<(&'a String, &'a Service)> {
    match reference.strip_prefix("container:") {
        Some("") => None,
        Some(name) => all
            .iter()
            .find(|(_, service)| service.container_name.0 == name),
        None => all.get_key_value(reference.strip_prefix("service:").unwrap_or(reference)),
    }
}

fn network_mode(service: &mut Service, all: &Services) -> Result<(), String> {
    let mut mode = service.network_mode.0.clone();
    if !mode.is_empty() && !service.networks.0.is_empty() {
        return Err("cannot be combined with networks: remove one of the two".to_owned());
    }

    for _ in 0..MAX_NESTING {
        if !mode.contains(':') {
            return Ok(());
        }
        let Some((name, owner)) = find(&mode, all) else {
            // Compose allows any container, so the translation decides.
            if mode.starts_with("container:") {
                return Ok(());
            }
            return Err(format!("{mode} is not a service of this deployment"));
        };
        if service.deploy.mode.starts_with("global") && owner.deploy.mode != "global" {
            return Err(format!(
                "a global service needs {name} on every node: make {name} global too"
            ));
        }

        service.depends_on.0.entry(name.clone()).or_default();
        mode.clone_from(&owner.network_mode.0);
        service.network_mode.0 = if mode == "host" {
            mode.clone()
        } else {
            format!("service:{name}")
        };
    }
    Err("forms a cycle: one of the services must have its own network".to_owned())
}

/// Returns the service of a `volumes_from` entry, and whether its mounts become read-only.
fn source_of<'a>(entry: &str, all: &'a Services) -> Option<(&'a str, bool)> {
    let read_only = entry.strip_suffix(":ro");
    let reference = read_only.or_else(|| entry.strip_suffix(":rw"));
    let (name, _) = find(reference.unwrap_or(entry), all)?;
    Some((name, read_only.is_some()))
}

/// Gives names to the anonymous volumes that another service mounts.
fn name_shared_volumes(project: &mut Project) {
    let all = &project.services.0;
    let entries = all.values().flat_map(|service| &service.volumes_from);
    let sources: Vec<String> = entries
        .filter_map(|entry| Some(source_of(entry, all)?.0.to_owned()))
        .collect();

    for (name, service) in project
        .services
        .0
        .iter_mut()
        .filter(|(name, _)| sources.contains(name))
    {
        let mounts = service.volumes.0.iter_mut();
        for mount in mounts.filter(|mount| mount.kind == "volume" && mount.source.is_empty()) {
            mount.source = format!("{name}-{}", &Digest::of(mount.target.as_bytes()).hex()[..8]);
            project.volumes.entry(mount.source.clone()).or_default();
        }
    }
}

/// Returns a service's own mounts, followed by the inherited ones that have other targets.
fn all_mounts(name: &str, all: &Services, visited: &mut usize) -> Result<Vec<Mount>, String> {
    const MAX_SOURCES: usize = 100;

    let mut mounts = all[name].volumes.0.clone();
    // The last entry wins.
    for entry in all[name].volumes_from.iter().rev() {
        *visited += 1;
        if *visited > MAX_SOURCES {
            return Err(format!(
                "forms a cycle, or leads to more than {MAX_SOURCES} services"
            ));
        }
        let (source, read_only) = source_of(entry, all).ok_or_else(|| {
            format!("{entry} is not a service of this deployment: mount its volumes by name")
        })?;

        let mut inherited = all_mounts(source, all, visited)?;
        inherited.retain(|mount| mount.kind != "tmpfs");
        if inherited.is_empty() {
            return Err(format!(
                "service {source} has no volumes: list the paths to share under its volumes"
            ));
        }
        for mut mount in inherited {
            mount.read_only |= read_only;
            if mounts.iter().all(|own| own.target != mount.target) {
                mounts.push(mount);
            }
        }
    }
    Ok(mounts)
}
