//! One container of the node and the steps of its life, for tasks and for users. Every step can be repeated, and works
//! whatever was done before it.

pub mod apparmor;
pub mod cdi;
pub mod health;
pub mod make;
pub mod ports;
pub mod runtimes;
pub mod signal;
pub mod stand_ins;
mod telling;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use shoal_image::{Image, ProgressSink, RegistryAuth};
use shoal_network::{AttachError, ContainerEndpoints};
use shoal_runtime::{
    CreateError, CreateRequest, ExitStatus, Keep, Phase, Signal, StartError, Started,
};
use shoal_types::{ContainerId, spec::LogDriver};
use tokio::time::{self, Instant};
use tracing::{info, warn};

use self::{
    make::{ImageDefaults, NodeFiles, RunContext, SpecError, Surroundings},
    ports::{Held, PortError},
    telling::Told,
};
use crate::{
    Tools,
    blueprint::{Blueprint, MountPoint, MountSource, NetworkMode, PortBinding},
    error_chain,
    events::{EventKind, Subject},
    log_drivers::{LogSource, Order},
    volumes::{Volume, VolumeError, Volumes},
};

/// A step that did not work, as text with its causes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepError {
    /// Doing it again would fail again.
    Permanent(String),
    /// Something of the node itself, which may pass.
    Transient(String),
}

impl StepError {
    pub fn transient(error: impl std::error::Error) -> Self {
        Self::Transient(error_chain(&error))
    }

    pub fn permanent(error: impl std::error::Error) -> Self {
        Self::Permanent(error_chain(&error))
    }

    pub fn into_text(self) -> String {
        match self {
            Self::Permanent(text) | Self::Transient(text) => text,
        }
    }
}

impl From<SpecError> for StepError {
    fn from(error: SpecError) -> Self {
        Self::permanent(error)
    }
}

/// The node's side of one container.
pub struct Container {
    tools: Arc<Tools>,
    id: ContainerId,
    /// What events tell of it.
    pub subject: Arc<Subject>,
    /// Its places in networks, since this process attached it.
    attached: Option<ContainerEndpoints>,
    /// Its addresses were given up. They may be another container's by now: never done twice.
    detached: bool,
    /// Keeps the ports of the node that lead to the container from others; `None` until they were taken.
    held: Option<Arc<Held>>,
    /// `None` until it has been looked for.
    told: Option<Told>,
}

impl Container {
    /// `detached`: whatever addresses it had are another's by now.
    pub fn new(tools: Arc<Tools>, subject: Subject, detached: bool) -> Self {
        Self {
            tools,
            id: subject.id,
            subject: Arc::new(subject),
            attached: None,
            detached,
            held: None,
            told: None,
        }
    }

    pub fn id(&self) -> ContainerId {
        self.id
    }

    /// Where the runtime has it; `None`: there is none.
    pub async fn phase(&self) -> Result<Option<Phase>, StepError> {
        let state = self.tools.runtime.state(self.id.as_str()).await;
        Ok(state
            .map_err(StepError::transient)?
            .map(|state| state.phase))
    }

    /// The image of this name: the node's own when it has one, else the registry's.
    pub async fn image(
        &self,
        name: &str,
        auth: Option<&str>,
        progress: ProgressSink,
    ) -> Result<Arc<Image>, StepError> {
        if let Ok(image) = self.tools.images.get(name) {
            return Ok(image);
        }
        let auth = auth.map(RegistryAuth::from_header).transpose();
        let auth = auth.map_err(StepError::permanent)?.flatten();
        let began = Instant::now();
        let pulled = self.tools.images.pull(name, auth, progress);
        let pulled = pulled.await.map_err(|error| {
            let error = shoal_types::text::without_error_numbers(&error_chain(&error));
            StepError::Permanent(format!("No such image: {name}: {error}"))
        })?;
        if self.tools.events.is_new_pull(name, began) {
            let config = pulled.config.oci().config().clone();
            let labels = config.and_then(|config| config.labels().clone());
            self.emit(EventKind::Pulled {
                labels: labels.unwrap_or_default().into_iter().collect(),
            });
        }
        Ok(pulled)
    }

    /// Makes the container up to, and without, its program. Meanwhile it gets its places in networks, where that can be;
    /// [`Self::attach`] sees to what is missing.
    pub async fn make(
        &mut self,
        blueprint: &Blueprint,
        image: &Image,
        place: RunContext,
        files: Vec<shoal_runtime::ContainerFile>,
        group: ContainerEndpoints,
    ) -> Result<(), StepError> {
        let filled = self.tools.stand_ins.fill(blueprint);
        let blueprint = filled.as_ref().unwrap_or(blueprint);
        let with_images = self.with_images(blueprint).await?;
        let blueprint = with_images.as_ref().unwrap_or(blueprint);
        self.provide_volumes(&blueprint.mounts).await?;
        let around = self.tools.surroundings(blueprint).await?;
        let defaults = ImageDefaults::of(image, self.tools.images.layers_dir().to_owned());
        let volumes = &self.tools.volumes;
        let mut request = make::request(blueprint, &defaults, &around, volumes, place, files)?;
        self.set_up_logging(blueprint.log.as_ref(), &mut request, image)?;
        let early = !group.endpoints.is_empty() && can_attach_early(blueprint, &request);
        let created = if early {
            // Before it is tried: a start that is cut short here has something to give up.
            self.detached = false;
            let create = self.tools.runtime.create(request);
            let (created, attached) =
                tokio::join!(create, attach_early(&self.tools, self.id, &group));
            self.attached = attached.then(|| group.clone());
            created
        } else {
            self.tools.runtime.create(request).await
        };
        match created {
            Ok(_sandbox) => {
                self.tell_created();
                Ok(())
            }
            Err(error) => {
                if early {
                    self.detach(&group.endpoints).await;
                }
                Err(match error {
                    CreateError::Invalid(_) | CreateError::Impossible(_) => {
                        StepError::permanent(error)
                    }
                    error => StepError::transient(error),
                })
            }
        }
    }

    /// Sets the attributes of the container's log entries, and forwards its output if the driver names a server.
    fn set_up_logging(
        &self,
        driver: Option<&LogDriver>,
        request: &mut CreateRequest,
        image: &Image,
    ) -> Result<(), StepError> {
        let driver = LogDriver::on(driver, &self.tools.log);
        let process = request.spec.process().as_ref();
        let command = process.and_then(|process| process.args().as_deref());
        let env = process.and_then(|process| process.env().as_deref());
        let source = LogSource {
            id: self.id.as_str(),
            name: &self.subject.name,
            image: &self.subject.image,
            image_id: &image.id.to_string(),
            command: command.unwrap_or_default(),
            labels: &self.subject.labels,
            env: env.unwrap_or_default(),
        };
        if driver
            .destination()
            .map_err(StepError::permanent)?
            .is_none()
        {
            let (attributes, errors) = source.attributes(&driver);
            for error in errors {
                warn!(container.id = %self.id, error, "ignoring an invalid log option");
            }
            request.log.attributes = attributes;
            // Its driver may be the node's, which was another one before.
            self.tools.forwarding.dismiss(&self.id);
            return Ok(());
        }
        let origin = source.origin(&driver).map_err(StepError::Permanent)?;
        let order = Order {
            driver,
            origin,
            sent: None,
        };
        let assigned = self.tools.forwarding.assign(self.id, order);
        assigned.map_err(StepError::transient)
    }

    /// The blueprint with the layers of the images that it mounts; `None`: it mounts none.
    async fn with_images(&self, blueprint: &Blueprint) -> Result<Option<Blueprint>, StepError> {
        if blueprint.images().next().is_none() {
            return Ok(None);
        }
        let mut found = blueprint.clone();
        for mount in &mut found.mounts {
            if let MountSource::Image(used) = &mut mount.source {
                let auth = blueprint.spec.registry_auth.as_deref();
                used.lower.clone_from(
                    &self
                        .image(&used.image, auth, ProgressSink::none())
                        .await?
                        .lower,
                );
            }
        }
        Ok(Some(found))
    }

    /// Sees to it that there is something to mount.
    async fn provide_volumes(&self, mounts: &[MountPoint]) -> Result<(), StepError> {
        if mounts.is_empty() {
            return Ok(());
        }
        let (volumes, container) = (self.tools.volumes.clone(), self.id);
        let mounts = mounts.to_vec();
        let provide = move || {
            let provided = mounts
                .iter()
                .map(|mount| provide(&volumes, mount, container));
            provided.collect::<Result<Vec<_>, _>>()
        };
        let provided = tokio::task::spawn_blocking(provide).await;
        let provided =
            provided.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        for volume in provided?.into_iter().flatten() {
            if volume.is_new {
                let volume = volume.name.clone();
                self.emit(EventKind::VolumeCreated { volume });
            }
            if !volume.options.is_empty() {
                let mounted = self.tools.mounted.provide(volume).await;
                mounted.map_err(StepError::permanent)?;
            }
        }
        Ok(())
    }

    pub fn is_attached(&self) -> bool {
        self.attached.is_some()
    }

    /// Whether these are the names that it alone can look up.
    pub fn has_names(&self, names: &BTreeMap<String, Vec<std::net::Ipv4Addr>>) -> bool {
        let attached = self.attached.as_ref();
        attached.is_some_and(|group| group.names == *names)
    }

    /// Gives the container its places in networks. One without any is in none, or in the host's.
    pub async fn attach(&mut self, group: ContainerEndpoints) -> Result<(), StepError> {
        if self.attached.as_ref() == Some(&group) {
            return Ok(());
        }
        if !group.endpoints.is_empty() {
            let netns = self.tools.runtime.netns(self.id.as_str()).await;
            let netns = netns.map_err(StepError::transient)?;
            let attached = self.tools.datapath.attach(netns, group.clone()).await;
            attached.map_err(|error| match error {
                AttachError::InterfaceTaken { .. } => StepError::permanent(error),
                error => StepError::transient(error),
            })?;
        }
        let before = self.attached.iter().flat_map(|known| &known.endpoints);
        for left in before.filter(|endpoint| !group.endpoints.contains(endpoint)) {
            self.leave(&left.network, left.addr).await?;
        }
        self.attached = Some(group);
        self.detached = false;
        Ok(())
    }

    /// Takes a network away from the container, whichever daemon connected it.
    pub async fn leave(&self, network: &str, addr: std::net::Ipv4Addr) -> Result<(), StepError> {
        let (datapath, id) = (&self.tools.datapath, self.id.as_str());
        let disconnected = datapath.disconnect(network, addr, id).await;
        disconnected.map_err(StepError::transient)
    }

    /// Gives the container's addresses and ports up, before anybody is told that it has ended. `endpoints` are those it
    /// has, unless this process attached it.
    pub async fn detach(&mut self, endpoints: &[shoal_network::Endpoint]) {
        self.held = None;
        let attached = self.attached.take();
        if std::mem::replace(&mut self.detached, true) {
            return;
        }
        let known = attached.as_ref().map(|group| &group.endpoints[..]);
        for endpoint in known.unwrap_or(endpoints) {
            self.give_up(endpoint).await;
        }
        self.tell_unequipped();
    }

    async fn give_up(&self, endpoint: &shoal_network::Endpoint) {
        let (network, addr) = (&endpoint.network, endpoint.addr);
        let detached = self.tools.datapath.detach(network, addr, self.id.as_str());
        if let Err(error) = detached.await {
            warn!(error = error_chain(&error), %network, %addr, "endpoint not detached");
        }
    }

    pub fn holds_ports(&self) -> bool {
        self.held.is_some()
    }

    /// Goes on without keeping the container's ports from others.
    pub fn give_up_ports(&mut self) {
        self.held = Some(Arc::default());
    }

    /// Takes the ports of the node that are to lead to the container; gives them with their numbers.
    pub fn publish(&mut self, wanted: &[PortBinding]) -> Result<Vec<PortBinding>, PortError> {
        let held = self.tools.ports.hold(&self.subject.name, wanted)?;
        let ports = held.ports().to_vec();
        self.held = Some(held);
        Ok(ports)
    }

    /// Why a port could not be taken, with who has it.
    pub async fn port_trouble(&self, error: PortError) -> String {
        let mut text = error_chain(&error);
        if let PortError::Taken { binding, .. } = error {
            if let Some(trouble) = self.tools.ports.trouble(&binding) {
                return trouble;
            }
            let user = self.tools.datapath.port_user(ports::host_port(&binding));
            text.extend(user.await.map(|user| format!(": {user} has it")));
        }
        text
    }

    pub async fn start(&mut self) -> Result<Started, StartError> {
        let started = self.tools.runtime.start(self.id.as_str()).await?;
        self.tools.forwarding.started(&self.id);
        self.tell_started(started.started_at);
        Ok(started)
    }

    /// Stop signal, grace, SIGKILL; without a grace it is never killed. Should the daemon be restarted meanwhile, the
    /// grace starts again.
    pub async fn stop(
        &mut self,
        signal: Signal,
        grace: Option<Duration>,
    ) -> Result<ExitStatus, StepError> {
        let (id, runtime) = (self.id, self.tools.runtime.clone());
        let id = id.as_str();
        info!(signal = signal.as_raw(), ?grace, "stopping the container");
        let signalled = runtime.signal(id, signal).await;
        signalled.map_err(StepError::transient)?;
        self.emit(EventKind::Signalled {
            signal: signal.as_raw(),
        });
        let ended = async {
            match grace {
                Some(grace) => time::timeout(grace, runtime.wait(id)).await.ok(),
                None => Some(runtime.wait(id).await),
            }
        };
        let exit = if let Some(exit) = ended.await {
            exit
        } else {
            warn!(?grace, "the container did not stop in time and is killed");
            runtime.kill(id).await.map_err(StepError::transient)?;
            self.emit(EventKind::Signalled {
                signal: Signal::KILL.as_raw(),
            });
            runtime.wait(id).await
        };
        exit.map_err(StepError::transient)
    }

    /// Takes the container away, except for what is to be kept. Its endpoints are given up before.
    pub async fn delete(&mut self, keep: Keep) -> Result<(), StepError> {
        if !keep.log {
            self.tools.forwarding.removed(&self.id).await;
        }
        let deleted = self.tools.runtime.delete_keeping(self.id.as_str(), keep);
        deleted.await.map_err(StepError::transient)
    }

    /// Removes the volumes that were made for this container alone, and tells that nothing is left of it.
    pub async fn remove_volumes(&mut self) -> Result<(), StepError> {
        let container = self.id;
        let unmounted = self
            .tools
            .mounted
            .release_owned(|owner| *owner == container);
        unmounted.await.map_err(StepError::transient)?;
        let volumes = self.tools.volumes.clone();
        let remove = move || volumes.remove_owned(|owner| *owner == container);
        let removed = tokio::task::spawn_blocking(remove).await;
        let (removed, errors) =
            removed.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        self.tell_removed(removed, errors.is_empty());
        if errors.is_empty() {
            return Ok(());
        }
        let errors: Vec<String> = errors.iter().map(error_chain).collect();
        Err(StepError::Transient(errors.join("; ")))
    }
}

/// Whether the container's network namespace is there, and as it is to be, before its mounts are. Another runtime makes one
/// later, and what is set for all interfaces of a namespace counts only for those that come after.
fn can_attach_early(blueprint: &Blueprint, request: &CreateRequest) -> bool {
    let mut settings = blueprint.spec.sysctls.keys();
    blueprint.network == NetworkMode::Own
        && request.runtime.is_none()
        && !settings.any(|name| name.starts_with("net"))
}

/// Gives a container that is being made its places in networks; `false`: that is to be done when it is made.
async fn attach_early(tools: &Tools, id: ContainerId, group: &ContainerEndpoints) -> bool {
    let Ok(netns) = tools.runtime.netns(id.as_str()).await else {
        return false;
    };
    let attached = tools.datapath.attach(netns, group.clone()).await;
    attached.is_ok()
}

/// The stop signal: the container's own, else the image's, else SIGTERM.
pub fn stop_signal(own: &str, image: Option<&Image>) -> Signal {
    let of_image = image.and_then(|i| i.config.oci().config().as_ref()?.stop_signal().clone());
    let named = Some(own.to_owned()).filter(|name| !name.is_empty());
    let number = named.or(of_image).as_deref().and_then(signal::number);
    let signal = number.and_then(shoal_runtime::signal);
    signal.unwrap_or(Signal::TERM)
}

/// Sees that there is something to mount; gives the volume if it is one.
fn provide(
    volumes: &Volumes,
    mount: &MountPoint,
    container: ContainerId,
) -> Result<Option<Volume>, StepError> {
    match &mount.source {
        MountSource::Tmpfs(_) | MountSource::Image(_) => Ok(None),
        MountSource::Bind(bind) => {
            if bind.source.exists() {
                return Ok(None);
            }
            let source = bind.source.display();
            if bind.create_mountpoint {
                let made = std::fs::create_dir_all(&bind.source);
                return made.map(|()| None).map_err(|error| {
                    let error = error_chain(&error);
                    StepError::Permanent(format!(
                        "error while creating mount source path '{source}': {error}"
                    ))
                });
            }
            Err(StepError::Permanent(no_source(&bind.source)))
        }
        MountSource::Volume(volume) => {
            let owner = volume.anonymous.then_some(container);
            match volumes.ensure(&volume.name, &volume.labels, &volume.options, owner) {
                Ok(found) => {
                    if !volume.options.is_empty() && found.options != volume.options {
                        warn!(
                            volume.name = found.name,
                            "the volume was made with other options than asked for, and keeps them"
                        );
                    }
                    if volume.no_copy && found.options.is_empty() {
                        // Other mounts recover when the volume is populated for them.
                        let recovered = shoal_runtime::recover_population(&found.mountpoint);
                        recovered.map_err(StepError::transient)?;
                    }
                    Ok(Some(found))
                }
                Err(
                    error @ (VolumeError::TooShort
                    | VolumeError::TooLong { .. }
                    | VolumeError::Name { .. }
                    | VolumeError::Options(_)),
                ) => {
                    let error = error_chain(&error);
                    Err(StepError::Permanent(format!(
                        "create {}: {error}",
                        volume.name
                    )))
                }
                Err(error) => Err(StepError::transient(error)),
            }
        }
    }
}

/// Docker's words.
fn no_source(path: &std::path::Path) -> String {
    let path = path.display();
    format!("invalid mount config for type \"bind\": bind source path does not exist: {path}")
}

impl Tools {
    /// Refuses a bind whose source is missing and is not to be made.
    pub(crate) fn check_binds(&self, blueprint: &Blueprint) -> Result<(), String> {
        let filled = self.stand_ins.fill(blueprint);
        let mut mounts = filled.as_ref().unwrap_or(blueprint).mounts.iter();
        mounts.try_for_each(|mount| match &mount.source {
            MountSource::Bind(bind) if !bind.create_mountpoint && !bind.source.exists() => {
                Err(no_source(&bind.source))
            }
            _ => Ok(()),
        })
    }

    pub(crate) async fn surroundings(
        &self,
        blueprint: &Blueprint,
    ) -> Result<Surroundings, StepError> {
        let files = if blueprint.network == NetworkMode::Host {
            NodeFiles::read().map_err(StepError::transient)?
        } else {
            NodeFiles::default()
        };
        let apparmor = if apparmor::is_on() {
            let blueprint = blueprint.clone();
            // The profile may have to be compiled.
            let provided = tokio::task::spawn_blocking(move || apparmor::provide(&blueprint)).await;
            provided.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?
        } else {
            None
        };
        let defaults = self.defaults();
        let name = &blueprint.host.runtime;
        let runtime = if name.is_empty() && blueprint.spec.init == Some(true) {
            // The init process is our own.
            None
        } else {
            let found = defaults.runtimes.find(name);
            found.map_err(StepError::permanent)?.cloned()
        };
        Ok(Surroundings {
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
