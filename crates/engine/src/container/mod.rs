//! The operations on one container. Each is idempotent and works in any state; [`crate::driver`] puts them in order.

pub mod apparmor;
pub mod cdi;
pub(crate) mod error;
pub mod health;
pub mod make;
mod oci;
pub mod ports;
pub(crate) mod reporter;
pub mod runtimes;
pub mod signal;
pub(crate) mod sources;
pub mod stand_ins;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Weak},
};

use crate::error::EngineError;
use shoal_image::{Image, Lease, ProgressSink, RegistryAuth};
use shoal_network::{ContainerEndpoints, Endpoint};
use shoal_runtime::{
    ContainerFile, CreateError, CreateRequest, ExitStatus, Keep, OperationError, Phase, Runtime,
    Signal, StartError, Started,
};
use shoal_types::{
    ContainerId,
    spec::{ContainerSpec, LogDriver},
    text::error_chain,
};
use tokio::time::Instant;
use tracing::warn;

pub use self::{error::StepError, reporter::Reporter};
use self::{
    make::context::{ImageDefaults, NodeContext, NodeFiles, RunContext},
    ports::{Held, PortError},
};
use crate::{
    blueprint::{Blueprint, MountSource, NetworkMode, PortBinding},
    engine::{Engine, Inner},
    events::{EventKind, Subject},
    image_config::{image_config, image_labels},
    log_drivers::{JobState, LogSource},
    spawn::blocking,
    tools::Tools,
};

/// A container of this node, with the addresses and ports that it holds.
pub struct Container {
    tools: Arc<Tools>,
    engine: Weak<Inner>,
    id: ContainerId,
    pub events: Reporter,
    /// The endpoints that this daemon attached.
    attached: Option<ContainerEndpoints>,
    /// The addresses were released. They must not be released twice, because another container may have them by now.
    detached: bool,
    /// The reservation of the published host ports.
    held: Option<Arc<Held>>,
    /// Its writable mounts, if this daemon created it.
    written: Vec<crate::blueprint::MountPoint>,
    /// The supervisor is known not to have the container, because its ID is new or this handle has
    /// deleted it. An inspection cannot tell: it omits a container that is still being created.
    pub(crate) is_absent: bool,
}

impl Container {
    /// Returns a handle to a container that may or may not exist. `detached` is set if its addresses were already released.
    pub fn new(engine: &Engine, subject: Subject, detached: bool) -> Self {
        let tools = engine.inner.tools.clone();
        Self {
            id: subject.id,
            events: Reporter::new(subject, Some(tools.events.sender())),
            tools,
            engine: Arc::downgrade(&engine.inner),
            attached: None,
            detached,
            held: None,
            written: Vec::new(),
            is_absent: false,
        }
    }

    /// Returns a handle to a container that emits no events.
    pub(crate) fn unlisted(engine: &Engine, id: ContainerId) -> Self {
        let subject = Subject {
            id,
            name: id.short().to_owned(),
            image: String::new(),
            labels: BTreeMap::new(),
            networks: Vec::new(),
            volumes: Vec::new(),
        };
        Self {
            events: Reporter::new(subject.clone(), None),
            ..Self::new(engine, subject, false)
        }
    }

    pub fn id(&self) -> ContainerId {
        self.id
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.tools.runtime
    }

    /// Returns the container's phase, or `None` if it does not exist, and whether it is paused.
    pub async fn inspect(&self) -> Result<(Option<Phase>, bool), StepError> {
        if self.is_absent {
            return Ok((None, false));
        }
        let state = self.tools.runtime.state(self.id.as_str()).await;
        let state = state.map_err(StepError::transient)?;
        Ok(state.map_or((None, false), |state| (Some(state.phase), state.paused)))
    }

    /// Leases the image `name`, and pulls it first if the node does not have it.
    pub async fn image(
        &self,
        name: &str,
        auth: Option<&str>,
        progress: ProgressSink,
    ) -> Result<Lease, StepError> {
        let (images, id) = (&self.tools.images, self.id.as_str());
        if let Ok(image) = images.lease(name, id).await {
            return Ok(image);
        }
        let auth = auth.map(RegistryAuth::from_header).transpose();
        let auth = auth.map_err(StepError::permanent)?.flatten();
        let began = Instant::now();
        let pulled = images.pull_for_task(name, auth, progress);
        let pulled = pulled.await.map_err(|error| {
            let error = shoal_types::text::without_error_numbers(&error_chain(&error));
            StepError::Permanent(format!(
                "{}{name}: {error}",
                shoal_types::TaskStatus::NO_IMAGE
            ))
        })?;
        self.report_pull(name, &pulled, began);
        // If the image was removed since the pull, the next attempt pulls it again.
        let lease = images.lease(pulled.id.as_str(), id).await;
        lease.map_err(StepError::transient)
    }

    /// Emits the event for a pull that started at `began`, unless a concurrent pull of `name` has emitted it.
    pub fn report_pull(&self, name: &str, image: &Image, began: Instant) {
        if self.tools.events.is_new_pull(name, began) {
            let labels = image_labels(Some(image));
            self.events.emit(EventKind::Pulled { labels });
        }
    }

    /// Creates the container and the sources of its mounts, without starting it. Call [`Self::attach`] afterwards.
    pub async fn create(
        &mut self,
        blueprint: &Blueprint,
        image: &Image,
        context: RunContext,
        files: Vec<ContainerFile>,
        endpoints: &ContainerEndpoints,
    ) -> Result<(), StepError> {
        let filled = self.tools.stand_ins.fill(blueprint);
        let blueprint = filled.as_ref().unwrap_or(blueprint);
        if self.tools.stand_ins.has_logs(blueprint)
            && let Some(inner) = self.engine.upgrade()
        {
            Box::pin(Engine { inner }.create_log_view()).await?;
            if let Some(path) = self.tools.stand_ins.escape(blueprint) {
                let path = path.display();
                return Err(StepError::Permanent(format!(
                    "cannot mount {path}: name a path without links or \"..\""
                )));
            }
        }

        let with_images = self.with_images(blueprint).await?;
        let blueprint = with_images.as_ref().unwrap_or(blueprint);
        self.provide_volumes(blueprint).await?;
        self.written = blueprint.written_mounts().cloned().collect();
        let node = self.tools.node_context(blueprint).await?;
        let defaults = ImageDefaults::of(image, self.tools.images.layers_dir().to_owned());
        let volumes = &self.tools.volumes;
        let request = make::request(blueprint, &defaults, &node, volumes, context, files);
        let mut request = request.map_err(StepError::permanent)?;
        self.set_up_logging(blueprint.log.as_ref(), &mut request, image)?;
        self.create_sandbox(blueprint, request, endpoints).await?;

        self.tools
            .show_log(&self.events.subject, image.id.as_str())
            .await;
        Ok(())
    }

    /// Creates the container if the runtime is fake, and returns whether it is.
    pub fn create_fake(&mut self) -> bool {
        let Some(fake) = self.tools.runtime.as_fake() else {
            return false;
        };
        self.is_absent = false;
        fake.create(self.id.as_str());
        true
    }

    /// Sends `request` to the runtime. If possible, attaches the container concurrently, which shortens its start.
    pub(crate) async fn create_sandbox(
        &mut self,
        blueprint: &Blueprint,
        request: CreateRequest,
        endpoints: &ContainerEndpoints,
    ) -> Result<(), StepError> {
        self.is_absent = false;
        let early = !endpoints.endpoints.is_empty() && can_attach_early(blueprint, &request);
        let created = if early {
            // Cleared first, so that the addresses are released if this future is cancelled.
            self.detached = false;
            let supervisor = self.tools.runtime.supervisor_pid().await;
            let create = self.tools.runtime.create(request);
            let (created, attached) = tokio::join!(create, self.join_networks(endpoints));
            self.attached = attached.is_ok().then(|| endpoints.clone());

            // A new supervisor repeats an interrupted creation, with another network namespace.
            if created.is_ok() && supervisor != self.tools.runtime.supervisor_pid().await {
                self.attached = None;
                for Endpoint { network, addr, .. } in &endpoints.endpoints {
                    self.leave(network, *addr).await?;
                }
            }
            created
        } else {
            self.tools.runtime.create(request).await
        };
        let Err(error) = created else {
            self.events.created();
            return Ok(());
        };
        if early {
            self.detach(&endpoints.endpoints).await;
        }
        Err(match error {
            CreateError::Invalid(_) | CreateError::Impossible(_) => StepError::permanent(error),
            error => StepError::transient(error),
        })
    }

    /// Sets the attributes of the container's log entries, and forwards its output if the driver names a server.
    fn set_up_logging(
        &self,
        driver: Option<&LogDriver>,
        request: &mut CreateRequest,
        image: &Image,
    ) -> Result<(), StepError> {
        let disk = self.tools.images.disk_space().unwrap_or_default();
        request.log.reserve = self.tools.defaults().logs.reserve_of(disk);
        self.tools.log_limit.apply(&mut request.log, disk.total);

        let driver = LogDriver::on(driver, &self.tools.log);
        let process = request.spec.process().as_ref();
        let command = process.and_then(|process| process.args().as_deref());
        let env = process.and_then(|process| process.env().as_deref());
        let source = LogSource {
            id: self.id.as_str(),
            name: &self.events.subject.name,
            image: &self.events.subject.image,
            image_id: &image.id.to_string(),
            command: command.unwrap_or_default(),
            labels: &self.events.subject.labels,
            env: env.unwrap_or_default(),
        };
        let destination = driver.destination().map_err(StepError::permanent)?;
        if destination.is_none() {
            let (attributes, errors) = source.attributes(&driver);
            for error in errors {
                warn!(container.id = %self.id, error, "ignoring an invalid log option");
            }
            request.log.attributes = attributes;
            // The node's default driver may have forwarded the previous run's output.
            self.tools.forwarding.stop(&self.id);
            return Ok(());
        }
        let origin = source.origin(&driver).map_err(StepError::permanent)?;
        let state = JobState {
            driver,
            origin,
            sent: None,
        };
        let assigned = self.tools.forwarding.assign(self.id, state);
        assigned.map_err(StepError::transient)
    }

    /// Returns the blueprint with the layers of its image mounts filled in, or `None` if it has no such mounts.
    async fn with_images(&self, blueprint: &Blueprint) -> Result<Option<Blueprint>, StepError> {
        if blueprint.images().next().is_none() {
            return Ok(None);
        }
        let mut found = blueprint.clone();
        for mount in &mut found.mounts {
            if let MountSource::Image(used) = &mut mount.source {
                let auth = blueprint.spec.registry_auth.as_deref();
                let image = self.image(&used.image, auth, ProgressSink::none()).await?;
                used.lower.clone_from(&image.lower);
            }
        }
        Ok(Some(found))
    }

    /// Creates the volumes and directories to mount, if needed.
    async fn provide_volumes(&self, blueprint: &Blueprint) -> Result<(), StepError> {
        if blueprint.mounts.is_empty() {
            return Ok(());
        }
        let (volumes, container) = (self.tools.volumes.clone(), self.id);
        let mounts = blueprint.mounts.clone();
        let ids = self.tools.defaults().remap_of(blueprint).cloned();
        let provide = move || {
            let provided = mounts
                .iter()
                .map(|mount| sources::provide(&volumes, mount, container, ids.as_ref()));
            provided.collect::<Result<Vec<_>, _>>()
        };
        for volume in blocking(provide).await?.into_iter().flatten() {
            if volume.is_new {
                let volume = volume.name.clone();
                self.events.emit(EventKind::VolumeCreated { volume });
            }
            if volume.has_file_system() || volume.is_image {
                let mounted = self.tools.mounted.provide(volume).await;
                mounted.map_err(StepError::permanent)?;
            }
        }
        Ok(())
    }

    /// Describes the container's network connections, with the name servers of `spec`.
    pub fn endpoints(&self, endpoints: Vec<Endpoint>, spec: &ContainerSpec) -> ContainerEndpoints {
        let servers = spec.dns.nameservers.iter();
        let servers = servers.filter_map(|server| server.parse::<IpAddr>().ok());
        let servers: Vec<_> = servers.map(|addr| (addr, 53).into()).collect();
        ContainerEndpoints {
            owner: self.id.to_string(),
            endpoints,
            group: "".into(),
            search: Vec::new(),
            names: BTreeMap::new(),
            dns: (!servers.is_empty()).then_some(servers),
            without_dns: false,
            blocks_metadata: false,
        }
    }

    pub fn is_attached(&self) -> bool {
        self.attached.is_some()
    }

    /// Whether the container is attached with exactly these private DNS names.
    pub(crate) fn has_names(&self, names: &BTreeMap<String, Vec<Ipv4Addr>>) -> bool {
        let attached = self.attached.as_ref();
        attached.is_some_and(|attached| attached.names == *names)
    }

    /// Connects the container to the networks in `next`, and disconnects it from the others.
    pub async fn attach(&mut self, next: ContainerEndpoints) -> Result<(), StepError> {
        if self.attached.as_ref() == Some(&next) {
            return Ok(());
        }
        if !next.endpoints.is_empty() {
            self.join_networks(&next).await?;
        }
        let before = self.attached.iter().flat_map(|known| &known.endpoints);
        for left in before.filter(|endpoint| !next.endpoints.contains(endpoint)) {
            self.leave(&left.network, left.addr).await?;
        }
        self.attached = Some(next);
        self.detached = false;
        Ok(())
    }

    async fn join_networks(&self, endpoints: &ContainerEndpoints) -> Result<(), StepError> {
        let netns = self.tools.runtime.netns(self.id.as_str()).await;
        let netns = netns.map_err(StepError::transient)?;
        let attached = self.tools.datapath.attach(netns, endpoints.clone()).await;
        attached.map_err(|error| {
            if error.is_permanent() {
                StepError::permanent(error)
            } else {
                StepError::transient(error)
            }
        })
    }

    /// Disconnects the container from one network, even if a previous daemon connected it.
    async fn leave(&self, network: &str, addr: Ipv4Addr) -> Result<(), StepError> {
        let (datapath, id) = (&self.tools.datapath, self.id.as_str());
        let disconnected = datapath.disconnect(network, addr, id).await;
        disconnected.map_err(StepError::transient)
    }

    /// Leaves a network that a previous daemon attached the container to. `remaining` has its other endpoints.
    pub(crate) async fn resume_leaving(
        &self,
        remaining: ContainerEndpoints,
        network: &str,
        addr: Ipv4Addr,
    ) -> Result<(), StepError> {
        let netns = self.tools.runtime.netns(self.id.as_str()).await;
        let netns = netns.map_err(StepError::transient)?;
        let datapath = &self.tools.datapath;
        let left = datapath.resume_disconnect(netns, remaining, network, addr);
        left.await.map_err(StepError::transient)
    }

    /// Releases the container's addresses and ports; call this before reporting its exit. `endpoints` is used only if a previous
    /// daemon attached the container.
    pub async fn detach(&mut self, endpoints: &[Endpoint]) {
        self.held = None;
        let attached = self.attached.take();
        if std::mem::replace(&mut self.detached, true) {
            return;
        }
        let known = attached.as_ref().map(|attached| &attached.endpoints[..]);
        for Endpoint { network, addr, .. } in known.unwrap_or(endpoints) {
            let detached = self.tools.datapath.detach(network, *addr, self.id.as_str());
            if let Err(error) = detached.await {
                let error = error_chain(&error);
                warn!(container.id = %self.id, error, %network, %addr, "failed to detach the container from a network");
            }
        }
        self.events.disconnected();
    }

    /// Whether the host ports are reserved. A container of a fake runtime needs none.
    pub fn holds_ports(&self) -> bool {
        self.held.is_some() || self.tools.runtime.is_fake()
    }

    /// Continues without a reservation of the host ports.
    pub fn give_up_ports(&mut self) {
        self.held = Some(Arc::default());
    }

    /// Reserves host ports for the container, and returns them with the numbers that were chosen.
    pub fn publish(&mut self, ports: &[PortBinding]) -> Result<Vec<PortBinding>, PortError> {
        let held = self.tools.ports.hold(&self.events.subject.name, ports)?;
        let ports = held.ports.clone();
        self.held = Some(held);
        Ok(ports)
    }

    /// Describes a failure of [`Self::publish`], including the container or process that uses the port.
    pub async fn explain_port_error(&self, error: PortError) -> String {
        let mut text = error_chain(&error);
        if let PortError::Taken { binding, .. } = error {
            if let Some(conflict) = self.tools.ports.conflict(&binding) {
                return conflict;
            }
            let user = self.tools.datapath.port_user(ports::host_port(&binding));
            text.extend(user.await.map(|user| format!(": {user} has it")));
        }
        text
    }

    /// Applies the quota of the writable layer, if there is one. Call this between the creation and the start.
    pub(crate) async fn limit_layer(&self, blueprint: &Blueprint) -> Result<(), StepError> {
        let Some(bytes) = blueprint.host.layer_quota else {
            return Ok(());
        };
        let (runtime, id) = (self.tools.runtime.clone(), self.id);
        let limited = blocking(move || runtime.limit_layer(id.as_str(), bytes)).await;
        limited.map_err(StepError::permanent)
    }

    pub async fn start(&mut self) -> Result<Started, StartError> {
        self.tools.volumes.await_resumption(&self.written).await;
        let started = self.tools.runtime.start(self.id.as_str()).await?;
        self.tools.volumes.note_writer(&self.written);
        self.tools.forwarding.started(&self.id);
        self.events.started(started.started_at);
        Ok(started)
    }

    /// Signals the first process. Resumes a paused container, which could not react otherwise.
    pub(crate) async fn signal(&self, signal: Signal, paused: bool) -> Result<(), StepError> {
        let (runtime, id) = (&self.tools.runtime, self.id.as_str());
        let sent = runtime.signal(id, signal).await;
        sent.map_err(StepError::transient)?;
        let signal = signal.as_raw();
        self.events.emit(EventKind::Signalled { signal });
        if paused {
            match runtime.unpause(id).await {
                // The signal may have ended the container already.
                Ok(()) | Err(OperationError::State(_)) => {}
                Err(error) => return Err(StepError::transient(error)),
            }
        }
        Ok(())
    }

    /// Sends SIGKILL to all of the container's processes.
    pub(crate) async fn kill(&self) -> Result<(), StepError> {
        let killed = self.tools.runtime.kill(self.id.as_str()).await;
        killed.map_err(StepError::transient)?;
        let signal = Signal::KILL.as_raw();
        self.events.emit(EventKind::Signalled { signal });
        Ok(())
    }

    /// Resolves when the container has exited, at once if it already has.
    pub(crate) fn exited(&self) -> impl Future<Output = Result<ExitStatus, StepError>> + use<> {
        let (runtime, id) = (self.tools.runtime.clone(), self.id);
        async move {
            let exit = runtime.wait(id.as_str()).await;
            exit.map_err(StepError::transient)
        }
    }

    /// Deletes the container, except for the parts in `keep`. Call [`Self::detach`] first.
    pub async fn delete(&mut self, keep: Keep) -> Result<(), StepError> {
        if !keep.log {
            self.tools.forwarding.removed(&self.id).await;
        }

        let (runtime, id) = (&self.tools.runtime, self.id.as_str());
        let deleted = if self.is_absent {
            runtime.remove_data(id, keep)
        } else {
            runtime.delete_keeping(id, keep)
        };
        deleted.await.map_err(StepError::transient)?;
        self.tools.datapath.deleted(id);
        self.is_absent = true;
        Ok(())
    }

    /// Removes the container's anonymous volumes, then emits its `destroy` event.
    pub async fn remove_volumes(&mut self) -> Result<(), StepError> {
        let container = self.id;
        let is_owner = move |owner: &ContainerId| *owner == container;
        let unmounted = self.tools.mounted.release_owned(is_owner).await;
        unmounted.map_err(StepError::transient)?;
        let volumes = self.tools.volumes.clone();
        let remove = move || volumes.remove_owned(is_owner);
        let (removed, errors) = blocking(remove).await;
        for volume in removed {
            self.events.emit(EventKind::VolumeRemoved { volume });
        }
        if errors.is_empty() {
            self.events.removed();
            return Ok(());
        }
        let errors: Vec<String> = errors.iter().map(error_chain).collect();
        Err(StepError::Transient(errors.join("; ")))
    }
}

/// Whether the network namespace is ready before the container's mounts are. Another OCI runtime creates the namespace later, and
/// network sysctls apply only to interfaces that are added after them.
fn can_attach_early(blueprint: &Blueprint, request: &CreateRequest) -> bool {
    let mut settings = blueprint.spec.sysctls.keys();
    blueprint.network == NetworkMode::Own
        && request.runtime.is_none()
        && !settings.any(|name| name.starts_with("net"))
}

/// Returns the stop signal: the container's own, then the image's, then SIGTERM.
pub fn stop_signal(own: &str, image: Option<&Image>) -> Signal {
    let of_image = image_config(image).stop_signal().clone();
    let named = Some(own.to_owned()).filter(|name| !name.is_empty());
    let number = named.or(of_image).as_deref().and_then(signal::number);
    let signal = number.and_then(shoal_runtime::signal);
    signal.unwrap_or(Signal::TERM)
}

impl Tools {
    /// Rejects a bind mount whose source is missing and may not be created.
    pub(crate) fn check_binds(&self, blueprint: &Blueprint) -> Result<(), EngineError> {
        let filled = self.stand_ins.fill(blueprint);
        let mut mounts = filled.as_ref().unwrap_or(blueprint).mounts.iter();
        mounts.try_for_each(|mount| match &mount.source {
            // The view of the logs is created when the container starts.
            MountSource::Bind(bind) if bind.source.starts_with(&self.stand_ins.logs) => Ok(()),
            MountSource::Bind(bind) if !bind.create_mountpoint && !bind.source.exists() => {
                Err(EngineError::Invalid(sources::no_source(&bind.source)))
            }
            _ => Ok(()),
        })
    }

    pub(crate) async fn node_context(
        &self,
        blueprint: &Blueprint,
    ) -> Result<NodeContext, StepError> {
        let files = if blueprint.network == NetworkMode::Host {
            NodeFiles::read().map_err(StepError::transient)?
        } else {
            NodeFiles::default()
        };
        let apparmor = if apparmor::is_on() {
            let blueprint = blueprint.clone();
            // The profile may have to be compiled.
            blocking(move || apparmor::provide(&blueprint)).await?
        } else {
            None
        };
        let defaults = self.defaults();
        let name = &blueprint.host.runtime;
        let runtime = if name.is_empty() && blueprint.spec.init == Some(true) {
            // Only the built-in runtime provides the init process.
            None
        } else {
            let found = defaults.runtimes.find(name);
            found.map_err(StepError::permanent)?.cloned()
        };
        Ok(NodeContext {
            runtime,
            hostname: self.hostname.clone(),
            search: self.search.clone(),
            log: self.log.clone(),
            files,
            capabilities: make::capabilities::given(),
            apparmor,
            defaults,
        })
    }
}
