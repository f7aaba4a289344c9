//! The plan's lines about anonymous volumes, including those that an image declares.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    client::{Client, Filters},
    convert::options,
    wire::ServiceSpec,
};

use super::{defaults::Cluster, service_list};
use crate::{
    session::concurrently,
    stack::{desired::Desired, plan::Existing, step::Step},
};

/// Returns the lines. The volumes of an image are known only if the manager has that image.
///
/// `api` is `None` if the caller may not inspect images. `images` has the image of each service.
pub(super) async fn notes(
    api: Option<&Client>,
    desired: &Desired,
    images: &BTreeMap<String, String>,
    existing: &Existing,
    cluster: Cluster,
) -> Vec<String> {
    let specs = || desired.services.iter().map(|service| &service.spec);
    let lookups = specs().map(async |spec| api?.image(images.get(&spec.name)?).await.ok());

    let (mut lines, mut unknown) = (Vec::new(), Vec::new());
    for (spec, image) in specs().zip(concurrently(lookups).await) {
        if image.is_none() && (existing.service(&spec.name).is_none() || !cluster.supports_projects)
        {
            unknown.push(spec.name.clone());
        }
        let declared = image
            .and_then(|image| image.config.volumes)
            .unwrap_or_default();
        let targets = targets(spec, declared.keys());
        if !targets.is_empty() {
            let fate = fate(spec, cluster);
            lines.push(format!(
                "Anonymous volumes of {} ({targets}) {fate}",
                spec.name
            ));
        }
    }

    if !unknown.is_empty() {
        let fate = fate(&ServiceSpec::default(), cluster);
        lines.push(format!(
            "If an image declares other volumes, these {fate}: {}",
            service_list::of(&unknown, desired)
        ));
    }
    lines
}

/// Returns the lines about the anonymous volumes of the services that a deployment prunes.
pub(super) async fn removal_notes(
    api: Option<&Client>,
    desired: &Desired,
    existing: &Existing,
) -> Vec<String> {
    let removed = existing
        .services
        .iter()
        .filter(|old| !desired.has_service(&old.spec.name));
    let note = removal_note(removed.clone().map(|old| &old.spec));
    // A token cannot list the volumes.
    let Some(api) = api.filter(|_| note.is_some()) else {
        return Vec::from_iter(note);
    };

    let volumes = api
        .swarm_volumes(&Filters::default())
        .await
        .unwrap_or_default();
    let lines = removed.filter_map(|old| {
        let name = &old.spec.name;
        let prefix = shoal_types::anonymous::service_prefix(name, old.id.parse().ok()?);
        volumes
            .iter()
            .any(|volume| volume.name.starts_with(&prefix))
            .then(|| format!("The anonymous volumes of {name} stay in {prefix}*"))
    });
    note.into_iter().chain(lines).collect()
}

/// Returns the lines for the services that a rollback removes or creates again. It does not depend
/// on their mounts, because only a node is sure to know the volumes of an image.
pub(super) fn rollback_notes(steps: &[Step]) -> Vec<String> {
    let (mut removed, mut created) = (Vec::new(), Vec::new());
    for step in steps {
        match step {
            Step::Remove(service) => removed.push(&service.spec),
            Step::Submit(new) if new.old.is_none() => created.push(&new.spec),
            _ => {}
        }
    }

    let created = lasting_names(created).map(|names| {
        format!(
            "WARNING: any anonymous volumes of {names} start empty, including an image's VOLUME"
        )
    });
    removal_note(removed).into_iter().chain(created).collect()
}

fn removal_note<'a>(removed: impl IntoIterator<Item = &'a ServiceSpec>) -> Option<String> {
    let names = lasting_names(removed)?;
    Some(format!(
        "If a failure or a rollback restores {names}, any anonymous volumes start empty"
    ))
}

/// Lists the services that are not jobs, if there are any.
fn lasting_names<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> Option<String> {
    let lasting = specs.into_iter().filter(|spec| !spec.mode.is_job());
    let names: Vec<_> = lasting.map(|spec| spec.name.as_str()).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// Lists the paths of a service's anonymous volumes.
fn targets<'a>(spec: &'a ServiceSpec, of_image: impl Iterator<Item = &'a String>) -> String {
    let mut targets: BTreeSet<&str> = of_image.map(|path| path.trim_end_matches('/')).collect();
    for mount in spec
        .task_template
        .container_spec
        .iter()
        .flat_map(|container| &container.mounts)
    {
        let target = mount.target.trim_end_matches('/');
        if mount.kind == "volume" && mount.source.is_empty() && mount.volume_options.is_none() {
            targets.insert(target);
        } else {
            targets.remove(target);
        }
    }
    Vec::from_iter(targets).join(", ")
}

fn fate(spec: &ServiceSpec, cluster: Cluster) -> &'static str {
    if !cluster.supports_projects {
        "start empty in every task, because a node is older than 0.4.0"
    } else if spec
        .labels
        .get(options::COMPOSE)
        .is_some_and(|value| value == "false")
    {
        "may start empty in each new task, because the service has Swarm's rules"
    } else if spec.mode.is_job() {
        "start empty in every run"
    } else {
        "are kept unless their node is lost, and updates stop the old task first"
    }
}
