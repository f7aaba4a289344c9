//! Applies commands to the state. Each kind of object has a file with its preconditions and effects.

mod clock;
mod cluster;
mod hold;
mod named;
mod network;
mod node;
mod project;
mod run;
mod service;
mod task;
mod transaction;
mod volume;

use shoal_types::{Version, object::Kind};

use self::transaction::Transaction;
use super::State;
use crate::{Applied, Change, Command, ObjectChange, Rejection};

impl State {
    /// Applies the command that was committed at `version`, and returns the changed objects. The state is at `version`
    /// afterwards, even if the command is rejected.
    pub fn apply(
        &mut self,
        version: Version,
        command: &Command,
    ) -> Result<(Applied, Vec<ObjectChange>), Rejection> {
        self.version = version;
        // Leaders' clocks differ and can jump. Stored timestamps move forward, except in a reset.
        self.clock = self.clock.max(command.at);
        let mut transaction = Transaction::new(self, command.changes.len());
        for change in &command.changes {
            if let Err(rejection) = apply_change(&mut transaction, change) {
                transaction.roll_back();
                return Err(rejection);
            }
        }
        Ok((Applied { version }, transaction.commit()))
    }

    /// Advances the version for a commit that holds no command, such as a membership change.
    pub fn skip_to(&mut self, version: Version) {
        self.version = version;
    }
}

fn apply_change(tx: &mut Transaction<'_>, change: &Change) -> Result<(), Rejection> {
    if change.concerns_project() && !tx.stores_projects() {
        cluster::update_status(tx, |cluster| cluster.extensions.stores_projects = true);
    }

    match change {
        Change::CreateCluster(cluster) => cluster::create(tx, cluster)?,
        Change::UpdateCluster { version, cluster } => cluster::update(tx, *version, cluster)?,
        Change::RaiseFeatureLevel(level) => cluster::raise_feature_level(tx, *level)?,
        Change::ResetClock(to) => clock::reset(tx, *to),

        Change::CreateNode(node) => node::create(tx, node)?,
        Change::UpdateNodeSpec { id, version, spec } => node::update_spec(tx, *id, *version, spec)?,
        Change::SetNodeStatus { id, status } => {
            node::update(tx, *id, |node| node.status.clone_from(status))?;
        }
        Change::SetNodeDescription { id, description } => {
            node::update(tx, *id, |node| node.description.clone_from(description))?;
        }
        Change::SetNodeManager { id, manager } => node::set_manager(tx, *id, manager)?,
        Change::SetNodeContainers { id, containers } => node::set_containers(tx, *id, containers)?,
        Change::SetRouterAddresses { id, addresses } => {
            node::set_router_addresses(tx, *id, addresses)?;
        }
        Change::RemoveNode { id } => node::remove(tx, *id)?,

        Change::CreateService { id, spec } => service::create(tx, *id, spec, None)?,
        Change::CreateServiceWith { id, spec, endpoint } => {
            service::create(tx, *id, spec, Some(endpoint))?;
        }
        Change::ImportService(imported) => service::import(tx, imported)?,
        Change::UpdateServiceSpec { id, version, spec } => {
            service::update_spec(tx, *id, *version, spec)?;
        }
        Change::RollbackService {
            id,
            version,
            update,
        } => service::roll_back(tx, *id, *version, update)?,
        Change::SetServiceEndpoint {
            id,
            spec_version,
            endpoint,
            err,
        } => service::set_endpoint(tx, *id, *spec_version, endpoint, err)?,
        Change::SetServiceUpdate {
            id,
            spec_version,
            update,
        } => service::set_update_status(tx, *id, *spec_version, update)?,
        Change::StepRuns { id, step } => service::step_runs(tx, *id, *step)?,
        Change::SetServiceAsleep {
            id,
            spec_version,
            asleep,
        } => service::set_asleep(tx, *id, *spec_version, *asleep)?,
        Change::ScaleService {
            id,
            spec_version,
            replicas,
        } => service::scale(tx, *id, *spec_version, *replicas)?,
        Change::SetRegistryAuth { id, version, auth } => {
            service::set_registry_auth(tx, *id, *version, auth)?;
        }
        Change::RemoveService { id } => service::remove(tx, *id)?,

        Change::EditProject {
            name,
            version,
            fields,
        } => project::edit(tx, name, *version, fields)?,
        Change::SetServiceHeld { id, held } => hold::set(tx, *id, *held)?,
        Change::MigrateService {
            id,
            version,
            spec,
            previous,
            held,
        } => hold::migrate(tx, *id, *version, spec, previous.as_deref(), *held)?,

        Change::CreateTask(task) => task::create(tx, task)?,
        Change::AllocateTask { id, attachments } => task::allocate(tx, *id, attachments)?,
        Change::AssignTask { id, node, generic } => task::assign(tx, *id, *node, generic, &[])?,
        Change::AssignTaskWithVolumes {
            id,
            node,
            generic,
            volumes,
        } => task::assign(tx, *id, *node, generic, volumes)?,
        Change::Volume(change) => volume::change(tx, change)?,
        Change::ExplainTask { id, err } => task::explain(tx, *id, err)?,
        Change::SetTaskDesired { id, desired } => task::set_desired(tx, *id, *desired),
        Change::SetTaskStatus {
            id,
            reporter,
            status,
        } => task::set_status(tx, *id, *reporter, status),
        Change::RemoveTask { id } => task::remove(tx, *id),

        Change::CreateNetwork(network) => network::create(tx, network)?,
        Change::RemoveNetwork { id } => network::remove(tx, *id, false)?,
        Change::RemoveIngress { id } => network::remove(tx, *id, true)?,

        Change::CreateNamed(object) => named::create(tx, object.clone())?,
        Change::CreateSecret(secret) => named::create(tx, (**secret).clone().into())?,
        Change::CreateConfig(config) => named::create(tx, (**config).clone().into())?,
        Change::UpdateNamed { version, object } => named::update(tx, *version, object.clone())?,
        Change::UpdateSecretLabels {
            id,
            version,
            labels,
        } => named::set_labels(tx, *id, *version, labels)?,
        Change::UpdateConfigLabels {
            id,
            version,
            labels,
        } => named::set_labels(tx, *id, *version, labels)?,
        Change::RemoveNamed { kind, id } => named::remove(tx, *kind, *id)?,
        Change::UseLease { id, creates } => named::use_lease(tx, *id, *creates)?,
        Change::RemoveSecret { id } => named::remove(tx, Kind::Secret, id.erase())?,
        Change::RemoveConfig { id } => named::remove(tx, Kind::Config, id.erase())?,
    }
    Ok(())
}
