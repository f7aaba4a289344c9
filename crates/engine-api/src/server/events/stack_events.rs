//! Selects the events that a caller with a stack may see.

use std::{collections::HashSet, sync::Arc};

use shoal_manager::State;
use shoal_types::object::kind;

use crate::{
    server::{access::auth::Caller, backend::Backend},
    swarm::Membership,
    wire::Event,
};

pub(in crate::server) struct StackEvents {
    caller: Caller,
    membership: Arc<dyn Membership>,
    /// The IDs of the stack's objects. Docker's events of swarm objects have no labels, and the event of a removal arrives when
    /// the object has left the state.
    known: HashSet<String>,
}

impl StackEvents {
    pub(in crate::server) fn new(backend: &Backend, caller: Caller) -> Self {
        let mut events = Self {
            caller,
            membership: backend.membership.clone(),
            known: HashSet::new(),
        };
        if events.caller.stack().is_some() {
            events.refresh();
        }
        events
    }

    pub(in crate::server) fn contains(&mut self, event: &Event) -> bool {
        if self.caller.stack().is_none() {
            return true;
        }
        let id = &event.actor.id;
        match (event.kind.as_str(), event.action.as_str()) {
            ("gap", _) => true,
            ("container" | "task", _) => self.caller.sees(&event.actor.attributes),
            ("service" | "network" | "secret" | "config", _) if event.scope != "swarm" => false,
            ("service" | "network" | "secret" | "config", "remove") => self.known.remove(id),
            ("service" | "network" | "secret" | "config", action) => {
                if action == "create" {
                    self.refresh();
                }
                self.known.contains(id)
            }
            _ => false,
        }
    }

    fn refresh(&mut self) {
        if let Some(control) = self.membership.control() {
            add_ids(&control.local_state(), &self.caller, &mut self.known);
        }
    }
}

fn add_ids(state: &State, caller: &Caller, ids: &mut HashSet<String>) {
    let services = state.services().map(|o| (o.id.as_str(), &o.spec.labels));
    let networks = state.networks().map(|o| (o.id.as_str(), &o.spec.labels));
    let secrets = state.list::<kind::Secret>();
    let secrets = secrets.map(|o| (o.id.as_str(), &o.labels));
    let configs = state.list::<kind::Config>();
    let configs = configs.map(|o| (o.id.as_str(), &o.labels));
    for (id, labels) in services.chain(networks).chain(secrets).chain(configs) {
        if caller.sees(labels) {
            ids.insert(id.to_owned());
        }
    }
}
