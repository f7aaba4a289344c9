//! Turns the `pre_start` steps of a service into jobs, and decides whether they must run.

use std::collections::BTreeMap;

use serde_json::json;
use shoal_api_types::{
    convert::options,
    wire::{Map, ReplicatedJob, RestartPolicy, ServiceMode, ServiceSpec},
};
use shoal_image_name::digest::Digest;

use super::compose::Hook;
use crate::{names::NAMESPACE, service::no_healthcheck};

/// The label with the [`revision`]. On a service, it records that the steps have succeeded.
pub(super) const LABEL: &str = "shoal-stack.pre-start";
pub(super) const MAX_STEPS: usize = 32;

/// The settings in which a step differs from its service. Empty ones are not set.
#[derive(Debug, Default)]
pub(super) struct Step {
    pub(super) image: String,
    command: Vec<String>,
    user: String,
    working_dir: String,
    environment: BTreeMap<String, Option<String>>,
}

impl From<&Hook> for Step {
    fn from(hook: &Hook) -> Self {
        Self {
            image: hook.image.clone(),
            command: hook.command.0.clone(),
            user: hook.user.clone(),
            working_dir: hook.working_dir.clone(),
            environment: hook.environment.0.clone(),
        }
    }
}

pub(super) fn job_name(service: &str, index: usize) -> String {
    format!("{service}-pre-start-{}", index + 1)
}

/// Identifies the steps together with the tasks that they prepare for. Scaling and placement do not change it.
pub(super) fn revision(steps: &[Step], service: &ServiceSpec) -> String {
    let mut task = service.task_template.clone();
    task.placement = None;
    format!("{}-{}", definition(steps), digest(&json!(task)))
}

/// The first part of the [`revision`], which depends only on the Compose file.
pub(super) fn definition(steps: &[Step]) -> String {
    let fields = |s: &Step| json!([s.image, s.command, s.user, s.working_dir, s.environment]);
    digest(&steps.iter().map(fields).collect())
}

fn digest(value: &serde_json::Value) -> String {
    let digest = Digest::of(value.to_string().as_bytes());
    digest.hex()[..16].to_owned()
}

impl Step {
    /// Returns the job that runs this step once, with the settings of `service`. It receives none of the service's traffic.
    pub(super) fn job(&self, service: &ServiceSpec, index: usize) -> ServiceSpec {
        let mut labels: Map = service.labels.clone();
        labels.retain(|key, _| [NAMESPACE, LABEL, options::VOLUMES].contains(&key.as_str()));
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
            container.image.clone_from(&self.image);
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
        job
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::typed;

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
