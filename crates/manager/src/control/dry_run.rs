//! Applies a sequence of user requests to a private copy of the state, to find those that the cluster would refuse.

mod placement;

use std::{cmp::Reverse, collections::BTreeMap};

use rand::{RngExt, rng};
use shoal_raft_store::{Change, Command, State};
use shoal_transport::codec;
use shoal_types::{
    Id, NetworkId, ServiceId, Version,
    object::{AnyNamed, File, Named, NamedKind},
    spec::{Availability, NetworkSpec, ServiceSpec},
};

use super::{
    error::ControlError,
    network::create_network,
    routes,
    service::{before_mode_change, create_service},
    validate,
};
use crate::{
    projects::stacks::{self, LifetimeRequest},
    schedule::{Constraint, architecture, has_devices},
    volumes::groups::{self, GroupForecast},
};

/// Each method makes the checks of the [`Control`](super::Control) method of the same name.
pub struct DryRun {
    state: State,
}

impl DryRun {
    pub fn new(state: &State) -> Self {
        Self {
            state: state.clone(),
        }
    }

    /// The state after the requests that have succeeded.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the groups of the named services, with the homes that they would get.
    pub fn groups(&self, services: &[String]) -> Vec<GroupForecast> {
        groups::forecast(&self.state, services, &groups::Outlook::default())
    }

    /// Returns the volumes of the named services that would start without data.
    pub fn empty_volumes(&self, services: &[String]) -> Vec<String> {
        Vec::from_iter(groups::empty_volumes(&self.state, services))
    }

    /// Returns the architectures of the nodes that may run the service `name` with a suitable image,
    /// the most common first. Nodes that are down count, so that an outage changes no build.
    pub fn architectures(&self, name: &str) -> Vec<String> {
        let Some(spec) = self
            .state
            .service_named(name)
            .map(|service| &service.spec.task)
        else {
            return Vec::new();
        };
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for node in self.state.nodes() {
            if node.spec.availability != Availability::Drain
                && has_devices(node, spec)
                && Constraint::all_match(&spec.placement.constraints, node)
            {
                *counts.entry(architecture(node)).or_default() += 1;
            }
        }

        let mut names: Vec<String> = counts.keys().cloned().collect();
        names.sort_by_key(|name| Reverse(counts[name]));
        names
    }

    /// Gives `stack` the expiry that its lease would. [`stacks::lifetime`] reports a refusal.
    pub fn assume_lifetime(
        &mut self,
        stack: &str,
        request: LifetimeRequest,
    ) -> Result<(), ControlError> {
        let changes = stacks::renew(&self.state, stack, request, self.state.clock());
        changes
            .into_iter()
            .flatten()
            .try_for_each(|change| self.apply(change))
    }

    pub fn create_network(&mut self, spec: NetworkSpec) -> Result<(), ControlError> {
        let id = NetworkId::from_random(rng().random());
        self.apply(create_network(&self.state, id, spec)?)
    }

    pub fn create_service(&mut self, spec: ServiceSpec) -> Result<(), ControlError> {
        let id = ServiceId::from_random(rng().random());
        self.apply(create_service(&self.state, id, spec)?)
    }

    pub fn update_service(&mut self, id: ServiceId, spec: ServiceSpec) -> Result<(), ControlError> {
        let service = self.state.existing_service(id)?;
        let version = service.meta.version;
        validate::service(&self.state, Some(id), &spec)?;
        if let Some(first) = before_mode_change(&self.state, service, &spec, true)? {
            self.apply(first)?;
        }
        self.apply(Change::UpdateServiceSpec {
            id,
            version,
            spec: Box::new(spec),
        })?;
        // The forecast is about the service as it will run.
        self.apply(Change::SetServiceHeld { id, held: None })?;
        // No allocator runs here. Clearing the endpoint releases the ports that the service no longer publishes.
        self.apply(Change::SetServiceEndpoint {
            id,
            spec_version: self.state.existing_service(id)?.spec_version,
            endpoint: None,
            err: String::new(),
        })
    }

    pub fn remove_service(&mut self, id: ServiceId) -> Result<(), ControlError> {
        self.apply(Change::RemoveService { id })
    }

    /// Returns the id of the secret or config `name`, and creates an empty one with `labels` if there is none.
    pub fn assume<K: NamedKind<Body = File>>(
        &mut self,
        name: &str,
        labels: &BTreeMap<String, String>,
    ) -> Result<Id<K>, ControlError> {
        if let Some(object) = self.state.get_by_name::<K>(name) {
            return Ok(object.id);
        }
        let id = Id::from_random(rng().random());
        let mut object = Named::<K>::new(id, name, File::default());
        object.labels.clone_from(labels);
        self.apply(Change::create_named(object))?;
        Ok(id)
    }

    pub fn replace_named(&mut self, old: AnyNamed, new: AnyNamed) -> Result<(), ControlError> {
        routes::validate_replacement(&self.state, &new)?;
        let changes = Change::replace_named(old.meta().version, old, new);
        changes
            .into_iter()
            .try_for_each(|change| self.apply(change))
    }

    fn apply(&mut self, change: Change) -> Result<(), ControlError> {
        let level = codec::encode_into(&change, &mut Vec::new());
        let level = level.map_err(|error| ControlError::invalid("", error.to_string()))?;
        self.state.admit(level)?;
        let command = Command {
            at: self.state.clock(),
            changes: vec![change],
        };
        super::limits::admit(&self.state, &command)?;

        let version = Version(self.state.version().0 + 1);
        self.state.apply(version, &command)?;
        Ok(())
    }
}
