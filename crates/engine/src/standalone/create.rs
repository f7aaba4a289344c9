//! Creates standalone containers. Every reference in a request is resolved once, here, and saved in the record.

mod joins;
mod mounts;
pub(crate) mod request;

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use shoal_image::Image;
use shoal_types::{
    ContainerId,
    spec::{ContainerSpec, MountKind, Protocol},
};

use self::request::{Entrypoint, NetworkChoice, NetworkRequest, NewContainer};
use super::{Desired, Goal, GoalState, Lookup, Membership, Run, entry::Entry};
use crate::{
    blueprint::{Blueprint, NetworkMode, PortBinding},
    clock,
    container::{
        apparmor, cdi,
        make::{self, context::ImageDefaults, error::SpecError},
        runtimes::OWN,
    },
    engine::{Engine, Inner},
    error::EngineError,
    image_config::image_config,
    names,
    network::{error::NetworkError, scope::Scope},
    spawn::blocking,
    volumes::commands::volume_error,
};

pub use self::mounts::clean_path;

impl Entrypoint {
    /// Makes `spec` independent of this setting, and checks that it has a command to run.
    fn apply(self, spec: &mut ContainerSpec, image: &ImageDefaults) -> Result<(), SpecError> {
        if self == Self::Inherited {
            return make::command(&spec.command, &spec.args, image).map(drop);
        }
        spec.command = std::mem::take(&mut spec.args);
        if spec.command.is_empty() && self == Self::Empty {
            spec.command.clone_from(&image.cmd);
        }
        if spec.command.is_empty() {
            return Err(SpecError::NoCommand);
        }
        Ok(())
    }
}

impl Inner {
    /// Writes the record, after which the container exists. Returns the volumes that were created for it.
    fn write(&self, desired: &Desired) -> Result<Vec<String>, EngineError> {
        let mut new = Vec::new();
        let id = desired.blueprint.id;
        for volume in desired.blueprint.volumes() {
            let owner = volume.anonymous.then_some(id);
            let volumes = &self.tools.volumes;
            let made = volumes.create(volume, owner);
            let made = made.map_err(|error| volume_error("create", &volume.name, &error))?;
            if volume.anonymous && !made.is_new {
                // It is borrowed. The cleanup after a removed `--rm` owner must not delete it.
                volumes.disown(&volume.name).map_err(EngineError::failed)?;
            }
            new.extend(made.is_new.then_some(made.name));
        }
        self.records.store(desired).map_err(EngineError::failed)?;
        if !desired.auto_remove {
            self.disown_volumes(desired);
        }
        Ok(new)
    }
}

impl Engine {
    /// Creates a container without starting it. The container is durable when this returns.
    pub async fn create(&self, new: NewContainer) -> Result<ContainerId, EngineError> {
        if self.is_in_memory() {
            let text =
                "cannot create containers: this daemon runs tasks in memory only (--null-runtime)";
            return Err(EngineError::Invalid(text.to_owned()));
        }
        let id = ContainerId::generate(rand::random);
        let images = &self.inner.tools.images;
        let lease = images.lease(&new.spec.image, id.as_str()).await;
        let lease = lease.map_err(|_| EngineError::NoImage(new.spec.image.clone()))?;
        let image = Arc::clone(&lease);
        let mut leases = vec![lease];
        for mount in &new.mounts {
            if let MountKind::Image { image, .. } = &mount.kind {
                // A missing image is reported when the mounts are resolved.
                leases.extend(images.lease(image, id.as_str()).await);
            }
        }
        let reserved = if new.name.is_empty() {
            loop {
                let taken = |name: &str| {
                    self.entry(name).is_ok() || self.inner.reserved.lock().contains(name)
                };
                // A concurrent request may have taken the name.
                if let Ok(reserved) = self.reserve(&names::free(taken)) {
                    break reserved;
                }
            }
        } else {
            self.reserve(new.name.strip_prefix('/').unwrap_or(&new.name))?
        };
        let desired = self
            .resolve_request(id, new, &image, reserved.name.clone())
            .await?;
        let inner = self.inner.clone();
        // Runs to completion even if the client disconnects, so the container is created entirely or not at all.
        let make = move || {
            inner.creating.lock().insert(id);
            let made = inner.write(&desired);
            match &made {
                Ok(volumes) => {
                    let entry = Arc::new(Entry::new(desired, Run::default()));
                    for volume in volumes.iter().cloned() {
                        inner.emit(&entry, crate::events::EventKind::VolumeCreated { volume });
                    }
                    inner.clone().spawn_worker(entry, true);
                }
                Err(_) => {
                    // Removes the volumes that were created for it.
                    inner.tools.volumes.remove_owned(|owner| *owner == id);
                }
            }
            inner.creating.lock().remove(&id);
            drop((reserved, leases));
            made.map(|_| id)
        };
        let id = blocking(make).await?;
        if let Err(error) = self.populate(id, &image, false).await {
            // The start tries again and reports the error.
            tracing::warn!(container.id = %id, %error, "failed to populate the container's volumes from its image");
        }
        Ok(id)
    }

    /// Resolves all references in the request.
    async fn resolve_request(
        &self,
        id: ContainerId,
        mut new: NewContainer,
        image: &Image,
        name: String,
    ) -> Result<Desired, EngineError> {
        let defaults = ImageDefaults::of(image, PathBuf::new());
        let command = new.entrypoint.apply(&mut new.spec, &defaults);
        command.map_err(EngineError::invalid)?;
        let mounts = self.mounts(&mut new, image)?;
        self.resolve_joins(&mut new).await?;
        let mut host = new.host.clone();
        let defaults = self.inner.tools.defaults();
        if host.runtime.is_empty() && new.spec.init != Some(true) {
            // Saved so that a later change of the node's default does not affect the container.
            host.runtime.clone_from(&defaults.runtimes.default);
        }
        if host.runtime.is_empty() {
            OWN[0].clone_into(&mut host.runtime);
        }
        let (network, mut networks) = self.memberships(&new.network).await?;
        let mut ports = ports(&new, image);
        if network != NetworkMode::Own {
            // Ports can be published only from a private network namespace.
            ports.clear();
        }

        let mut links = self.find_links(&new.links, &networks)?;
        if let Some(first) = networks.first_mut() {
            first.links.clone_from(&links);
        }
        if let NetworkChoice::Own(requests) = &new.network {
            for (index, request) in requests.iter().enumerate() {
                let found = self.find_links(&request.links, &networks)?;
                networks[index].links.extend_from_slice(&found);
                links.extend(found);
            }
        }

        let hostname = match network {
            NetworkMode::Of(other) => self.inner.hostname_of(other),
            _ => new.spec.hostname.clone(),
        };
        let desired = Desired {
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
            ports,
            links,
            restart: new.restart,
            auto_remove: new.auto_remove,
            request: new.request,
            goal: Goal::new(GoalState::STOPPED, 0, self.inner.boot.clone()),
        };
        make::check(&desired.blueprint).map_err(EngineError::invalid)?;
        self.inner.tools.check_binds(&desired.blueprint)?;
        apparmor::check(&desired.blueprint)?;
        if desired.blueprint.host.layer_quota.is_some() {
            let supported = self.runtime().check_layer_quota();
            supported
                .map_err(|error| EngineError::Invalid(format!("--storage-opt size: {error}")))?;
        }
        let found = defaults.runtimes.find(&desired.blueprint.host.runtime);
        let other = found.map_err(EngineError::invalid)?;
        if other.is_some() && desired.blueprint.spec.init == Some(true) {
            let name = &desired.blueprint.host.runtime;
            let text = format!(
                "--init needs Shoal's built-in runtime, and cannot be used with --runtime {name}"
            );
            return Err(EngineError::Invalid(text));
        }
        if defaults.remap_of(&desired.blueprint).is_some() {
            make::remap::check(&desired.blueprint, other.is_some())
                .map_err(EngineError::invalid)?;
        }
        cdi::check(&desired.blueprint.host.cdi, &defaults.cdi_dirs)
            .map_err(EngineError::invalid)?;
        Ok(desired)
    }

    async fn memberships(
        &self,
        choice: &NetworkChoice,
    ) -> Result<(NetworkMode, Vec<Membership>), EngineError> {
        let requests = match choice {
            NetworkChoice::Host => return Ok((NetworkMode::Host, Vec::new())),
            NetworkChoice::None => return Ok((NetworkMode::None, Vec::new())),
            NetworkChoice::Of(other) => {
                let id = self.to_join(other).await;
                let mode = id.map_or(NetworkMode::Unresolved, NetworkMode::Of);
                return Ok((mode, Vec::new()));
            }
            NetworkChoice::Own(requests) => requests,
        };
        if requests.is_empty() {
            let bridge = self.inner.networks.bridge().await?;
            let membership = membership(&bridge.id, 0, &NetworkRequest::default());
            return Ok((NetworkMode::Own, vec![membership]));
        }
        let mut memberships = Vec::new();
        for (number, request) in (0..).zip(requests) {
            request.check()?;
            if request.scope == Scope::Swarm || request.is_missing {
                memberships.push(membership(&request.network, number, request));
                continue;
            }
            let network = self.network(&request.network).await?;
            network.check_joinable()?;
            // An address that is in use now may be free by the start.
            let is_outside = |addr: &_| network.pools().all(|pool| !pool.subnet.contains(*addr));
            if let Some(addr) = request.addr.filter(is_outside) {
                let (network, addr) = (network.name.clone(), addr.into());
                return Err(NetworkError::AddressOutside { network, addr }.into());
            }
            memberships.push(membership(&network.id, number, request));
        }
        Ok((NetworkMode::Own, memberships))
    }
}

pub(crate) fn membership(network: &str, number: u32, request: &NetworkRequest) -> Membership {
    Membership {
        network: network.to_owned(),
        name: request.name.clone(),
        links: Vec::new(),
        lookup: match (request.is_missing, request.scope) {
            (false, _) => Lookup::Done,
            (true, Scope::Local) => Lookup::Local,
            (true, Scope::Swarm) => Lookup::LocalOrSwarm,
        },
        scope: Some(request.scope),
        number,
        addr: request.addr,
        addr6: request.addr6,
        mac: request.mac,
        priority: request.priority,
        interface: request.interface.clone(),
        options: request.options.clone(),
        aliases: request.aliases.clone(),
    }
}

/// Returns the requested port bindings, plus one for each exposed port with `publish_all`.
fn ports(new: &NewContainer, image: &Image) -> Vec<PortBinding> {
    let mut ports = new.ports.clone();
    if !new.publish_all {
        return ports;
    }
    let of_image = image_config(Some(image)).exposed_ports().iter().flatten();
    let of_image = of_image.filter_map(|text| exposed(text));
    let mut known: BTreeSet<_> = ports.iter().map(|p| (p.target, p.protocol)).collect();
    for (target, protocol) in new.exposed.iter().copied().chain(of_image) {
        if known.insert((target, protocol)) {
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

/// Parses an exposed port such as `80` or `80/tcp`.
pub fn exposed(text: &str) -> Option<(u16, Protocol)> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = if protocol.is_empty() { "tcp" } else { protocol };
    Some((number.parse().ok()?, protocol.to_lowercase().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_entrypoint_is_not_an_absent_one() {
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect();
        let image = ImageDefaults {
            entrypoint: words("wrapper"),
            cmd: words("plain"),
            ..ImageDefaults::default()
        };
        let run = |entrypoint: Entrypoint, args: &str, image: &ImageDefaults| {
            let mut spec = ContainerSpec::new("image");
            spec.args = words(args);
            entrypoint.apply(&mut spec, image).ok()?;
            Some(
                make::command(&spec.command, &spec.args, image)
                    .unwrap()
                    .join(" "),
            )
        };
        for (entrypoint, args, expected) in [
            (Entrypoint::Inherited, "", Some("wrapper plain")),
            (Entrypoint::Inherited, "own", Some("wrapper own")),
            (Entrypoint::Empty, "", Some("plain")),
            (Entrypoint::Empty, "own", Some("own")),
            (Entrypoint::Reset, "", None),
            (Entrypoint::Reset, "own", Some("own")),
        ] {
            assert_eq!(run(entrypoint, args, &image).as_deref(), expected);
            assert_eq!(run(entrypoint, "", &ImageDefaults::default()), None);
        }
    }
}
