//! The plan's lines about anonymous volumes, including those that an image declares.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::{Client, Filters},
    wire::ServiceSpec,
};

use super::defaults::Cluster;
use crate::stack::{desired::Desired, plan::Existing};

/// Returns the lines. The volumes of an image are known only if the manager has that image.
pub(super) async fn notes(
    api: &Client,
    desired: &Desired,
    existing: &Existing,
    cluster: Cluster,
) -> Vec<String> {
    let may_inspect = sees_cluster(api).await;
    let (mut lines, mut unknown) = (Vec::new(), Vec::new());
    for spec in desired.services.iter().map(|service| &service.spec) {
        let image = if may_inspect {
            api.image(spec.image()).await.ok()
        } else {
            None
        };
        if image.is_none() && (existing.service(&spec.name).is_none() || !cluster.supports_projects)
        {
            unknown.push(spec.name.as_str());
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
            "If the images of {} declare other volumes, these {fate}",
            unknown.join(", ")
        ));
    }
    lines
}

/// Returns a line for each anonymous volume that the removal of these services leaves unused. A
/// token cannot list them.
pub(super) async fn removal_notes(
    api: &Client,
    desired: &Desired,
    existing: &Existing,
) -> Vec<String> {
    if !sees_cluster(api).await {
        return Vec::new();
    }

    let removed = existing
        .services
        .iter()
        .filter(|old| !desired.has_service(&old.spec.name));
    let volumes = api
        .swarm_volumes(&Filters::default())
        .await
        .unwrap_or_default();
    let lines = removed.filter_map(|old| {
        let name = &old.spec.name;
        let prefix = shoal_types::anonymous::service_prefix(name, old.id.parse().ok()?);
        volumes.iter().any(|volume| volume.name.starts_with(&prefix)).then(|| {
            format!("The anonymous volumes of {name} stay in {prefix}*, but a restored service starts with empty ones")
        })
    });
    lines.collect()
}

/// A stack's token would be refused, and each refusal would enter the audit log.
pub(super) async fn sees_cluster(api: &Client) -> bool {
    api.whoami()
        .await
        .is_ok_and(|caller| caller.stack.is_empty())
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
    } else if spec.mode.is_job() {
        "start empty in every run"
    } else {
        "are kept unless their node is lost, so each task stops before its successor starts"
    }
}
