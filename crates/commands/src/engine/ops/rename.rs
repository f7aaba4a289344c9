//! Performs the steps of a rename through the API.

use std::time::Duration;

use shoal_api_types::{
    client::{Client, DataKind},
    wire::{
        DeploymentDetails, LeaseRelease, LeaseSpec, Map, NetworkCreate, Service, ServiceSpec,
        VariableUpdate,
    },
};
use shoal_compose::variables::{Uses, find};
use shoal_types::project_files::{self, Update};

use super::adopt;
use crate::{
    engine::{
        error::{CliError, Result},
        model::{
            desired::DesiredService,
            held::{self, Hold, Phase},
            pre_start,
            spec::{is_shipped, mounts},
            stack::{NAMESPACE, Stack},
            step::Submission,
        },
        plan::rename::{
            facts::{Facts, Side},
            names::Names,
        },
        run::{
            stopped::{DownNodes, until_ended},
            volumes,
            wait::Wait,
        },
        translate::route_order,
    },
    output::{self, Terminal},
    project::rename::read,
    service::lookup,
    session::Session,
};

const STOP_TIMEOUT: Duration = Duration::from_mins(5);

pub(crate) struct Steps<'a> {
    session: &'a Session,
    api: &'a Client,
    with_registry_auth: bool,
}

impl<'a> Steps<'a> {
    pub(crate) fn new(session: &'a Session, with_registry_auth: bool) -> Self {
        Self {
            session,
            api: &session.api,
            with_registry_auth,
        }
    }

    pub(crate) async fn rename(&self, facts: &mut Facts) -> Result {
        let images = self.copy_project_files(facts).await?;
        if !facts.is_copied() {
            self.claim(facts).await?;
            self.stop(&facts.old, &facts.new.name).await?;
            read(self.api, facts).await?;
            self.copy(facts).await?;
            read(self.api, facts).await?;
        }

        let names = Names {
            images,
            ..facts.names()
        };
        for old in facts.old.lasting() {
            let spec = complete(&held::release(&old.spec), facts, &names);
            if let Some(new) = facts.new.existing.service(&spec.name)
                && Hold::of(&new.spec).is_some_and(|hold| hold.phase == Phase::Copying)
            {
                self.update(new, &held::hold(&spec, &facts.old.name, Phase::Copied))
                    .await?;
            }
        }
        self.start(&facts.new.name).await
    }

    pub(crate) async fn undo(&self, facts: &Facts) -> Result {
        self.stop(&facts.new, &facts.old.name).await?;
        self.start(&facts.old.name).await
    }

    /// Returns the new ID of each files image. This changes nothing that a service uses.
    async fn copy_project_files(&self, facts: &Facts) -> Result<Map> {
        let specs: Vec<_> = facts
            .old
            .lasting()
            .map(|old| held::release(&old.spec))
            .collect();
        let mut images = Map::new();
        for mount in specs.iter().flat_map(mounts) {
            let labels = mount.volume_options.clone().unwrap_or_default().labels;
            let Some(id) = project_files::image_in(&labels).filter(|id| !images.contains_key(*id))
            else {
                continue;
            };

            let is_seed = !is_shipped(mount) && Update::of(&labels).is_none();
            match self
                .api
                .store_project_files(&facts.new.name, "")
                .query("copy", id)
                .await
            {
                // The initial content of a filled volume is no longer needed.
                Err(error) if error.is_not_found() && is_seed => {}
                Err(error) if error.is_not_found() => {
                    return Err(CliError::message(format!(
                        "this manager lacks the files for {}: use another manager, or run shoal deploy first",
                        mount.target
                    )));
                }
                copied => images.extend([(id.to_owned(), copied?.id)]),
            }
        }
        Ok(images)
    }

    /// Creates the new services, whose IDs are part of the names of anonymous volumes.
    async fn claim(&self, facts: &Facts) -> Result {
        let names = facts.names();
        for old in facts.old.lasting() {
            let mut spec = ServiceSpec {
                name: names.service(&old.spec).name,
                labels: [(NAMESPACE.to_owned(), names.stack.clone())].into(),
                mode: old.spec.mode.clone(),
                ..ServiceSpec::default()
            };
            old.spec.image().clone_into(&mut spec.container_mut().image);

            if facts.new.existing.service(&spec.name).is_none() {
                self.api
                    .create_service(&held::hold(&spec, &facts.old.name, Phase::Copying), None)
                    .await?;
            }
        }
        Ok(())
    }

    /// Holds the services in favour of the project `other`, and waits until no task can write.
    async fn stop(&self, side: &Side, other: &str) -> Result {
        output::line(format!("Stopping {}", side.name))?;
        let specs = side.lasting().map(|service| service.spec.clone());
        for spec in in_order(specs).rev() {
            if let Some(service) = side.existing.service(&spec.name) {
                let phase = match Hold::of(&spec).map(|hold| hold.phase) {
                    Some(Phase::Copying | Phase::Cancelled) => Phase::Cancelled,
                    _ => Phase::Replaced,
                };
                self.update(service, &held::hold(&spec, other, phase))
                    .await?;
            }
        }

        let wait = Wait::within(&Terminal, STOP_TIMEOUT);
        until_ended(self.api, wait, &side.name, DownNodes::Awaited, &|_| true)
            .await
            .map(drop)
    }

    async fn copy(&self, facts: &Facts) -> Result {
        let (api, names, existing) = (self.api, facts.names(), &facts.old.existing);
        for network in missing_networks(facts, &names) {
            api.create_network(&network).await?;
        }
        let update = api.update_variables(&names.stack, &VariableUpdate::default());
        update.query("copy", &facts.old.name).await?;

        for (kind, files) in DataKind::ALL
            .into_iter()
            .zip([&existing.secrets, &existing.configs])
        {
            for file in files {
                let name = names.files.get(&file.spec.name);
                if let Some(name) =
                    name.filter(|name| facts.new.existing.data(kind, name).is_none())
                {
                    let mut spec = file.spec.clone();
                    spec.name.clone_from(name);
                    names.relabel(&mut spec.labels);
                    api.create_data_object(kind, &spec)
                        .query("copy", &file.id)
                        .await?;
                }
            }
        }

        for (from, to) in facts.copies(&names) {
            let name = &from.name;
            let to = to.ok_or_else(|| {
                CliError::message(format!("the new service of volume {name} was removed"))
            })?;
            if !facts.has_volume(&to) {
                output::line(format!("Copying volume {name}"))?;
                volumes::copy(api, from, &to, &names.stack).await?;
            }
        }
        self.copy_aliases(facts, &names).await
    }

    /// The cluster takes aliases from the start of a deployment.
    async fn copy_aliases(&self, facts: &Facts, names: &Names) -> Result {
        if facts.aliases.is_empty() {
            return Ok(());
        }

        let data = facts
            .aliases
            .iter()
            .map(|entry| names.alias(entry))
            .collect();
        let spec = LeaseSpec {
            name: names.stack.clone(),
            details: Some(DeploymentDetails {
                data,
                ..DeploymentDetails::default()
            }),
            ..LeaseSpec::default()
        };
        let lease = self.api.create_lease(&spec).await?;
        self.api
            .release_lease(&lease.id, &LeaseRelease::default())
            .await?;
        Ok(())
    }

    /// Releases the held services, waits for them, and records them as a deployment.
    async fn start(&self, stack: &str) -> Result {
        output::line(format!("Starting {stack}"))?;
        let filters = Stack(stack).filters();
        let services = self.api.services(&filters, false).await?;
        for spec in in_order(services.iter().map(|service| held::release(&service.spec))) {
            let current = self.api.service(&spec.name, false).await?;
            self.update(&current, &held::release(&current.spec)).await?;
        }

        adopt::finish(&self.session.for_stack(stack), stack, "project rename").await?;
        held::check(stack, &self.api.services(&filters, false).await?)
    }

    async fn update(&self, service: &Service, spec: &ServiceSpec) -> Result {
        if service.spec != *spec {
            let auth = lookup::registry_auth(self.session, spec, self.with_registry_auth)?;
            self.api
                .replace_service(service, spec)
                .registry_auth(auth.as_deref())
                .await?;
        }
        Ok(())
    }
}

/// Returns the new spec with the IDs of the copied objects.
fn complete(old: &ServiceSpec, facts: &Facts, names: &Names) -> ServiceSpec {
    let new = &facts.new;
    let variable = |name: &str| {
        new.variables
            .iter()
            .find(|v| v.secret_name == name)
            .map(|v| v.id.clone())
    };
    let mut spec = Submission::new(None, names.service(old)).bind(|kind, name| {
        variable(name).or_else(|| Some(new.existing.data(kind, name)?.id.clone()))
    });

    let mut uses = Uses::of(&spec);
    for (name, id) in uses.applied.iter_mut().filter(|(_, id)| !id.is_empty()) {
        let copy = find(&new.variables, "", name);
        *id = copy.map(|copy| copy.id.clone()).unwrap_or_default();
    }
    uses.store(&mut spec);
    pre_start::keep_success(old, &mut spec, &new.existing.networks);
    spec
}

pub(crate) fn missing_networks(facts: &Facts, names: &Names) -> Vec<NetworkCreate> {
    let all = &facts.new.existing.networks;
    let wanted = all.iter().filter_map(|network| names.network(network));
    wanted
        .filter(|new| all.iter().all(|network| network.name != new.name))
        .collect()
}

/// Puts each service behind those that its routes need.
pub(crate) fn in_order(
    specs: impl Iterator<Item = ServiceSpec>,
) -> impl DoubleEndedIterator<Item = ServiceSpec> {
    let desired = specs.map(|spec| DesiredService {
        spec,
        ..DesiredService::default()
    });
    let mut services = desired.collect();
    route_order::apply(&mut services, &[]);
    services.into_iter().map(|service| service.spec)
}
