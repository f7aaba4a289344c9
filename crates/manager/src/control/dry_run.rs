//! Applies a sequence of user requests to a private copy of the state, to find those that the cluster would refuse.

use std::collections::BTreeMap;

use rand::{RngExt, rng};
use shoal_raft_store::{Change, Command, Kind, State};
use shoal_types::{
    ConfigId, NetworkId, SecretId, ServiceId, Version,
    object::{Config, Meta, Secret},
    spec::{NetworkSpec, ServiceSpec},
};

use super::{ControlError, check_network_support, check_service, checked_network};
use crate::allocate;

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

    pub fn create_network(&mut self, spec: NetworkSpec) -> Result<(), ControlError> {
        check_network_support(&self.state, &spec)?;
        let id = NetworkId::from_random(rng().random());
        let network = checked_network(&self.state, &[], id, spec)?;
        self.apply(Change::CreateNetwork(Box::new(network)))
    }

    pub fn create_service(&mut self, spec: ServiceSpec) -> Result<(), ControlError> {
        check_service(&self.state, None, &spec)?;
        let id = ServiceId::from_random(rng().random());
        self.apply(allocate::creation(id, spec))
    }

    pub fn update_service(&mut self, id: ServiceId, spec: ServiceSpec) -> Result<(), ControlError> {
        let service = self.state.service(&id);
        let service = service.ok_or_else(|| ControlError::not_found(Kind::Service, id))?;
        let version = service.meta.version;
        check_service(&self.state, Some(id), &spec)?;
        self.apply(Change::UpdateServiceSpec {
            id,
            version,
            spec: Box::new(spec.clone()),
        })?;
        // No allocator runs here. Recreating the service releases the ports that it no longer publishes.
        self.remove_service(id)?;
        self.apply(allocate::creation(id, spec))
    }

    pub fn remove_service(&mut self, id: ServiceId) -> Result<(), ControlError> {
        self.apply(Change::RemoveService { id })
    }

    /// Returns the id of the secret `name`, and creates an empty secret if there is none.
    pub fn assume_secret(&mut self, name: &str) -> Result<SecretId, ControlError> {
        if let Some(secret) = self.state.secret_named(name) {
            return Ok(secret.id);
        }
        let id = SecretId::from_random(rng().random());
        self.apply(Change::CreateSecret(Box::new(Secret {
            id,
            meta: Meta::default(),
            name: name.to_owned(),
            labels: BTreeMap::new(),
            data: Vec::new(),
            templated: false,
        })))?;
        Ok(id)
    }

    /// Returns the id of the config `name`, and creates an empty config if there is none.
    pub fn assume_config(&mut self, name: &str) -> Result<ConfigId, ControlError> {
        if let Some(config) = self.state.config_named(name) {
            return Ok(config.id);
        }
        let id = ConfigId::from_random(rng().random());
        self.apply(Change::CreateConfig(Box::new(Config {
            id,
            meta: Meta::default(),
            name: name.to_owned(),
            labels: BTreeMap::new(),
            data: Vec::new(),
            templated: false,
        })))?;
        Ok(id)
    }

    fn apply(&mut self, change: Change) -> Result<(), ControlError> {
        let command = Command {
            at: self.state.clock(),
            changes: vec![change],
        };
        let version = Version(self.state.version().0 + 1);
        self.state.apply(version, &command)?;
        Ok(())
    }
}
