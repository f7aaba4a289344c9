//! Lets one-shot services, such as migrations and seeds, run once and to their end.
//!
//! Compose never restarts a service without `restart`, and never stops an unhealthy container. A
//! cluster does both, which suits servers. The file rarely says which kind a service is.

use shoal_api_types::{
    convert::options,
    wire::{RestartPolicy, Service, ServiceSpec},
};
use shoal_compose::Condition;

use crate::model::{
    desired::Desired,
    existing::Existing,
    spec::{self, no_healthcheck},
};

const ALWAYS: &str = "Restarted when they exit, unlike in Compose (restart: \"no\" prevents that)";
const AUTO: &str = "Restarted if they fail, or exit after a minute or more, unlike in Compose (set restart to choose)";
const UNCHECKED: &str =
    "Run without the image's health check, if any, which could stop a one-time command";

/// Sets restart policies and health checks, and returns the plan's lines for those that are new.
pub(crate) fn apply(desired: &mut Desired, existing: &Existing) -> Vec<String> {
    let mut notes = [ALWAYS, AUTO, UNCHECKED].map(|text| (text, Vec::new()));
    let [(_, always), (_, auto), (_, unchecked)] = &mut notes;

    for index in 0..desired.services.len() {
        let name = desired.services[index].spec.name.clone();
        let mut dependencies = desired.services.iter().flat_map(|other| &other.depends_on);
        let must_be_healthy =
            dependencies.any(|on| on.service == name && on.condition == Condition::Healthy);
        let must_complete = desired.must_complete(&name);
        let old = existing.service(&name).map(|old| &old.spec);
        let spec = &mut desired.services[index].spec;
        let is_job = must_complete || spec.mode.is_job();
        let is_server = must_be_healthy || (!is_job && looks_like_server(spec));

        if !is_job && spec.task_template.restart_policy.is_none() {
            // A new policy would replace the tasks of a service that an earlier release deployed.
            let keeps_policy = old.is_some_and(|old| old.task_template.restart_policy.is_none());
            if is_server || keeps_policy {
                always.extend(old.is_none().then(|| name.clone()));
            } else {
                restart_unless_one_shot(spec);
                auto.extend((!old.is_some_and(restarts_automatically)).then(|| name.clone()));
            }
        }

        let is_worker = existing.service(&name).is_some_and(|old| {
            runs_with_health_check(old)
                || (existing.stopped.contains(&name) && !is_unchecked(&old.spec))
        });
        let may_be_stopped = !is_server && (is_job || (may_be_migration(spec) && !is_worker));
        if may_be_stopped && !is_unchecked(spec) {
            spec.container_mut().healthcheck = Some(no_healthcheck());
            unchecked.extend((!is_job && !old.is_some_and(is_unchecked)).then_some(name));
        }
    }

    let notes = notes.into_iter().filter(|(_, names)| !names.is_empty());
    notes
        .map(|(text, names)| format!("{text}: {}", names.join(", ")))
        .collect()
}

/// Returns whether the service has no `restart` in its file, and may be of either kind.
pub(crate) fn restarts_automatically(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(options::RESTART)
}

fn restart_unless_one_shot(spec: &mut ServiceSpec) {
    spec.labels
        .insert(options::RESTART.to_owned(), "auto".to_owned());
    spec.task_template.restart_policy = Some(RestartPolicy {
        condition: "on-failure".to_owned(),
        ..RestartPolicy::default()
    });
}

fn looks_like_server(spec: &ServiceSpec) -> bool {
    serves(spec) || spec.mode.global.is_some() || spec.mode.replicas() > Some(1)
}

/// Returns whether the service has a port, a route or its own health check.
pub(crate) fn serves(spec: &ServiceSpec) -> bool {
    let mut containers = spec.task_template.container_spec.iter();
    let has_check = containers.any(|container| container.healthcheck.is_some());
    (has_check && !is_unchecked(spec)) || spec::accepts_connections(spec)
}

/// Returns whether the service may end for good, and runs another program than the one that its
/// image's health check tests.
pub(crate) fn may_be_migration(spec: &ServiceSpec) -> bool {
    let task = &spec.task_template;
    let condition = task.restart_policy.as_ref().map(|p| p.condition.as_str());
    let mut containers = task.container_spec.iter();
    let has_command = containers.any(|c| !c.command.is_empty() || !c.args.is_empty());
    matches!(condition, Some("none" | "on-failure"))
        && has_command
        && spec.mode.replicas() <= Some(1)
}

/// Returns whether a deployed service has shown that it passes its health check, if it has one.
fn runs_with_health_check(service: &Service) -> bool {
    let status = service.service_status.as_ref();
    !is_unchecked(&service.spec) && status.is_some_and(|status| status.running_tasks > 0)
}

pub(crate) fn is_unchecked(spec: &ServiceSpec) -> bool {
    let containers = spec.task_template.container_spec.iter();
    let mut checks = containers.flat_map(|container| &container.healthcheck);
    checks.any(|check| check.test == no_healthcheck().test)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::{desired, load, spec, typed};

    const PROJECT: &str = r#"
services:
  web:
    image: x
    command: serve
    ports: ["80:80"]
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
  db: {image: x, command: db}
  cache: {image: x}
  migrate: {image: x, healthcheck: {test: "false"}}
  seed: {image: x, command: seed}
  once: {image: x, command: seed, restart: "no"}
  worker: {image: x, command: work, restart: always}
  pool: {image: x, command: work, scale: 2}
  old: {image: x, command: work}
  running: {image: x, command: work, restart: on-failure}
"#;

    fn applied() -> (Desired, Vec<String>) {
        let (_root, mut loaded) = load(&[("compose.yaml", PROJECT)]);
        let mut desired = desired(&mut loaded);
        let existing = Existing {
            services: typed(json!([
                {"Spec": {"Name": "s_old"}},
                {"Spec": {"Name": "s_running"}, "ServiceStatus": {"RunningTasks": 1}},
            ])),
            ..Existing::default()
        };
        let notes = apply(&mut desired, &existing);
        (desired, notes)
    }

    #[test]
    fn servers_keep_their_restarts_and_health_checks_and_migrations_do_not() {
        let (desired, notes) = applied();

        for (name, condition, is_checked) in [
            ("s_web", "", true),
            ("s_db", "", true),
            ("s_cache", "on-failure", true),
            ("s_migrate", "none", false),
            ("s_seed", "on-failure", false),
            ("s_once", "none", false),
            ("s_worker", "any", true),
            ("s_pool", "", true),
            ("s_old", "", true),
            ("s_running", "on-failure", true),
        ] {
            let spec = spec(&desired, name);
            let policy = spec.task_template.restart_policy.clone();
            assert_eq!(policy.unwrap_or_default().condition, condition, "{name}");
            assert_eq!(!is_unchecked(spec), is_checked, "{name}");
        }
        assert_eq!(
            notes,
            [
                format!("{ALWAYS}: s_db, s_pool, s_web"),
                format!("{AUTO}: s_cache, s_seed"),
                format!("{UNCHECKED}: s_once, s_seed"),
            ]
        );
    }
}
