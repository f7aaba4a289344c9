//! The plan's lines about behaviour that differs from `docker compose up`.

use std::path::Path;

use shoal_api_types::wire::{HealthConfig, Mount, NetworkInspect, ServiceSpec};
use shoal_types::template;

use crate::{
    model::{
        changes, spec,
        step::{Plan, Reason, Step, Submission},
    },
    translate::host_paths::is_created,
};

/// Paths that every node has, or that Compose cannot create either.
const STANDARD_PATHS: [&str; 6] = [
    "/dev",
    "/etc/localtime",
    "/proc",
    "/run/docker.sock",
    "/sys",
    "/var/run/docker.sock",
];

/// Returns whether `plan` adds no service, and changes no more than a new release does.
pub(crate) fn is_routine(plan: &Plan, networks: &[NetworkInspect]) -> bool {
    changed(plan).all(|Submission { old, spec, .. }| {
        old.as_ref()
            .is_some_and(|old| changes::is_routine(&old.spec, spec, networks))
    })
}

/// Returns the steps that create or change a service.
pub fn changed(plan: &Plan) -> impl Iterator<Item = &Submission> {
    plan.steps.iter().filter_map(|step| match step {
        Step::Submit(new) if matches!(new.reason, Reason::Changed(_)) => Some(&**new),
        _other => None,
    })
}

/// `image_has_check` is `None` if the image cannot be inspected.
pub fn of_service(
    old: Option<&ServiceSpec>,
    spec: &ServiceSpec,
    image_has_check: Option<bool>,
) -> Vec<String> {
    let task = &spec.task_template;
    let Some(container) = &task.container_spec else {
        return Vec::new();
    };
    let mut texts = Vec::new();

    let restarts = task.restart_policy.iter().all(|p| p.condition != "none");
    if restarts && !spec.mode.is_job() && !container.read_only {
        texts.push("a restart after a crash discards the files outside volumes".to_owned());
    }

    let fate = if restarts { "replaced" } else { "stopped" };
    match is_enabled(container.healthcheck.as_ref()).or(image_has_check) {
        Some(true) => texts.push(format!("an unhealthy task is {fate}")),
        None => texts.push(format!(
            "an unhealthy task is {fate}, if its image has a health check"
        )),
        Some(false) => {}
    }

    if spec.mode.replicas() > Some(1)
        && spec.endpoint_spec.iter().all(|e| e.mode != "dnsrr")
        && task.networks.iter().any(|network| network.target != "host")
    {
        texts.push("the name resolves to one address, and tasks.NAME to each replica".to_owned());
    }

    let paths = container.mounts.iter().flat_map(|m| [&m.source, &m.target]);
    let mut values = paths.chain(&container.env).chain([&container.hostname]);
    if values.any(|value| has_template(value)) {
        texts.push("templates such as {{.Task.Slot}} are expanded".to_owned());
    }

    let earlier = old.map(spec::mounts).unwrap_or_default();
    for Mount { source, .. } in container.mounts.iter().filter(|mount| must_exist(mount)) {
        let text = format!("the node must have {source}, which is not created");
        if earlier.iter().all(|mount| mount.source != *source) && !texts.contains(&text) {
            texts.push(text);
        }
    }
    texts
}

/// Returns `None` if the settings neither define nor disable a check.
pub(crate) fn is_enabled(check: Option<&HealthConfig>) -> Option<bool> {
    Some(check?.test.first()? != "NONE")
}

pub fn has_template(text: &str) -> bool {
    text.split_inclusive("}}").any(|part| {
        part.rfind("{{")
            .is_some_and(|start| template::check(&part[start..]).is_ok())
    })
}

fn must_exist(mount: &Mount) -> bool {
    let source = Path::new(&mount.source);
    let is_related = |path: &&str| source.starts_with(path) || Path::new(path).starts_with(source);
    mount.kind == "bind" && !is_created(mount) && !STANDARD_PATHS.iter().any(is_related)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::changes,
        tests::{desired, load, spec},
    };

    #[test]
    fn a_difference_is_named_only_where_it_applies() {
        let no = Some(false);
        for (keys, image_has_check, word, is_named) in [
            ("restart: always", no, "crash", true),
            ("restart: 'no'", no, "crash", false),
            ("read_only: true", no, "crash", false),
            ("", no, "unhealthy", false),
            ("", Some(true), "is replaced", true),
            ("", None, "if its image", true),
            ("restart: 'no'", Some(true), "is stopped", true),
            ("healthcheck: {test: x}", no, "is replaced", true),
            ("healthcheck: {disable: true}", None, "unhealthy", false),
            ("scale: 1", no, "one address", false),
            ("scale: 2", no, "one address", true),
            (
                "deploy: {replicas: 2, endpoint_mode: dnsrr}",
                no,
                "one address",
                false,
            ),
            ("hostname: 'a{{.Task.Slot}}'", no, "templates", true),
            (
                "environment: ['A={{x}}{{.Node.ID}}'], deploy: {labels: [shoal.compose=true]}",
                no,
                "templates",
                true,
            ),
            (
                "environment: ['A={{.Name}}'], deploy: {labels: [shoal.compose=true]}",
                no,
                "templates",
                false,
            ),
            ("volumes: ['/etc/app:/a:ro']", no, "have /etc/app", true),
            ("volumes: ['/:/a', '/sys/fs:/b']", no, "must have", false),
        ] {
            let text = format!("services: {{a: {{image: x, {keys}}}}}");
            let (_root, mut loaded) = load(&[("compose.yaml", &text)]);
            let texts = of_service(None, spec(&desired(&mut loaded), "s_a"), image_has_check);
            assert_eq!(texts.concat().contains(word), is_named, "{keys}: {texts:?}");
        }
    }

    #[test]
    fn a_service_that_only_runs_again_is_not_described() {
        let step = |reason| {
            let new = Submission::new(None, ServiceSpec::default());
            Step::Submit(Box::new(Submission { reason, ..new }))
        };
        let plan = Plan {
            steps: vec![
                step(Reason::Rerun),
                step(Reason::Changed(changes::Description::default())),
            ],
            ..Plan::default()
        };
        assert_eq!(changed(&plan).count(), 1);
    }
}
