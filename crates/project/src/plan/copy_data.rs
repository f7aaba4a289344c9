//! Decides what runs on the copy of another project's data, before the target gets it.
//!
//! The copy has the target's services, without tasks. They are visited in the order of
//! `depends_on`: each runs its migrations and its steps, and then starts if a later one needs it.

use std::collections::BTreeSet;

use shoal_api_types::wire::{Recipe, Service, ServiceSpec, Variable};
use shoal_compose::copy_data::Settings;

use super::recipe;
use crate::{
    error::{Error, Result},
    model::{
        desired::DesiredService,
        internals::COPY_DATA_LABEL,
        pre_start,
        stack::Stack,
        step::{Operation, Plan, Step, Submission, Until},
    },
    translate::{copy_data::KEY, variables::bind_steps},
};

/// Returns the settings of `target`. Fails unless they name `source`, so that swapped arguments
/// cannot replace production's data.
pub(crate) fn settings(source: &str, target: &str, services: &[Service]) -> Result<Settings> {
    if services.is_empty() {
        return Err(Error::message(format!(
            "project {target} is not deployed. Name projects as shoal project ls lists them, not environments"
        )));
    }

    // After a deployment of some services, the others have the earlier label.
    let labelled = services
        .iter()
        .filter_map(|own| Some((own.version.index, own.spec.labels.get(COPY_DATA_LABEL)?)));
    let label = labelled.max().map_or("{}", |(_, label)| label);
    let settings: Settings = serde_json::from_str(label).map_err(|error| {
        Error::message(format!(
            "invalid label {COPY_DATA_LABEL}: {error}. Remove it, and set {KEY}"
        ))
    })?;
    if settings.from.iter().any(|name| name == source) {
        return Ok(settings);
    }
    Err(Error::message(format!(
        "{target} does not accept the data of {source}. The second argument is the project whose data is lost.\n\
         If all data of {target} may be replaced, add this to its Compose file, and deploy it:\n\n  \
         {KEY}:\n    from: {source}\n\n\
         Add steps that reset the database's password and remove personal data: see docs/environments.md"
    )))
}

/// What one service does on the copy.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    /// The service's key.
    pub(crate) service: String,
    pre_start: Vec<pre_start::Step>,
    /// It is a one-shot service that another one waits for.
    is_migration: bool,
    steps: Vec<shoal_compose::copy_data::Step>,
    /// A later turn depends on it.
    starts: bool,
}

impl Turn {
    pub(crate) fn lines(&self) -> Vec<String> {
        let service = &self.service;
        let mut lines = Vec::new();
        if !self.pre_start.is_empty() {
            lines.push(format!("run pre_start of {service}"));
        }
        lines.extend(self.is_migration.then(|| format!("run {service}")));
        let steps = (1..=self.steps.len()).map(|number| format!("run step {number} of {service}"));
        lines.extend(steps);
        lines.extend(self.starts.then(|| format!("start {service}")));
        lines
    }
}

/// Returns the turns of the services of `target` that have something to do.
pub(crate) fn turns(
    target: &Stack<'_>,
    settings: &Settings,
    services: &[Service],
    recipe: &Recipe,
) -> Result<Vec<Turn>> {
    let mut names: Vec<_> = services.iter().map(|own| own.spec.name.as_str()).collect();
    let mut steps = settings.steps.iter();
    if let Some(step) = steps.find(|step| !names.contains(&target.scope(&step.service).as_str())) {
        return Err(Error::message(format!(
            "{KEY} has a step for {}, which is not deployed: deploy {} again",
            step.service, target.0
        )));
    }

    names.sort_unstable();
    names.reverse();
    recipe::dependants_first(Some(recipe), &mut names, |name| name);
    let (mut turns, mut needed) = (Vec::new(), BTreeSet::new());
    for name in names {
        let (entry, service) = (recipe.services.get(name), target.short_name(name));
        let mut dependants = recipe.services.values();
        let is_migration = dependants.any(|own| own.migrations.iter().any(|other| other == name));
        let steps = settings.steps.iter().filter(|step| step.service == service);
        let turn = Turn {
            service: service.to_owned(),
            pre_start: entry
                .and_then(recipe::Settings::of)
                .unwrap_or_default()
                .steps,
            is_migration,
            steps: steps.cloned().collect(),
            starts: needed.contains(name) && !is_migration,
        };

        if !turn.lines().is_empty() {
            let dependencies = entry.into_iter().flat_map(recipe::dependencies);
            needed.extend(dependencies.map(|own| own.service));
            turns.push(turn);
        }
    }
    turns.reverse();
    Ok(turns)
}

/// Returns the steps of `turns` for the `services` and `variables` of the `fork`.
pub(crate) fn preparation(
    fork: &Stack<'_>,
    turns: &[Turn],
    services: &[Service],
    variables: &[Variable],
) -> Result<Plan> {
    let mut plan = Plan::default();
    for turn in turns {
        let name = fork.scope(&turn.service);
        let old = services.iter().find(|own| own.spec.name == name);
        let old =
            old.ok_or_else(|| Error::message(format!("the copy has no service {}", turn.service)))?;

        if !turn.pre_start.is_empty() {
            let mut new = DesiredService {
                spec: old.spec.clone(),
                pre_start: turn.pre_start.clone(),
                ..DesiredService::default()
            };
            bind_steps(&mut new, &turn.service, variables);
            plan.steps.push(Step::PreStart(Box::new(Submission {
                pre_start: new.pre_start,
                ..Submission::new(Some(old), new.spec)
            })));
        }

        if turn.is_migration {
            let own = old.spec.clone().container_mut().clone();
            let mut job = job(&old.spec, format!("{name}-run"));
            (job.container_mut().command, job.container_mut().args) = (own.command, own.args);
            plan.steps.extend(completion(job));
        }
        for (step, number) in turn.steps.iter().zip(1..) {
            let mut job = job(&old.spec, format!("{name}-step-{number}"));
            // An entrypoint could ignore its arguments, and succeed.
            job.container_mut().command.clone_from(&step.command);
            if !step.user.is_empty() {
                job.container_mut().user.clone_from(&step.user);
            }
            plan.steps.extend(completion(job));
        }

        if turn.starts {
            plan.steps
                .extend([scaled(old, 1), Step::Await(name, Until::usable(&old.spec))]);
        }
    }
    Ok(plan)
}

/// Returns the steps that stop the `services` of the fork, so that they write their data.
pub(crate) fn shutdown(services: &[Service]) -> Plan {
    let running = services
        .iter()
        .filter(|own| own.spec.mode.replicas() == Some(1));
    let mut steps: Vec<_> = running.map(|own| scaled(own, 0)).collect();
    steps.push(Step::AwaitNoTasks);
    Plan {
        steps,
        ..Plan::default()
    }
}

fn job(service: &ServiceSpec, name: String) -> ServiceSpec {
    ServiceSpec {
        name,
        ..pre_start::Step::default().job(service, 0)
    }
}

fn completion(job: ServiceSpec) -> [Step; 2] {
    let name = job.name.clone();
    let submission = Submission {
        operation: Operation::Completion,
        ..Submission::new(None, job)
    };
    [
        Step::Submit(Box::new(submission)),
        Step::Await(name, Until::Completed),
    ]
}

fn scaled(old: &Service, replicas: u64) -> Step {
    let mut spec = old.spec.clone();
    if let Some(mode) = &mut spec.mode.replicated {
        mode.replicas = Some(replicas);
    }
    Step::Submit(Box::new(Submission::new(Some(old), spec)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::typed;

    fn services(label: &str) -> Vec<Service> {
        let service = |name| json!({"Spec": {"Name": name, "Labels": {COPY_DATA_LABEL: label}}});
        typed(json!(
            ["s_web", "s_worker", "s_migrate", "s_db", "s_cache"].map(service)
        ))
    }

    #[test]
    fn only_a_named_source_is_accepted() {
        let all = services(r#"{"from": ["shop"]}"#);
        settings("shop", "s", &all).unwrap();
        settings("blog", "s", &all).unwrap_err();
        settings("shop", "s", &services("{}")).unwrap_err();
    }

    #[test]
    fn a_service_starts_after_its_own_steps_and_only_if_a_later_one_needs_it() {
        let steps = json!({"from": ["shop"], "steps": [{"service": "web"}, {"service": "db"}]});
        let all = services(&steps.to_string());
        let needs = |name: &str| json!({"servers": {name: true}}).to_string();
        let recipe = typed(json!({"Services": {
            "s_web": {"Migrations": ["s_migrate"]},
            "s_migrate": {"Settings": needs("s_db")},
            "s_worker": {"Settings": needs("s_cache")},
            "s_db": {},
            "s_cache": {},
        }}));

        let settings = settings("shop", "s", &all).unwrap();
        let turns = turns(&Stack("s"), &settings, &all, &recipe).unwrap();
        assert_eq!(
            turns.iter().flat_map(Turn::lines).collect::<Vec<_>>(),
            [
                "run step 1 of db",
                "start db",
                "run migrate",
                "run step 1 of web"
            ]
        );
    }
}
