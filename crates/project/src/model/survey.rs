//! The facts from which every operation on a project is planned.

use shoal_api_types::wire::{Service, Task, Variable};
use shoal_types::{
    object::project::{Action, Activity, Held, Hold, Members},
    spec::stack_of,
};

use super::{
    existing::{Existing, Snapshot},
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
    /// The services of all stacks that the caller can see.
    pub all_services: Vec<Service>,
}

impl Survey {
    /// Notes the stopped services. A plan sees them without a status, because they lack their tasks
    /// on purpose.
    #[must_use]
    pub(crate) fn normalized(mut self) -> Self {
        let existing = &mut self.existing;
        for service in &mut existing.services {
            if service.held == Some(Held::Stopped) {
                existing.stopped.insert(service.spec.name.clone());
                service.service_status = None;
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
        let activity = self.activity();
        activity.check(&self.name, action).map_err(Error::Message)?;

        let is_stopped = matches!(activity, Activity::Stopped | Activity::PartlyStopped);
        if is_stopped || matches!(action, Action::Stop | Action::Rename) {
            self.history.check_holds()?;
        }
        Ok(())
    }
}

/// Returns the hold of the project `name`, as its services among `services` show it.
pub fn hold_of<'a>(name: &str, services: &'a [Service]) -> Option<&'a Hold> {
    let mut own = services
        .iter()
        .filter(|own| stack_of(&own.spec.labels) == Some(name));
    own.find_map(|own| own.hold.as_ref())
}

/// Counts the services of the project `name`, or none unless it has `hold`.
pub(crate) fn members_under(hold: &Hold, name: &str, services: &[Service]) -> Members {
    let mut members = Members::default();
    for own in services {
        if stack_of(&own.spec.labels) == Some(name) && own.hold.as_ref() == Some(hold) {
            let is_idle = own.is_held() || own.spec.runs_when_updated() || has_stopped(own);
            members.count += 1;
            members.held += usize::from(own.held.is_some());
            members.active += usize::from(!is_idle);
        }
    }
    members
}

/// Returns the activity that its hold gives to the project `name`. `services` are those of the cluster.
pub fn held_activity(name: &str, services: &[Service]) -> Activity {
    hold_of(name, services).map_or(Activity::Idle, |hold| {
        hold.activity(name, &|name| members_under(hold, name, services))
    })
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
