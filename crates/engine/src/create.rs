//! A new container: everything in the request is looked up once, here, and written down.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
    sync::Arc,
};

use shoal_image::Image;
use shoal_types::{
    ContainerId,
    spec::{Bind, ContainerSpec, LogDriver, MountKind, Protocol, Resources},
};

use crate::{
    Engine, EngineError, Inner,
    blueprint::{
        Blueprint, HostOptions, ImageUse, MountPoint, MountSource, NetworkMode, PortBinding, Share,
        VolumeUse,
    },
    clock,
    container::{apparmor, cdi, make, runtimes::OWN},
    error_chain, lock, names,
    network::NetworkError,
    own::{Goal, GoalState, Membership, RestartPolicy, Run, Wanted, entry::Entry},
    volumes::{ANONYMOUS_LABEL, VolumeError},
};

/// What a user asks for. Names of other containers, networks and volumes are as the user wrote them.
#[derive(Debug, Clone)]
pub struct NewContainer {
    /// Empty: one is chosen.
    pub name: String,
    /// Its mounts are in `mounts`.
    pub spec: ContainerSpec,
    pub mounts: Vec<NewMount>,
    pub volumes_from: Vec<VolumesFrom>,
    /// Of volumes that are not in `mounts` with a driver of their own; empty: the only one.
    pub volume_driver: String,
    pub host: HostOptions,
    /// Containers whose namespaces are shared: of processes, of communication between them, and of names.
    pub pid_of: Option<String>,
    pub ipc_of: Option<String>,
    pub uts_of: Option<String>,
    pub limits: Resources,
    pub reservations: Resources,
    pub log: Option<LogDriver>,
    pub network: NetworkChoice,
    pub ports: Vec<PortBinding>,
    /// Each of these, and those that the image names, gets a free port of the host.
    pub publish_all: bool,
    pub exposed: Vec<(u16, Protocol)>,
    /// Other containers, with the name that this one has for them.
    pub links: Vec<(String, String)>,
    pub restart: RestartPolicy,
    pub auto_remove: bool,
    /// `Config` and `HostConfig` as they were sent.
    pub request: serde_json::Value,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewMount {
    pub kind: MountKind,
    pub target: PathBuf,
    pub read_only: bool,
}

/// Mounts of another container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumesFrom {
    pub container: String,
    /// `None`: as there.
    pub read_only: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkChoice {
    /// None named: `bridge`.
    Own(Vec<NetworkWish>),
    Host,
    None,
    Of(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkWish {
    pub network: String,
    /// The managers are asked for it, by id or name.
    pub of_swarm: bool,
    /// What the client sent, to be shown as it was.
    pub request: serde_json::Value,
    pub addr: Option<Ipv4Addr>,
    pub addr6: Option<Ipv6Addr>,
    pub mac: Option<[u8; 6]>,
    /// The network with the highest one leads out.
    pub priority: i64,
    pub interface: Option<String>,
    pub aliases: Vec<String>,
    /// Other containers, and what this one calls them.
    pub links: Vec<(String, String)>,
}

impl NetworkWish {
    /// Networks of the swarm have addresses of IPv4 alone.
    pub(crate) fn check(&self) -> Result<(), NetworkError> {
        match self.addr6.filter(|_| self.of_swarm) {
            None => Ok(()),
            Some(addr) => Err(NetworkError::AddressOutside {
                network: self.network.clone(),
                addr: addr.into(),
            }),
        }
    }
}

impl Inner {
    /// From here on the container exists. Returns the volumes that were made for it.
    fn write(&self, wanted: &Wanted) -> Result<Vec<String>, EngineError> {
        let mut new = Vec::new();
        let id = wanted.blueprint.id;
        for volume in wanted.blueprint.volumes() {
            let owner = volume.anonymous.then_some(id);
            let volumes = &self.tools.volumes;
            let made = volumes.ensure(&volume.name, &volume.labels, &volume.options, owner);
            let made = made.map_err(|error| volume_error(&volume.name, error))?;
            new.extend(made.is_new.then_some(made.name));
        }
        self.records.store(wanted).map_err(EngineError::failed)?;
        if !wanted.auto_remove {
            self.disown_volumes(wanted);
        }
        Ok(new)
    }
}

impl Engine {
    /// Makes a container that is not started yet. It exists when this returns, whatever happens afterwards.
    pub async fn create(&self, new: NewContainer) -> Result<ContainerId, EngineError> {
        if self.inner.in_memory {
            let text = "this daemon runs tasks in memory only, and no containers";
            return Err(EngineError::Invalid(text.to_owned()));
        }
        let found = self.inner.tools.images.get(&new.spec.image);
        let image = found.map_err(|_| EngineError::NoImage(new.spec.image.clone()))?;
        let reserved = if new.name.is_empty() {
            loop {
                let taken =
                    |name: &str| self.entry(name).is_ok() || self.inner.reserved().contains(name);
                // Another request may have taken it in between.
                if let Ok(reserved) = self.reserve(&names::free(taken)) {
                    break reserved;
                }
            }
        } else {
            self.reserve(new.name.strip_prefix('/').unwrap_or(&new.name))?
        };
        let wanted = self.write_down(new, &image, reserved.name.clone()).await?;
        let id = wanted.blueprint.id;
        let inner = self.inner.clone();
        // To the end, also when the client goes away: then it exists, or nothing is left of it.
        let make = move || {
            lock(&inner.making).insert(id);
            let made = inner.write(&wanted);
            match &made {
                Ok(volumes) => {
                    let entry = Arc::new(Entry::new(wanted, Run::default()));
                    for volume in volumes.iter().cloned() {
                        inner.tell(&entry, crate::events::Happening::VolumeCreated { volume });
                    }
                    inner.clone().employ(entry, true);
                }
                Err(_) => {
                    // What was made for it goes again.
                    inner.tools.volumes.remove_owned(|owner| *owner == id);
                }
            }
            lock(&inner.making).remove(&id);
            drop(reserved);
            made.map(|_| id)
        };
        let made = tokio::task::spawn_blocking(make).await;
        let id = made.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
        if let Err(error) = self.fill_volumes(id, &image).await {
            // The start tries again, and tells the user.
            tracing::warn!(container.id = %id, %error, "failed to fill volumes from the image");
        }
        Ok(id)
    }

    /// Looks up everything that the request names.
    async fn write_down(
        &self,
        new: NewContainer,
        image: &Image,
        name: String,
    ) -> Result<Wanted, EngineError> {
        let id = ContainerId::from_random(rand::random());
        let mounts = self.mounts(&new, image)?;
        let mut host = new.host.clone();
        for (of, share) in [
            (&new.pid_of, &mut host.pid),
            (&new.ipc_of, &mut host.ipc),
            (&new.uts_of, &mut host.uts),
        ] {
            if let Some(other) = of {
                *share = Share::Of(self.to_join(other).await?);
            }
        }
        if host.runtime.is_empty() && new.spec.init != Some(true) {
            // It stays what it is when the node has another default.
            host.runtime.clone_from(&self.inner.tools.runtimes.default);
        }
        if host.runtime.is_empty() {
            OWN[0].clone_into(&mut host.runtime);
        }
        let (network, networks) = self.memberships(&new.network).await?;
        let ports = ports(&new, image);
        if network != NetworkMode::Own && !ports.is_empty() && matches!(network, NetworkMode::Of(_))
        {
            let text = "conflicting options: port publishing and the container type network mode";
            return Err(EngineError::Invalid(text.to_owned()));
        }
        let mut links = new.links.clone();
        if let NetworkChoice::Own(wishes) = &new.network {
            links.extend(wishes.iter().flat_map(|wish| wish.links.clone()));
        }
        let links = self.find_links(&links, &networks)?;
        let hostname = match network {
            NetworkMode::Of(other) => {
                let file = self.inner.etc_of(other).hostname;
                String::from_utf8_lossy(&file)
                    .lines()
                    .next()
                    .unwrap_or_default()
                    .to_owned()
            }
            _ => new.spec.hostname.clone(),
        };
        let wanted = Wanted {
            blueprint: Blueprint {
                id,
                name,
                spec: ContainerSpec {
                    mounts: Vec::new(),
                    hostname,
                    ..new.spec
                },
                mounts,
                host,
                limits: new.limits,
                reservations: new.reservations,
                log: new.log,
                network,
                keeps_layer: !new.auto_remove,
            },
            created: clock::now(),
            image_id: image.id.to_string(),
            networks,
            // What it listens on is the host's already.
            ports: if network == NetworkMode::Own {
                ports
            } else {
                Vec::new()
            },
            links,
            restart: new.restart,
            auto_remove: new.auto_remove,
            request: new.request,
            goal: {
                let stopped = GoalState::Stopped {
                    signal: None,
                    grace: None,
                };
                Goal::new(stopped, 0, self.inner.boot().to_owned())
            },
        };
        make::check(&wanted.blueprint)
            .map_err(|error| EngineError::Invalid(error_chain(&error)))?;
        self.inner
            .tools
            .check_binds(&wanted.blueprint)
            .map_err(EngineError::Invalid)?;
        apparmor::check(&wanted.blueprint).map_err(EngineError::Invalid)?;
        let runtimes = &self.inner.tools.runtimes;
        let found = runtimes.find(&wanted.blueprint.host.runtime);
        let other = found.map_err(|error| EngineError::Invalid(error.to_string()))?;
        if other.is_some() && wanted.blueprint.spec.init == Some(true) {
            let name = &wanted.blueprint.host.runtime;
            let text =
                format!("the init process is Shoal's own: leave --init out with --runtime {name}");
            return Err(EngineError::Invalid(text));
        }
        cdi::check(&wanted.blueprint.host.cdi)
            .map_err(|error| EngineError::Invalid(error.to_string()))?;
        Ok(wanted)
    }

    /// The container whose namespace is to be shared: a user's, or any other that runs, by its whole id.
    async fn to_join(&self, reference: &str) -> Result<ContainerId, EngineError> {
        match (self.entry(reference), reference.parse()) {
            (Err(_), Ok(id)) if self.inner.process_of(id, "a").await.is_ok() => Ok(id),
            (found, _) => Ok(found?.id),
        }
    }

    async fn memberships(
        &self,
        choice: &NetworkChoice,
    ) -> Result<(NetworkMode, Vec<Membership>), EngineError> {
        let wishes = match choice {
            NetworkChoice::Host => return Ok((NetworkMode::Host, Vec::new())),
            NetworkChoice::None => return Ok((NetworkMode::None, Vec::new())),
            NetworkChoice::Of(other) => {
                let id = self.to_join(other).await?;
                return Ok((NetworkMode::Of(id), Vec::new()));
            }
            NetworkChoice::Own(wishes) => wishes,
        };
        if wishes.is_empty() {
            let bridge = self.inner.networks.bridge().await?;
            let membership = membership(&bridge.id, 0, &NetworkWish::default());
            return Ok((NetworkMode::Own, vec![membership]));
        }
        let mut memberships = Vec::new();
        for (number, wish) in (0..).zip(wishes) {
            wish.check()?;
            if wish.of_swarm {
                memberships.push(membership(&wish.network, number, wish));
                continue;
            }
            let network = if wish.network == crate::network::BRIDGE {
                self.inner.networks.bridge().await?
            } else {
                let found = self.inner.networks.find(&wish.network);
                found.ok_or_else(|| NetworkError::NotFound(wish.network.clone()))?
            };
            // One that is taken may be free by the time of the start.
            if let Some(addr) = wish.addr.filter(|addr| !network.subnet.contains(*addr)) {
                let (network, addr) = (network.name.clone(), addr.into());
                return Err(NetworkError::AddressOutside { network, addr }.into());
            }
            memberships.push(membership(&network.id, number, wish));
        }
        Ok((NetworkMode::Own, memberships))
    }

    /// The user's mounts, those of other containers, and a volume for each directory that the image keeps apart.
    fn mounts(&self, new: &NewContainer, image: &Image) -> Result<Vec<MountPoint>, EngineError> {
        let mut mounts: BTreeMap<PathBuf, MountPoint> = BTreeMap::new();
        for from in &new.volumes_from {
            let other = self.entry(&from.container)?.wanted();
            for mount in &other.blueprint.mounts {
                let mut mount = mount.clone();
                mount.read_only = from.read_only.unwrap_or(mount.read_only);
                if let MountSource::Volume(volume) = &mut mount.source {
                    // It belongs to the other one.
                    volume.anonymous = false;
                }
                mounts.insert(normal(&mount.target), mount);
            }
        }
        let mut own = BTreeSet::new();
        for NewMount {
            kind,
            target,
            read_only,
        } in &new.mounts
        {
            let target = normal(target);
            if !own.insert(target.clone()) {
                let text = format!("Duplicate mount point: {}", target.display());
                return Err(EngineError::Invalid(text));
            }
            let mount = MountPoint {
                source: self.source(kind)?,
                target: target.clone(),
                read_only: *read_only,
            };
            mounts.insert(target, mount);
        }
        let config = image.config.oci().config().clone().unwrap_or_default();
        let driver = &new.volume_driver;
        let is_volume = |mount: &NewMount| matches!(mount.kind, MountKind::Volume { .. });
        let of_image = config.volumes().as_ref();
        let needs_driver =
            new.mounts.iter().any(is_volume) || of_image.is_some_and(|volumes| !volumes.is_empty());
        if needs_driver && !matches!(driver.as_str(), "" | "local") {
            return Err(EngineError::Missing(format!(
                "error looking up volume plugin {driver}: plugin {driver:?} not found"
            )));
        }
        for target in config.volumes().clone().unwrap_or_default() {
            let target = normal(Path::new(&target));
            if !target.is_absolute() {
                continue;
            }
            let fresh = || MountPoint {
                source: MountSource::Volume(volume(String::new())),
                target: target.clone(),
                read_only: false,
            };
            mounts.entry(target.clone()).or_insert_with(fresh);
        }
        let mut mounts: Vec<MountPoint> = mounts.into_values().collect();
        // Outer before inner.
        mounts.sort_by_key(|mount| mount.target.components().count());
        Ok(mounts)
    }
}

impl Engine {
    fn source(&self, kind: &MountKind) -> Result<MountSource, EngineError> {
        Ok(match kind {
            MountKind::Bind(bind) => MountSource::Bind(Bind::clone(bind)),
            MountKind::Tmpfs(tmpfs) => MountSource::Tmpfs(tmpfs.clone()),
            MountKind::Image { image, subpath } => {
                let found = self.inner.tools.images.get(image).map_err(|error| {
                    let error = error_chain(&error);
                    EngineError::Invalid(format!(
                        "{error}: pull the image that is to be mounted first"
                    ))
                })?;
                MountSource::Image(ImageUse {
                    // What the name stands for later is another matter.
                    image: found.id.to_string(),
                    subpath: subpath.clone(),
                    lower: Vec::new(),
                })
            }
            MountKind::Volume {
                name,
                no_copy,
                labels,
                driver_options,
                subpath,
            } => {
                let mut volume = volume(name.clone());
                volume.subpath.clone_from(subpath);
                volume.no_copy = *no_copy;
                volume.labels.extend(labels.clone());
                volume.options.clone_from(driver_options);
                MountSource::Volume(volume)
            }
        })
    }
}

pub(crate) fn membership(network: &str, number: u32, wish: &NetworkWish) -> Membership {
    Membership {
        network: network.to_owned(),
        number,
        addr: wish.addr,
        addr6: wish.addr6,
        mac: wish.mac,
        priority: wish.priority,
        interface: wish.interface.clone(),
        aliases: wish.aliases.clone(),
    }
}

/// One without a name is the container's own.
fn volume(name: String) -> VolumeUse {
    let anonymous = name.is_empty();
    let labels = anonymous.then(|| (ANONYMOUS_LABEL.to_owned(), String::new()));
    VolumeUse {
        name: if anonymous {
            ContainerId::from_random(rand::random()).to_string()
        } else {
            name
        },
        anonymous,
        no_copy: false,
        labels: labels.into_iter().collect(),
        options: BTreeMap::new(),
        subpath: String::new(),
    }
}

/// Without a slash at the end, so that paths can be compared.
fn normal(path: &Path) -> PathBuf {
    path.components().collect()
}

/// Those that were asked for, and with `publish_all` one for each that is exposed.
fn ports(new: &NewContainer, image: &Image) -> Vec<PortBinding> {
    let mut ports = new.ports.clone();
    if !new.publish_all {
        return ports;
    }
    let config = image.config.oci().config().clone().unwrap_or_default();
    let of_image = config.exposed_ports().clone().unwrap_or_default();
    let of_image = of_image.iter().filter_map(|text| exposed(text));
    for (target, protocol) in new.exposed.iter().copied().chain(of_image) {
        let is_there = |port: &PortBinding| port.target == target && port.protocol == protocol;
        if !ports.iter().any(is_there) {
            ports.push(PortBinding {
                protocol,
                target,
                host_ip: None,
                published: 0,
                last: 0,
            });
        }
    }
    ports
}

/// `80` or `80/tcp`.
pub fn exposed(text: &str) -> Option<(u16, Protocol)> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
    let protocol = all.into_iter().find(|known| known.as_str() == protocol)?;
    Some((number.parse().ok()?, protocol))
}

fn volume_error(name: &str, error: VolumeError) -> EngineError {
    match error {
        VolumeError::TooShort | VolumeError::Name { .. } | VolumeError::Options(_) => {
            EngineError::Invalid(format!("create {name}: {}", error_chain(&error)))
        }
        other => EngineError::failed(other),
    }
}
