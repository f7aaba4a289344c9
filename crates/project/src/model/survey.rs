//! The facts from which every operation on a project is planned.

use shoal_api_types::wire::{Service, Task, Variable};
use shoal_types::object::project::{Action, Activity, Member, STOPPED_LABEL, from_labels};

use super::{
    existing::{Existing, Snapshot},
    held,
    history::History,
    spec::has_stopped,
    stack::Stack,
};
use crate::error::{Error, Result};

#[derive(Debug, Default)]
pub struct Survey {
    pub name: String,
    pub existing: Existing,
    pub tasks: Vec<Task>,
    pub history: History,
    /// `None` for a plan that must not use the stored variables.
    pub variables: Option<Vec<Variable>>,
    /// The services of all stacks that the caller can see, exactly as they are stored.
    pub all_services: Vec<Service>,
}

impl Survey {
    /// Gives stopped services the specs that they start with. A plan would otherwise miss the
    /// mounts and replicas that the stop has put aside.
    #[must_use]
    pub(crate) fn normalized(mut self) -> Self {
        let existing = &mut self.existing;
        for service in &mut existing.services {
            if service.spec.labels.contains_key(STOPPED_LABEL) {
                existing.stopped.insert(service.spec.name.clone());
                (service.spec, service.service_status) = (held::release(&service.spec), None);
            }
        }
        self
    }

    pub fn stack(&self) -> Stack<'_> {
        Stack(&self.name)
    }

    pub fn stored(&self) -> &[Variable] {
        self.variables.as_deref().unwrap_or_default()
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            services: self.existing.services.clone(),
            tasks: self.tasks.clone(),
        }
    }

    pub fn activity(&self) -> Activity {
        self.history.activity.clone()
    }

    /// Fails if the project's life cycle refuses `action`.
    pub fn check(&self, action: Action) -> Result {
        self.activity()
            .check(&self.name, action)
            .map_err(Error::Message)
    }
}

/// Returns the activity that the labels of the cluster's `services` give to the project `name`.
pub fn labelled_activity(name: &str, services: &[Service]) -> Activity {
    let members = services.iter().map(|service| Member {
        labels: &service.spec.labels,
        created_at: shoal_types::Timestamp(
            service
                .created_at
                .to_jiff()
                .and_then(|at| at.as_nanosecond().try_into().ok())
                .unwrap_or_default(),
        ),
        is_active: !(held::is_held(&service.spec)
            || service.spec.runs_when_updated()
            || has_stopped(service)),
    });
    from_labels(name, &members.collect::<Vec<_>>())
}

/// Fails if a service was created, updated or removed between `planned` and `now`.
pub fn check_unchanged(planned: &[Service], now: &[Service]) -> Result {
    let is_planned = |own: &Service| {
        planned
            .iter()
            .any(|other| other.id == own.id && other.version == own.version)
    };
    if now.len() == planned.len() && now.iter().all(is_planned) {
        Ok(())
    } else {
        Err(Error::Outdated)
    }
}
