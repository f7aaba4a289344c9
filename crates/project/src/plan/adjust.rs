//! Plans the operations that change what runs without a deployment.

use shoal_api_types::wire::Service;
use shoal_types::object::project::{Action, Hold};

use super::recipe;
use crate::{
    error::{Error, Result},
    model::{
        pre_start,
        spec::{has_stopped, holds_data, idle_reason, mounts, runs_once},
        step::{Plan, Step, Submission, Until},
        survey::Survey,
    },
    translate::one_shot::{may_be_migration, serves},
};

/// Services have their full names.
#[derive(Debug, Clone)]
pub enum Adjustment {
    /// Replaces the tasks of these services, or of all.
    Restart(Vec<String>),
    Scale(Vec<(String, u64)>),
    Stop,
    Start,
}

impl Adjustment {
    pub fn action(&self) -> Action {
        match self {
            Self::Restart(_) => Action::Restart,
            Self::Scale(_) => Action::Scale,
            Self::Stop => Action::Stop,
            Self::Start => Action::Start,
        }
    }

    pub fn plan(&self, survey: &Survey) -> Result<Plan> {
        survey.check(self.action())?;
        match self {
            Self::Restart(names) => restart(survey, names),
            Self::Scale(counts) => scale(survey, counts),
            Self::Stop => stop(survey),
            Self::Start => Ok(start(survey)),
        }
    }
}

/// Returns the project's services, dependencies first.
fn in_order(survey: &Survey) -> Vec<&Service> {
    let mut services: Vec<_> = survey.existing.services.iter().collect();
    services.sort_by_key(|own| (survey.history.position(&own.spec.name), &own.spec.name));
    services
}

fn dependencies(survey: &Survey, service: &Service) -> Vec<String> {
    let recipe = survey.history.recipe.as_ref();
    let entry = recipe.and_then(|recipe| recipe.services.get(&service.spec.name));
    let all = entry.into_iter().flat_map(recipe::dependencies);
    all.map(|dependency| dependency.service).collect()
}

fn restart(survey: &Survey, names: &[String]) -> Result<Plan> {
    let (mut plan, is_named) = (Plan::default(), !names.is_empty());
    let mut restarted: Vec<&Service> = Vec::new();
    for old in in_order(survey) {
        let (name, short) = (&old.spec.name, survey.stack().short_name(&old.spec.name));
        match restart_obstacle(old, is_named) {
            _ if is_named && !names.contains(name) => {}
            Some(why) if is_named => {
                return Err(Error::message(format!(
                    "cannot restart {short}, which is {why}"
                )));
            }
            Some(why) => plan.notes.push(format!("Skipping {short}, which is {why}")),
            None => {
                let mut spec = old.spec.clone();
                pre_start::restart(&mut spec);
                let new = Box::new(Submission::new(Some(old), spec));
                plan.steps.extend(waits_before(survey, old, &restarted));
                plan.steps
                    .push(Step::Edit(new, format!("Restarting {short}")));
                restarted.push(old);
            }
        }
    }
    plan.steps.extend(
        restarted
            .iter()
            .map(|own| Step::Await(own.spec.name.clone(), Until::Ready)),
    );

    if plan.steps.is_empty() {
        plan.notes
            .push("the project has no service to restart".to_owned());
        return Err(Error::message(plan.notes.join("\n")));
    }
    Ok(plan)
}

/// Returns the waits for those of the `restarted` services that `service` may need in order to start.
fn waits_before(survey: &Survey, service: &Service, restarted: &[&Service]) -> Vec<Step> {
    let has_data = |own: &Service| mounts(&own.spec).iter().any(holds_data);
    let (declared, may_migrate) = (
        dependencies(survey, service),
        restart_obstacle(service, false).is_some(),
    );

    // Many projects do not declare that a service needs its database.
    let needed = restarted.iter().filter(|other| {
        may_migrate
            || declared.contains(&other.spec.name)
            || (has_data(other) && !has_data(service))
    });
    let waits = needed.map(|other| {
        let until = if may_migrate {
            Until::Ready
        } else {
            Until::usable(&other.spec)
        };
        Step::Await(other.spec.name.clone(), until)
    });
    waits.collect()
}

/// Returns why a service is not restarted. A possible migration runs again only if it is named.
fn restart_obstacle(service: &Service, is_named: bool) -> Option<&'static str> {
    let spec = &service.spec;
    let policy = spec.task_template.restart_policy.as_ref();
    let may_end = has_stopped(service) || policy.is_some_and(|policy| policy.condition == "none");

    if spec.mode.is_job() {
        Some("a job")
    } else if service.asleep || service.replicas() == Some(0) {
        Some(idle_reason(service))
    } else if may_end && !serves(spec) && !is_named {
        Some("possibly a one-time command; name it to restart it")
    } else {
        None
    }
}

fn scale(survey: &Survey, counts: &[(String, u64)]) -> Result<Plan> {
    let (mut plan, mut waits) = (Plan::default(), Vec::new());
    for (name, count) in counts {
        let short = survey.stack().short_name(name);
        let refusal = |why: &str| Error::message(format!("cannot scale {short}: {why}"));
        let old = survey
            .existing
            .service(name)
            .ok_or_else(|| refusal("it is not deployed"))?;
        if has_ended(survey, old) {
            return Err(refusal(&format!(
                "it is a one-time command that has ended, and a new replica would run it again. \
                 To do that: shoal project restart {short}"
            )));
        }
        let is_repeated = plan.steps.iter().any(|step| step.service() == Some(name));
        if let Some(why) =
            scale_obstacle(old, *count).or_else(|| is_repeated.then_some("it is named twice"))
        {
            return Err(refusal(why));
        }

        let (mut spec, before) = (old.spec.clone(), old.spec.mode.replicas().unwrap_or(1));
        spec.mode.replicated.get_or_insert_default().replicas = Some(*count);
        // An application may share its volume, so this is a hazard only for a database.
        let shared = mounts(&spec).iter().find(|own| {
            own.kind == "volume" && holds_data(own) && !own.read_only && !own.source.contains("{{")
        });
        if let Some(mount) = shared.filter(|_| before == 1 && *count > 1) {
            plan.notes.push(format!(
                "WARNING: all replicas of {short} write to {}, which most databases do not support",
                mount.source
            ));
        }

        let new = Box::new(Submission::new(Some(old), spec));
        plan.steps.push(Step::Edit(
            new,
            format!("Scaling {short} from {before} to {count}"),
        ));
        // The user may work on the data of the removed replicas next.
        waits.extend([
            Step::Await(name.clone(), Until::Ready),
            Step::AwaitSurplus {
                id: old.id.clone(),
                keeps_tasks: *count > 0,
            },
        ]);
    }

    plan.steps.extend(waits);
    Ok(plan)
}

/// Returns the plan that takes back `scaling`, which was planned for `before`.
pub(crate) fn scale_back(before: &Survey, scaling: &Plan, now: &Survey) -> Result<Plan> {
    let counts = scaling.steps.iter().filter_map(|step| {
        let old = &before.existing.service(&step.write()?.spec.name)?.spec;
        Some((old.name.clone(), old.mode.replicas()?))
    });
    scale(now, &counts.collect::<Vec<_>>())
}

fn scale_obstacle(service: &Service, count: u64) -> Option<&'static str> {
    let mode = &service.spec.mode;
    if mode.is_job() {
        Some("it is a job, and would run again")
    } else if mode.global.is_some() {
        Some("it is global, so it has one task on each node")
    } else if service.autoscale.is_some() && count > 0 && mode.replicas() != Some(0) {
        Some("autoscaling sets its replicas. Change its label shoal.autoscale, and deploy")
    } else {
        None
    }
}

/// Stops each service after those that depend on it. Commands that have ended stay as they are,
/// because the start would run them again.
fn stop(survey: &Survey) -> Result<Plan> {
    let wait = |service: &Service| Step::AwaitSurplus {
        id: service.id.clone(),
        keeps_tasks: false,
    };

    let (mut plan, mut stopping) = (Plan::default(), Vec::<&Service>::new());
    let mut services = in_order(survey);
    services.reverse();
    recipe::dependants_first(survey.history.recipe.as_ref(), &mut services, |own| {
        &own.spec.name
    });
    for old in services {
        let name = &old.spec.name;

        if old.spec.runs_when_updated() && has_task(survey, old) {
            return Err(Error::message(format!(
                "the job {name} is running: wait for it, or end it with shoal service rm {name}"
            )));
        }

        if old.spec.runs_when_updated() || has_ended(survey, old) {
            continue;
        }

        if !old.is_held() {
            plan.steps
                .push(Step::hold(Some(old), old.spec.clone(), Hold::Stopped));
        }
        stopping.push(old);
    }

    if stopping.is_empty() {
        return Err(Error::message("the project has no service to stop"));
    }
    plan.steps.extend(stopping.into_iter().map(wait));
    Ok(plan)
}

fn has_task(survey: &Survey, service: &Service) -> bool {
    let mut own = survey
        .tasks
        .iter()
        .filter(|task| task.service_id == service.id);
    own.any(|task| !task.status.state.is_terminal())
}

/// Returns whether the service is a one-time command that has run.
fn has_ended(survey: &Survey, service: &Service) -> bool {
    let spec = &service.spec;
    has_stopped(service)
        && !has_task(survey, service)
        && !serves(spec)
        && (runs_once(spec) || may_be_migration(spec) || survey.snapshot().has_completed(spec))
}

/// Also waits for the services that run already, so that a success means that the project runs.
fn start(survey: &Survey) -> Plan {
    let mut plan = Plan::default();
    resume(&mut plan, survey);
    // Services that start together may fail until their dependencies run.
    plan.steps.retain(|step| !matches!(step, Step::Await(..)));

    let mut awaited = in_order(survey);
    awaited.retain(|own| !has_ended(survey, own));
    for own in awaited
        .iter()
        .filter(|own| own.spec.mode.replicas() == Some(0))
    {
        let short = survey.stack().short_name(&own.spec.name);
        plan.notes.push(format!(
            "{short} is scaled to 0. To run it: shoal project scale {short}=1"
        ));
    }
    plan.steps.push(Step::AwaitRunning(
        awaited.iter().map(|own| own.id.clone()).collect(),
    ));
    plan
}

/// Adds the start of the stopped services that `plan` neither updates nor removes. They come first,
/// unless they depend on a service that it changes.
pub(crate) fn resume(plan: &mut Plan, survey: &Survey) {
    let changed = plan
        .steps
        .iter()
        .filter(|step| matches!(step, Step::Submit(_) | Step::Remove(_)));
    let mut pending: Vec<_> = changed
        .filter_map(Step::service)
        .map(str::to_owned)
        .collect();

    let (mut first, mut last, mut started) = (Vec::new(), Vec::new(), Vec::new());
    for old in in_order(survey) {
        let name = &old.spec.name;
        if !survey.existing.stopped.contains(name) || pending.contains(name) {
            continue;
        }

        let mut needed = dependencies(survey, old);
        let is_late = needed.iter().any(|other| pending.contains(other));
        needed.retain(|other| started.contains(&other));
        let wait = (!needed.is_empty()).then_some(Step::AwaitDependencies(needed));
        let steps = wait
            .into_iter()
            .chain([Step::release(old, old.spec.clone())]);

        // A kept service counts as settled, but this one must prove that it keeps running.
        plan.steps
            .retain(|step| !matches!(step, Step::Keep(kept) if kept.id == old.id));
        if is_late {
            let is_needed =
                |step: &Step| matches!(step, Step::Await(awaited, _) if awaited == name);
            let index = plan
                .steps
                .iter()
                .position(is_needed)
                .unwrap_or(plan.steps.len());
            plan.steps.splice(index..index, steps);
            pending.push(name.clone());
        } else {
            first.extend(steps);
            started.extend((old.spec.mode.replicas() != Some(0)).then_some(name));
        }
        last.push(Step::Await(name.clone(), Until::Ready));
    }

    plan.steps.splice(..0, first);
    plan.steps.extend(last);
}
