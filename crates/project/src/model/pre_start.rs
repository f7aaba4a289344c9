//! Turns the `pre_start` steps of a service into jobs, and decides whether they must run.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use shoal_api_types::{
    convert::options,
    wire::{
        FileReference, Map, NetworkInspect, ReplicatedJob, RestartPolicy, ServiceMode, ServiceSpec,
    },
};
use shoal_compose::Hook;
use shoal_image_name::digest::Digest;
pub use shoal_types::labels::PRE_START_LABEL as LABEL;
use shoal_types::{project_files::MODES_LABEL, spec::ContainerOptions};

use super::{
    spec::{is_compose, no_healthcheck, with_network_names},
    stack::NAMESPACE,
};

pub(crate) const MAX_STEPS: usize = 32;

/// The settings in which a step differs from its service. Empty ones are not set.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct Step {
    pub image: String,
    /// The image with the digest to use. It is not part of the [`definition`].
    #[serde(skip)]
    pub pinned: Option<String>,
    command: Vec<String>,
    user: String,
    working_dir: String,
    environment: BTreeMap<String, Option<String>>,
    /// The secrets of the stored variables in `environment`.
    #[serde(skip)]
    pub variables: Vec<FileReference>,
}

impl From<&Hook> for Step {
    fn from(hook: &Hook) -> Self {
        Self {
            image: hook.image.clone(),
            pinned: None,
            command: hook.command.0.clone(),
            user: hook.user.clone(),
            working_dir: hook.working_dir.clone(),
            environment: hook.environment.0.clone(),
            variables: Vec::new(),
        }
    }
}

pub fn job_name(service: &str, index: usize) -> String {
    format!("{service}-pre-start-{}", index + 1)
}

/// Identifies the steps together with the tasks that they prepare for. Scaling and placement do not change it.
pub fn revision(steps: &[Step], service: &ServiceSpec) -> String {
    revision_with(&definition(steps), service)
}

fn revision_with(definition: &str, service: &ServiceSpec) -> String {
    let mut task = service.task_template.clone();
    task.placement = None;
    let restarts = service.labels.get(LABEL).map_or(0, |label| split(label).1);
    task.force_update = task.force_update.saturating_sub(restarts);

    let revision = format!("{definition}-{}", digest(&json!(task)));
    match restarts {
        0 => revision,
        _ => format!("{revision}+{restarts}"),
    }
}

/// If the steps have succeeded for the stored spec `old`, records the same for `new`.
pub(crate) fn keep_success(old: &ServiceSpec, new: &mut ServiceSpec, networks: &[NetworkInspect]) {
    if let Some((definition, omitted)) = definition_of(old).zip(omitted_defaults(old, networks)) {
        let revision = revision_with(definition, &without_defaults(new, omitted, networks));
        new.labels.insert(LABEL.to_owned(), revision);
    }
}

/// Returns a stored spec as its deployment has sent it, which is the form that a revision covers.
pub(crate) fn as_sent(spec: &ServiceSpec, networks: &[NetworkInspect]) -> ServiceSpec {
    without_defaults(
        spec,
        omitted_defaults(spec, networks).unwrap_or(0),
        networks,
    )
}

/// Returns whether the stored `spec` was deployed with these `steps`.
pub(crate) fn are_deployed(steps: &[Step], spec: &ServiceSpec) -> bool {
    definition_of(spec).map_or(steps.is_empty(), |deployed| deployed == definition(steps))
}

fn definition_of(spec: &ServiceSpec) -> Option<&str> {
    spec.labels.get(LABEL)?.split('-').next()
}

/// The cluster fills in up to three defaults. Returns a bit for each that the revision lacks.
fn omitted_defaults(spec: &ServiceSpec, networks: &[NetworkInspect]) -> Option<u8> {
    let (label, definition) = (spec.labels.get(LABEL)?, definition_of(spec)?);
    (0..8).find(|omitted| {
        revision_with(definition, &without_defaults(spec, *omitted, networks)) == *label
    })
}

fn without_defaults(spec: &ServiceSpec, omitted: u8, networks: &[NetworkInspect]) -> ServiceSpec {
    let mut spec = with_network_names(spec.clone(), networks);
    spec.task_template.runtime.clear();
    if omitted & 1 != 0 {
        spec.container_mut().isolation.clear();
    }
    if let Some(policy) = &mut spec.task_template.restart_policy {
        policy.max_attempts.take_if(|_| omitted & 2 != 0);
        if omitted & 4 != 0 {
            policy.condition.clear();
        }
    }
    spec
}

/// Returns whether the service runs a step.
pub fn is_job(spec: &ServiceSpec) -> bool {
    spec.mode.is_job() && spec.labels.contains_key(LABEL) && spec.name.contains("-pre-start-")
}

/// Makes an update to `spec` replace the tasks. The revision counts such restarts, so that the next
/// deployment does not take them for a change, and run the steps.
pub fn restart(spec: &mut ServiceSpec) {
    spec.task_template.force_update += 1;
    if let Some(label) = spec.labels.get_mut(LABEL) {
        let (revision, restarts) = split(label);
        *label = format!("{revision}+{}", restarts.saturating_add(1));
    }
}

/// Separates a revision from its number of restarts.
fn split(label: &str) -> (&str, u64) {
    let (revision, restarts) = label.split_once('+').unwrap_or((label, ""));
    (revision, restarts.parse().unwrap_or(0))
}

/// The first part of the [`revision`], which depends only on the Compose file.
pub fn definition(steps: &[Step]) -> String {
    let fields = |s: &Step| json!([s.image, s.command, s.user, s.working_dir, s.environment]);
    digest(&steps.iter().map(fields).collect())
}

fn digest(value: &serde_json::Value) -> String {
    let digest = Digest::of(value.to_string().as_bytes());
    digest.hex()[..16].to_owned()
}

impl Step {
    /// Returns the job that runs this step once, with the settings of `service`. It receives none of the service's traffic.
    pub fn job(&self, service: &ServiceSpec, index: usize) -> ServiceSpec {
        let mut labels: Map = service.labels.clone();
        let kept = [
            NAMESPACE,
            LABEL,
            MODES_LABEL,
            shoal_types::fork::LABEL,
            options::SOCKET,
            options::VOLUMES,
            options::COMPOSE,
        ];
        labels.retain(|key, _| {
            kept.contains(&key.as_str())
                || key.starts_with("shoal.group.")
                || ContainerOptions::is_label(key)
        });
        let mut job = ServiceSpec {
            name: job_name(&service.name, index),
            labels,
            task_template: service.task_template.clone(),
            mode: ServiceMode {
                replicated_job: Some(ReplicatedJob {
                    max_concurrent: Some(1),
                    total_completions: Some(1),
                }),
                ..ServiceMode::default()
            },
            ..ServiceSpec::default()
        };
        let task = &mut job.task_template;
        task.restart_policy = Some(RestartPolicy {
            condition: "none".to_owned(),
            ..RestartPolicy::default()
        });
        for network in &mut task.networks {
            network.aliases.clear();
        }
        // The old tasks hold their reservations until the steps have run.
        if let Some(resources) = &mut task.resources {
            resources.reservations = None;
        }
        if !self.image.is_empty() {
            task.placement.get_or_insert_default().platforms.clear();
        }

        let container = job.container_mut();
        container.command.clear();
        container.args.clone_from(&self.command);
        container.healthcheck = Some(no_healthcheck());
        (container.tty, container.open_stdin) = (false, false);
        // Each replica has its own copy of such a mount.
        container.mounts.retain(|m| !m.source.contains(".Task."));
        if !self.image.is_empty() {
            container
                .image
                .clone_from(self.pinned.as_ref().unwrap_or(&self.image));
        }
        if !self.image.is_empty() || !self.user.is_empty() {
            container.user.clone_from(&self.user);
        }
        if !self.working_dir.is_empty() {
            container.dir.clone_from(&self.working_dir);
        }
        for (name, value) in &self.environment {
            let env = &mut container.env;
            env.retain(|entry| entry.split('=').next() != Some(name.as_str()));
            env.extend(value.iter().map(|value| format!("{name}={value}")));
        }
        for variable in &self.variables {
            if container
                .secrets
                .iter()
                .all(|file| file.target() != variable.target())
            {
                container.secrets.push(variable.clone());
            }
        }
        // The job is a single writer. Its claim would attract all replicas of a service that claims nothing itself.
        let is_strict = is_compose(&job)
            || job.protects_volumes()
            || matches!(volume_policy(&job), Some("follow" | "stay"));
        if !is_strict && !is_single(&service.mode) && !named_volumes(&job).is_empty() {
            job.labels
                .insert(options::VOLUMES.to_owned(), "any".to_owned());
        }
        job
    }
}

/// Gives `job` the constraints of `current`, the deployed spec of its service, if they share a volume. The volume moves only
/// when the service is updated, so under new constraints the job would find an empty one.
pub(crate) fn keep_with_volumes(job: &mut ServiceSpec, current: &ServiceSpec) {
    let shares_volume = !named_volumes(job).is_disjoint(&named_volumes(current));
    // A group moves for the first of its members that has the new constraints.
    if shares_volume && !is_compose(job) && volume_policy(job) != Some("any") {
        let placement = current.task_template.placement.as_ref();
        let constraints = placement.map(|p| p.constraints.clone()).unwrap_or_default();
        job.task_template
            .placement
            .get_or_insert_default()
            .constraints = constraints;
    }
}

fn volume_policy(spec: &ServiceSpec) -> Option<&str> {
    spec.labels.get(options::VOLUMES).map(String::as_str)
}

fn named_volumes(spec: &ServiceSpec) -> BTreeSet<&str> {
    let container = spec.task_template.container_spec.iter();
    let mounts = container.flat_map(|container| &container.mounts);
    let named = mounts.filter(|mount| mount.kind == "volume" && !mount.source.is_empty());
    named.map(|mount| mount.source.as_str()).collect()
}

/// Returns whether a service runs at most one task at a time.
fn is_single(mode: &ServiceMode) -> bool {
    let is_many = |count: Option<u64>| count.is_some_and(|count| count > 1);
    let has_replicas = mode
        .replicated
        .as_ref()
        .is_some_and(|r| is_many(r.replicas));
    let has_parallel_runs = mode
        .replicated_job
        .as_ref()
        .is_some_and(|job| is_many(job.max_concurrent));
    mode.global.is_none() && mode.global_job.is_none() && !has_replicas && !has_parallel_runs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::typed;

    fn service() -> ServiceSpec {
        typed(json!({
            "Name": "s_web",
            "Labels": {NAMESPACE: "s", "traefik.enable": "true", "shoal.volumes": "follow"},
            "Mode": {"Replicated": {"Replicas": 3}},
            "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
            "TaskTemplate": {
                "Networks": [{"Target": "s_default", "Aliases": ["web"]}],
                "ContainerSpec": {
                    "Image": "web:1", "Command": ["serve"], "Args": ["-v"], "User": "app", "Env": ["A=1", "AB=2"],
                    "Mounts": [{"Source": "data"}, {"Source": "data-{{.Task.Slot}}"}],
                },
            },
        }))
    }

    #[test]
    fn a_job_has_the_settings_of_its_service_but_none_of_its_traffic() {
        let mut step = Step {
            command: vec!["migrate".to_owned()],
            environment: [("A".to_owned(), Some("3".to_owned()))].into(),
            ..Step::default()
        };
        let mut job = step.job(&service(), 0);
        assert_eq!(job.name, "s_web-pre-start-1");
        assert_eq!(
            json!(job.labels),
            json!({NAMESPACE: "s", "shoal.volumes": "follow"})
        );
        assert!(job.ports().is_empty() && job.task_template.networks[0].aliases.is_empty());
        let c = job.container_mut();
        assert_eq!(
            json!([c.image, c.user, c.command, c.args, c.env, c.mounts.len()]),
            json!(["web:1", "app", [], ["migrate"], ["AB=2", "A=3"], 1])
        );

        step.image = "tools".to_owned();
        let mut job = step.job(&service(), 0);
        let c = job.container_mut();
        assert_eq!(json!([c.image, c.user]), json!(["tools", ""]));
    }

    /// Returns a service on `node` with one mount of the type `kind`.
    fn with_mount(kind: &str, replicas: u64, node: &str) -> ServiceSpec {
        typed(json!({
            "Name": "s_db",
            "Mode": {"Replicated": {"Replicas": replicas}},
            "TaskTemplate": {
                "Placement": {"Constraints": [format!("node.hostname=={node}")]},
                "ContainerSpec": {"Image": "db:1", "Mounts": [{"Type": kind, "Source": "data"}]},
            },
        }))
    }

    #[test]
    fn a_job_claims_no_volume_for_a_service_with_several_replicas() {
        for (kind, replicas, policy, expected) in [
            ("volume", 3, None, Some("any")),
            ("volume", 3, Some("prefer"), Some("any")),
            ("volume", 3, Some("follow"), Some("follow")),
            ("volume", 1, None, None),
            ("bind", 3, None, None),
        ] {
            let mut service = with_mount(kind, replicas, "a");
            if let Some(policy) = policy {
                service
                    .labels
                    .insert(options::VOLUMES.to_owned(), policy.to_owned());
            }
            assert_eq!(volume_policy(&Step::default().job(&service, 0)), expected);
        }
    }

    #[test]
    fn a_job_stays_with_the_volume_of_a_service_that_is_about_to_move() {
        for (kind, replicas, node) in [
            ("volume", 1, "old"),
            ("volume", 3, "new"),
            ("bind", 1, "new"),
        ] {
            let mut job = Step::default().job(&with_mount(kind, replicas, "new"), 0);
            keep_with_volumes(&mut job, &with_mount(kind, replicas, "old"));
            let constraints = job.task_template.placement.unwrap().constraints;
            assert_eq!(constraints, [format!("node.hostname=={node}")]);
        }
    }

    #[test]
    fn the_revision_changes_with_the_steps_and_the_tasks_but_not_with_the_scale() {
        let steps = [Step::default()];
        let before = revision(&steps, &service());
        let mut changed = service();
        changed.mode = typed(json!({"Replicated": {"Replicas": 9}}));
        assert_eq!(revision(&steps, &changed), before);
        assert_ne!(
            revision(&[Step::default(), Step::default()], &changed),
            before
        );
        changed.container_mut().image = "web:2".to_owned();
        assert_ne!(revision(&steps, &changed), before);
    }
}
