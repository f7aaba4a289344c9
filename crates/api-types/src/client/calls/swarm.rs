//! The endpoints of the swarm and its nodes, services, tasks, secrets and configs.

use shoal_types::object::project::Hold;

use crate::{
    client::{
        call::{Call, Client},
        editable::Editable,
        options::{DataKind, Filters, LogOptions},
        stream::LogFrames,
    },
    wire,
};

/// The swarm and its nodes.
impl Client {
    /// Returns the ID of the node.
    pub fn init_swarm(&self, request: &wire::InitRequest) -> Call<String> {
        self.post(&["swarm", "init"]).json(request).decode()
    }

    pub fn join_swarm(&self, request: &wire::JoinRequest) -> Call<()> {
        self.post(&["swarm", "join"]).json(request)
    }

    pub fn leave_swarm(&self, force: bool) -> Call<()> {
        self.post(&["swarm", "leave"]).flag("force", force)
    }

    /// Sets the cluster's time back to the leader's clock. Docker lacks this endpoint.
    pub fn reset_swarm_clock(&self) -> Call<()> {
        self.post(&["swarm", "reset-clock"])
    }

    pub fn swarm(&self) -> Call<wire::Swarm> {
        self.get(&["swarm"]).decode()
    }

    pub fn edit_swarm(&self) -> Call<Editable<wire::Swarm>> {
        self.swarm().editable()
    }

    pub fn update_swarm(&self, swarm: &Editable<wire::Swarm>) -> Call<()> {
        self.update(&["swarm", "update"], swarm.version, &swarm.modified_spec())
    }

    pub fn unlock_key(&self) -> Call<wire::UnlockKey> {
        self.get(&["swarm", "unlockkey"]).decode()
    }

    pub fn unlock_swarm(&self, key: &wire::UnlockKey) -> Call<()> {
        self.post(&["swarm", "unlock"]).json(key)
    }

    /// Returns the objects of a deployment that the cluster would refuse. Docker lacks this endpoint.
    pub fn check_deployment(&self, check: &wire::DeploymentCheck) -> Call<wire::DeploymentVerdict> {
        self.post(&["swarm", "check"]).json(check).decode()
    }

    pub fn nodes(&self, filters: &Filters) -> Call<Vec<wire::Node>> {
        self.get(&["nodes"]).filters(filters).decode()
    }

    pub fn node(&self, node: &str) -> Call<wire::Node> {
        self.get(&["nodes", node]).decode()
    }

    pub fn edit_node(&self, node: &str) -> Call<Editable<wire::Node>> {
        self.node(node).editable()
    }

    pub fn update_node(&self, node: &Editable<wire::Node>) -> Call<()> {
        self.update(
            &["nodes", &node.id, "update"],
            node.version,
            &node.modified_spec(),
        )
    }

    /// Performs the next step of a node's retirement. Docker lacks this endpoint.
    pub fn retire_node(
        &self,
        node: &str,
        request: &wire::RetireRequest,
        dry_run: bool,
    ) -> Call<wire::RetirePlan> {
        self.post(&["nodes", node, "retire"])
            .flag("dryRun", dry_run)
            .json(request)
            .decode()
    }

    /// Docker lacks this endpoint.
    pub fn balance_plan(&self) -> Call<wire::BalancePlan> {
        self.get(&["swarm", "balance"]).decode()
    }

    /// Starts to move a stateless task of a project. Docker lacks this endpoint.
    pub fn move_task(&self, task: &str, node: &str) -> Call<()> {
        self.post(&["tasks", task, "move"]).query("node", node)
    }

    pub fn remove_node(&self, node: &str, force: bool) -> Call<()> {
        self.delete(&["nodes", node]).flag("force", force)
    }
}

/// Services and tasks.
impl Client {
    /// Lists services. If `status` is true, each service includes its task counts.
    pub fn services(&self, filters: &Filters, status: bool) -> Call<Vec<wire::Service>> {
        self.get(&["services"])
            .filters(filters)
            .flag("status", status)
            .decode()
    }

    /// Inspects a service. If `defaults` is true, unset fields are filled with their default values.
    pub fn service(&self, service: &str, defaults: bool) -> Call<wire::Service> {
        self.get(&["services", service])
            .flag("insertDefaults", defaults)
            .decode()
    }

    pub fn create_service(
        &self,
        spec: &wire::ServiceSpec,
        auth: Option<&str>,
    ) -> Call<wire::ServiceCreated> {
        self.post(&["services", "create"])
            .json(spec)
            .registry_auth(auth)
            .decode()
    }

    pub fn edit_service(&self, service: &str) -> Call<Editable<wire::Service>> {
        self.service(service, false).editable()
    }

    /// Stores the edited spec. A service that is held stays held.
    pub fn update_service(&self, service: &Editable<wire::Service>) -> Call<wire::ServiceUpdated> {
        self.store_service(service, &service.modified_spec(), "keep")
    }

    /// Like [`Self::update_service`], but starts a service that is held.
    pub fn scale_service(&self, service: &Editable<wire::Service>) -> Call<wire::ServiceUpdated> {
        self.store_service(service, &service.modified_spec(), "release")
    }

    fn store_service(
        &self,
        service: &wire::Service,
        spec: &impl serde::Serialize,
        on_hold: &str,
    ) -> Call<wire::ServiceUpdated> {
        self.update(&["services", &service.id, "update"], service.version, spec)
            .query("hold", service.held.map_or("", |_| on_hold))
            .decode()
    }

    /// Ends the tasks of a service, and gives its project the `hold`. This needs the project's lease.
    pub fn hold_service(&self, service: &str, hold: &Hold) -> Call<()> {
        self.post(&["services", service, "hold"]).json(hold)
    }

    /// The inverse of [`Self::hold_service`]. The project's hold ends with its last held service.
    pub fn release_service(&self, service: &str) -> Call<()> {
        self.delete(&["services", service, "hold"])
    }

    /// Replaces the whole spec of `service`, and starts it if it is held. Use [`Self::update_service`] to change a part of it.
    pub fn replace_service(
        &self,
        service: &wire::Service,
        spec: &wire::ServiceSpec,
    ) -> Call<wire::ServiceUpdated> {
        self.store_service(service, spec, "release")
    }

    /// Replaces a service's registry credentials without an update. Docker lacks this endpoint.
    pub fn set_registry_auth(
        &self,
        service: &wire::Service,
        auth: &str,
    ) -> Call<wire::RegistryAuthSet> {
        self.post(&["services", &service.id, "registry-auth"])
            .query("version", service.version.index.to_string())
            .registry_auth(Some(auth))
            .decode()
    }

    /// Starts a run of a scheduled job.
    pub fn run_service(&self, service: &str) -> Call<wire::RunStarted> {
        self.post(&["services", service, "run"]).decode()
    }

    /// The lists are empty unless the service has a cluster image. Docker lacks this endpoint.
    pub fn image_copies(&self, service: &str) -> Call<wire::ImageCopies> {
        self.get(&["services", service, "image-copies"]).decode()
    }

    pub fn remove_service(&self, service: &str) -> Call<()> {
        self.delete(&["services", service])
    }

    pub fn service_logs(&self, service: &str, options: &LogOptions) -> Call<LogFrames> {
        self.logs(&["services", service, "logs"], options)
    }

    pub fn tasks(&self, filters: &Filters) -> Call<Vec<wire::Task>> {
        self.get(&["tasks"]).filters(filters).decode()
    }

    pub fn task(&self, task: &str) -> Call<wire::Task> {
        self.get(&["tasks", task]).decode()
    }

    pub fn task_logs(&self, task: &str, options: &LogOptions) -> Call<LogFrames> {
        self.logs(&["tasks", task, "logs"], options)
    }
}

/// Secrets and configs.
impl Client {
    pub fn data_objects(&self, kind: DataKind, filters: &Filters) -> Call<Vec<wire::Secret>> {
        self.get(&[kind.plural()]).filters(filters).decode()
    }

    pub fn data_object(&self, kind: DataKind, name: &str) -> Call<wire::Secret> {
        self.get(&[kind.plural(), name]).decode()
    }

    pub fn create_data_object(
        &self,
        kind: DataKind,
        spec: &wire::SecretSpec,
    ) -> Call<wire::Created> {
        self.post(&[kind.plural(), "create"]).json(spec).decode()
    }

    pub fn replace_data_object(
        &self,
        kind: DataKind,
        object: &wire::Secret,
        spec: &wire::SecretSpec,
    ) -> Call<()> {
        self.update(&[kind.plural(), &object.id, "update"], object.version, spec)
    }

    pub fn remove_data_object(&self, kind: DataKind, name: &str) -> Call<()> {
        self.delete(&[kind.plural(), name])
    }
}
