//! Computes the steps that take a stack back to its state before a failed deployment.

use shoal_api_types::wire::{LostFact, Service, ServiceSpec, Task, TaskState};
use shoal_types::{behavior::LossKind, object::project::Hold};

use super::hazards::{self, view::View};
use crate::{
    model::{
        existing::Snapshot,
        hazard::Kind,
        history::History,
        places::{Storage, prefix_of, with_volumes_of},
        program,
        spec::{self, IMAGE, holds_data, mounts},
        step::{Plan, Step, Submission, Until},
    },
    translate::{migrated::edits, renames},
};

/// Returns the steps that restore `before`, or `None` if a first deployment has only created
/// services. Those stay, for their logs and for the next attempt.
///
/// `names` are the deployment's lasting services in its order. One-time commands are not restored,
/// because that would run them again.
pub fn undo(
    before: &Snapshot,
    now: &Snapshot,
    names: &[String],
    history: &History,
) -> Option<Plan> {
    undo_applications(before, now, names, history, &[])
}

/// Like [`undo`], if the specs do not show that `applications` are not databases. A fork lacks
/// their routes and ports.
pub(crate) fn undo_applications(
    before: &Snapshot,
    now: &Snapshot,
    names: &[String],
    history: &History,
    applications: &[String],
) -> Option<Plan> {
    let whole = restore_all(before, now, names, history, &[])?;

    // The new version may have converted the files, which the old one could then not read.
    let mut view = View::new(&now.services, &whole, history);
    view.storage = history.storage.filled();
    view.applications.extend(applications.iter().cloned());
    let mut kept = Vec::new();
    for hazard in hazards::find(&view)
        .iter()
        .filter(|hazard| matches!(hazard.kind, Kind::Downgrade | Kind::Upgrade))
    {
        let Some(old) = before.service(&hazard.service) else {
            continue;
        };
        if let Some(new) = successor(old, before, now, &history.storage)
            .filter(|new| now.is_healthy(new) && view.is_versioned_store(&new.spec))
        {
            kept.push((old, new));
        }
    }
    restore_all(before, now, names, history, &kept)
}

/// Like [`undo`], for a deployment that has `lost` these facts. A service that has opened other data
/// must not stay: it has converted no file, and its writes go to the wrong place.
pub(crate) fn undo_losses(
    before: &Snapshot,
    now: &Snapshot,
    names: &[String],
    history: &History,
    lost: &[LostFact],
) -> Option<Plan> {
    let (mut now, mut history) = (now.clone(), history.clone());
    for loss in lost.iter().filter(|loss| loss.kind == LossKind::Data) {
        // It may have opened the data of another mount.
        let count = lost
            .iter()
            .filter(|other| other.kind == loss.kind && other.service == loss.service)
            .count();
        let id = now
            .service(&loss.service)
            .filter(|own| history.storage.written(&own.spec).len() <= count)
            .map(|service| service.id.clone());
        now.tasks
            .retain(|task| Some(&task.service_id) != id.as_ref());
        history
            .records
            .resize(history.records.len().max(1), Default::default());
    }
    undo(before, &now, names, &history)
}

/// Returns the service that has the job of `old` after the deployment.
fn successor<'a>(
    old: &Service,
    before: &Snapshot,
    now: &'a Snapshot,
    storage: &Storage,
) -> Option<&'a Service> {
    now.service(&old.spec.name).or_else(|| {
        let specs = now.services.iter().map(|service| &service.spec);
        let created: Vec<_> = specs
            .filter(|spec| before.service(&spec.name).is_none())
            .collect();
        let old = with_volumes_of(old.spec.clone(), Some(old));
        now.service(
            &renames::pairs(&[&old], &created, &[], storage)
                .first()?
                .1
                .name,
        )
    })
}

/// Returns the update that gives `old` the image of `new`. The rest of its spec is restored,
/// because the other services return to the old name, network and passwords.
pub(crate) fn with_image_of(old: &ServiceSpec, new: &ServiceSpec) -> ServiceSpec {
    let mut spec = old.clone();
    if mounts(old)
        .iter()
        .filter(|mount| holds_data(mount))
        .all(|mount| {
            mounts(new)
                .iter()
                .any(|other| (&other.source, &other.target) == (&mount.source, &mount.target))
        })
    {
        new.image().clone_into(&mut spec.container_mut().image);
    } else {
        // The data is where the new mounts, variables and command together say.
        spec.task_template
            .container_spec
            .clone_from(&new.task_template.container_spec);
    }
    if let (Some(own), Some(other)) = (
        &mut spec.task_template.placement,
        &new.task_template.placement,
    ) {
        own.platforms.clone_from(&other.platforms);
    }

    for label in [IMAGE, program::BASE_LABEL] {
        spec.labels.remove(label);
        spec.labels.extend(
            new.labels
                .get(label)
                .map(|value| (label.to_owned(), value.clone())),
        );
    }
    spec
}

/// Returns the steps that follow a failed undo. Each service that was healthy with its new image in
/// `failed`, and has crashed since the undo, gets that version back.
pub(crate) fn redo(
    before: &Snapshot,
    failed: &Snapshot,
    now: &Snapshot,
    storage: &Storage,
) -> Plan {
    let (mut plan, mut waits) = (Plan::default(), Vec::new());
    for old in &before.services {
        let name = &old.spec.name;
        let (Some(new), Some(current)) =
            (successor(old, before, failed, storage), now.service(name))
        else {
            continue;
        };
        let mut later = now.tasks.iter().filter(|task| {
            task.service_id == current.id && failed.tasks.iter().all(|other| other.id != task.id)
        });
        if new.spec.image() == old.spec.image() || !failed.is_healthy(new) || !later.any(has_failed)
        {
            continue;
        }

        let spec = if new.spec.name == *name {
            new.spec.clone()
        } else {
            with_image_of(&current.spec, &new.spec)
        };
        plan.steps
            .push(Step::Submit(Box::new(Submission::new(Some(current), spec))));
        plan.notes.push(format!(
            "{name} keeps its new image, because the old one no longer starts."
        ));
        waits.push(Step::Await(name.clone(), Until::Ready));
    }
    plan.steps.extend(waits);
    plan
}

pub fn was_running(service: &Service) -> bool {
    service
        .service_status
        .as_ref()
        .is_some_and(|status| status.running_tasks > 0)
}

fn has_failed(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
}

/// `kept` has the old and the new version of each service that keeps its new image.
fn restore_all(
    before: &Snapshot,
    now: &Snapshot,
    names: &[String],
    history: &History,
    kept: &[(&Service, &Service)],
) -> Option<Plan> {
    let is_first = history.records.is_empty();
    let kept_spec = |old: &Service| {
        kept.iter()
            .find(|pair| pair.0.id == old.id)
            .map(|(old, new)| with_image_of(&old.spec, &new.spec))
    };

    let (mut created, mut updated) = (Vec::new(), Vec::new());
    for service in names.iter().rev().filter_map(|name| now.service(name)) {
        match before.service(&service.spec.name) {
            None if !now.has_completed(&service.spec) => created.push(service),
            Some(old) if old.version != service.version && !before.has_completed(&old.spec) => {
                updated.push((old, service));
            }
            _ => {}
        }
    }
    // The deployment does not record the stopped services that it has started, nor the servers that
    // it has turned into one-time commands.
    for old in &before.services {
        if let Some(new) = now
            .service(&old.spec.name)
            .filter(|_| !names.contains(&old.spec.name))
            && ((old.is_held() && !new.is_held())
                || (spec::runs_once(&new.spec)
                    && !spec::runs_once(&old.spec)
                    && !before.has_completed(&old.spec)))
        {
            updated.push((old, new));
        }
    }

    let removed = before.services.iter();
    let removed: Vec<_> = removed
        .filter(|old| now.service(&old.spec.name).is_none())
        .collect();
    // A server with `restart: "no"` is not among `names`, but its rename must be reversed too.
    let mut renamed = Vec::new();
    for old in &removed {
        if let Some(new) = successor(old, before, now, &history.storage)
            .filter(|_| was_running(old) && !old.spec.mode.is_job())
        {
            created.retain(|other| other.id != new.id);
            created.push(new);
            renamed.push(&old.id);
        }
    }
    if is_first && !created.is_empty() && updated.is_empty() && removed.is_empty() {
        return None;
    }

    // New services go first, because they may hold a route, port or volume of an old version.
    let (mut plan, mut awaited) = (Plan::default(), Vec::new());
    plan.remove(created, true);
    plan.await_stop(|new| {
        prefix_of(new).is_some() && removed.iter().any(|old| prefix_of(old) == prefix_of(new))
    });
    plan.notes.extend(kept.iter().map(|(old, _)| {
        format!(
            "{} keeps its new image, because the old one may be unable to read its data now.",
            old.spec.name
        )
    }));
    for (old, service) in updated {
        // Waiting for a version that did not run either would only delay the result.
        let is_awaited = was_running(old);
        awaited.extend(is_awaited.then_some(&old.spec.name));

        let mut spec = kept_spec(old);
        let mut marked = spec.clone().unwrap_or_else(|| old.spec.clone());
        let tried = now
            .tasks
            .iter()
            .filter(|task| task.status.state != TaskState::Rejected);
        let containers = tried.filter_map(|task| task.spec.container_spec.as_ref());
        if let Some(note) = edits::mark(&mut marked, containers.flat_map(|it| &it.mounts)) {
            plan.notes.push(format!("WARNING: {note}."));
            spec = Some(marked);
        }

        plan.steps.push(match spec {
            // The old version must not start on what the failed deployment has left.
            _ if old.is_held() => Step::hold(
                Some(service),
                spec.unwrap_or_else(|| old.spec.clone()),
                Hold::Stopped,
            ),
            Some(spec) if spec == service.spec => Step::Keep(Box::new(service.clone())),
            Some(spec) => Step::Submit(Box::new(Submission::new(Some(service), spec))),
            None => restore(old, service, is_awaited),
        });
    }
    for old in removed {
        let spec = &old.spec;
        if renamed.contains(&&old.id) || (!spec::runs_once(spec) && !before.has_completed(spec)) {
            awaited.push(&spec.name);
            let owner = Some(old).filter(|old| history.storage.has_anonymous_volumes(old));
            let spec = with_volumes_of(kept_spec(old).unwrap_or_else(|| spec.clone()), owner);
            plan.steps
                .push(Step::Submit(Box::new(Submission::new(None, spec))));
        }
    }

    let waits = awaited
        .into_iter()
        .map(|name| Step::Await(name.clone(), Until::Ready));
    plan.steps.extend(waits);
    Some(plan)
}

/// Prefers the cluster's rollback, which uses `rollback_config` and restores the credentials. It
/// would restore the wrong spec if another client has updated the service too.
fn restore(old: &Service, service: &Service, is_awaited: bool) -> Step {
    // The cluster may hide this label in a current spec, but not in a previous one.
    let unlabelled = |spec: &ServiceSpec| {
        let mut spec = spec.clone();
        spec.labels.remove(IMAGE);
        spec
    };

    let has_started = service.spec == old.spec;
    if has_started || service.previous_spec.as_ref().map(unlabelled) == Some(unlabelled(&old.spec))
    {
        return Step::Revert {
            service: Box::new(service.clone()),
            has_started,
            is_awaited,
        };
    }
    Step::Submit(Box::new(Submission::new(Some(service), old.spec.clone())))
}
