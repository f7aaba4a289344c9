//! Checks a deployment against the objects outside its project.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::{DataKind, Filters},
    wire::{Secret, Service},
};

use super::{context::Context, retry::concurrently};
use crate::{
    error::{Error, Result},
    model::{desired::Desired, existing::Existing, stack::Stack},
    plan::conflicts,
};

pub struct Deployment<'a> {
    pub cx: &'a Context,
    pub stack: Stack<'a>,
    pub desired: Desired,
}

impl Deployment<'_> {
    pub async fn read_outside(&self) -> Result<Outside> {
        let (secrets, configs, network_scopes, router_warning) = tokio::join!(
            self.external_data(DataKind::Secret),
            self.external_data(DataKind::Config),
            self.network_scopes(),
            self.router_warning(),
        );

        Ok(Outside {
            secrets: secrets?,
            configs: configs?,
            network_scopes: network_scopes?,
            router_warning,
        })
    }

    async fn external_data(&self, kind: DataKind) -> Result<Vec<Secret>> {
        let external = self.desired.external_data(kind);
        if external.is_empty() {
            return Ok(Vec::new());
        }

        let names = external
            .iter()
            .fold(Filters::default(), |names, name| names.with("name", *name));
        let mut found = self.cx.data_objects(kind, &names).await?;
        found.retain(|object| external.contains(object.spec.name.as_str()));
        Ok(found)
    }

    async fn network_scopes(&self) -> Result<Vec<(String, Option<String>)>> {
        let names = self.desired.external.iter();
        let names = names.filter(|name| shoal_compose::is_user_defined(name));
        let scopes = names.map(async |name| match self.cx.network(name).await {
            Err(error) if error.is_not_found() => Ok((name.clone(), None)),
            network => Ok((name.clone(), Some(network?.scope))),
        });
        concurrently(scopes).await.into_iter().collect()
    }

    /// Docker stores the labels of routes without effect.
    async fn router_warning(&self) -> Option<String> {
        self.desired.routes().next()?;
        let error = self.cx.router().await.err()?;
        (error.status() == Some(404)).then(|| {
            "WARNING: the daemon does not support routes, so their labels have no effect".to_owned()
        })
    }

    /// Fails if the deployment would stop halfway.
    pub fn check(
        &self,
        existing: &Existing,
        outside: &Outside,
        all_services: &[Service],
    ) -> Result {
        outside.check_networks()?;
        self.cx.notes(&outside.router_warning);
        for kind in DataKind::ALL {
            self.check_data(kind, existing)?;
        }

        self.cx.notes(conflicts::networks(
            &self.desired.networks,
            &existing.networks,
        ));
        let found = conflicts::find(&self.desired, existing, all_services);
        Error::all(found.into_iter().map(Error::message).collect())
    }

    fn check_data(&self, kind: DataKind, existing: &Existing) -> Result {
        for service in &self.desired.services {
            let files = match kind {
                DataKind::Secret => &service.secrets,
                DataKind::Config => &service.configs,
            };
            let mut targets = BTreeSet::new();
            if let Some(file) = files.iter().find(|file| !targets.insert(&file.target)) {
                let (service, kind, name) = (&service.spec.name, kind.singular(), &file.source);
                return Err(Error::message(format!(
                    "service {service}: duplicate {kind} target for {name} not allowed"
                )));
            }
        }

        let mut missing = self.desired.external_data(kind);
        missing.retain(|name| existing.data(kind, name).is_none());
        let kind = kind.singular();
        match missing.first() {
            Some(name) => Err(Error::message(format!(
                "{kind} {name:?} is declared as external, but could not be found. Create it before the stack is deployed: shoal {kind} create {name} FILE"
            ))),
            None => Ok(()),
        }
    }
}

/// The objects outside a stack that its deployment refers to, or may conflict with.
pub struct Outside {
    /// The external secrets that exist.
    secrets: Vec<Secret>,
    configs: Vec<Secret>,
    /// The scope of each external network, or `None` if it is missing.
    network_scopes: Vec<(String, Option<String>)>,
    /// The warning for a deployment with routes, if the daemon has no router.
    router_warning: Option<String>,
}

impl Outside {
    /// Adds the external secrets and configs to the stack's own.
    pub fn add_data(&self, existing: &mut Existing) {
        existing.secrets.extend(self.secrets.iter().cloned());
        existing.configs.extend(self.configs.iter().cloned());
    }

    fn check_networks(&self) -> Result {
        for (name, scope) in &self.network_scopes {
            let Some(scope) = scope else {
                return Err(Error::message(format!(
                    "network {name:?} is declared as external, but could not be found. You need to create a swarm-scoped network before the stack is deployed: shoal network create --driver overlay {name}"
                )));
            };
            if scope != "swarm" {
                return Err(Error::message(format!(
                    "network {name:?} is declared as external, but it is not in the right scope: {scope:?} instead of \"swarm\"; remove it, and create it with --driver overlay"
                )));
            }
        }
        Ok(())
    }
}
