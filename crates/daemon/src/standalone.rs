//! Containers that users made, as the API shows them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use shoal_engine::{
    Engine,
    blueprint::{NetworkMode, PortBinding},
    container::make,
    image::Image,
    standalone::{Membership, Snapshot, Status},
};
use shoal_engine_api::engine::{
    ContainerAddress6, ContainerInfo, ContainerNetwork, ContainerPort, ContainerState,
};
use shoal_types::{Timestamp, spec::LogDriver};

use super::translate;

pub(crate) fn container(container: &Snapshot, engine: &Engine) -> ContainerInfo {
    let (wanted, seen) = (&container.desired, &container.observed);
    let (blueprint, run) = (&wanted.blueprint, &seen.run);
    let spec = &blueprint.spec;
    let tools = engine.tools();
    let image = tools.images.get(&wanted.image_id).ok();
    let config = image
        .as_ref()
        .and_then(|image| image.config.oci().config().clone())
        .unwrap_or_default();
    let own_or = |own: &String, of_image: &Option<String>| {
        if own.is_empty() {
            of_image.clone().unwrap_or_default()
        } else {
            own.clone()
        }
    };
    let end = run.end.as_ref();
    ContainerInfo {
        id: blueprint.id,
        name: blueprint.name.clone(),
        image: spec.image.clone(),
        image_id: wanted.image_id.clone(),
        command: command(spec, image.as_ref()),
        created: wanted.created,
        labels: labels(spec.labels.clone(), config.labels().clone()),
        state: match seen.status {
            // Its first start has failed.
            Status::Exited if run.start == 1 && run.restarts == 0 && run.started.is_none() => {
                ContainerState::Created
            }
            status => state(status),
        },
        pid: seen.pid,
        started_at: run.started.unwrap_or(Timestamp::EPOCH),
        finished_at: end.map_or(Timestamp::EPOCH, |end| end.at),
        exit_code: end.map_or(0, |end| end.code),
        oom_killed: end.is_some_and(|end| end.oom_killed),
        error: end.map(|end| end.error.clone()).unwrap_or_default(),
        task: None,
        service: None,
        node: None,
        hostname: make::hostname(blueprint, &tools.hostname),
        env: translate::environment(
            config.env().clone().unwrap_or_default(),
            spec.env.iter().cloned(),
        ),
        working_dir: own_or(&spec.dir, config.working_dir()),
        user: own_or(&spec.user, config.user()),
        spec: spec.clone(),
        defaults: image
            .as_deref()
            .map(translate::image_settings)
            .unwrap_or_default(),
        networks: networks(container, engine),
        ports: ports(
            container,
            config.exposed_ports().clone().unwrap_or_default(),
        ),
        mounts: blueprint
            .mounts
            .iter()
            .map(|mount| translate::container_mount(mount, &tools.volumes))
            .collect(),
        memory_bytes: blueprint.limits.memory_bytes,
        nano_cpus: blueprint.limits.nano_cpus,
        pids: blueprint.limits.pids,
        log: LogDriver::on(blueprint.log.as_ref(), &tools.log),
        health: seen.health.as_ref().map(translate::health),
        restarts: run.restarts,
        request: Some(wanted.request.clone()),
    }
}

fn command(spec: &shoal_types::spec::ContainerSpec, image: Option<&Arc<Image>>) -> Vec<String> {
    let config = image.and_then(|image| image.config.oci().config().clone());
    let config = config.unwrap_or_default();
    let default = |list: &Option<Vec<String>>| list.clone().unwrap_or_default();
    if !spec.command.is_empty() {
        return [&spec.command[..], &spec.args[..]].concat();
    }
    let mut command = default(config.entrypoint());
    if spec.args.is_empty() {
        command.extend(default(config.cmd()));
    } else {
        command.extend(spec.args.iter().cloned());
    }
    command
}

fn labels(
    own: BTreeMap<String, String>,
    of_image: Option<std::collections::HashMap<String, String>>,
) -> BTreeMap<String, String> {
    let mut labels: BTreeMap<_, _> = of_image.unwrap_or_default().into_iter().collect();
    labels.extend(own);
    labels
}

pub(crate) fn state(status: Status) -> ContainerState {
    match status {
        Status::Created => ContainerState::Created,
        Status::Running => ContainerState::Running,
        Status::Paused => ContainerState::Paused,
        Status::Restarting => ContainerState::Restarting,
        Status::Exited => ContainerState::Exited,
        Status::Removing => ContainerState::Removing,
    }
}

/// The hardware address of an interface: the one that was asked for, else the one that its address gives it.
pub(crate) fn mac(asked: Option<[u8; 6]>, addr: Ipv4Addr) -> String {
    let [a, b, c, d] = addr.octets();
    let octets = asked.unwrap_or([2, 0x42, a, b, c, d]);
    octets.map(|octet| format!("{octet:02x}")).join(":")
}

fn networks(container: &Snapshot, engine: &Engine) -> Vec<ContainerNetwork> {
    let (wanted, seen) = (&container.desired, &container.observed);
    let bare = |name: &str| ContainerNetwork {
        name: name.to_owned(),
        id: String::new(),
        addr: Ipv4Addr::UNSPECIFIED,
        prefix: 0,
        gateway: None,
        v6: None,
        mac: String::new(),
        aliases: Vec::new(),
    };
    match wanted.blueprint.network {
        NetworkMode::Host => return vec![bare("host")],
        NetworkMode::None => return vec![bare("none")],
        NetworkMode::Of(_) | NetworkMode::Unresolved => return Vec::new(),
        NetworkMode::Own => {}
    }
    let shown = |membership: &Membership| {
        let place = seen.run.place(membership).filter(|_| seen.pid != 0);
        let addr = place.map(|place| &place.addr);
        let id = place.map_or(&membership.network, |place| &place.network);
        let network = engine.networks().known(id);
        let pool = network.as_ref().and_then(|network| network.v6.as_ref());
        let v6 = place.and_then(|place| place.addr6).zip(pool);
        let v6 = v6.map(|(addr, pool)| ContainerAddress6 {
            addr,
            prefix: pool.subnet.prefix(),
            gateway: pool.gateway,
        });
        ContainerNetwork {
            name: network.as_ref().map_or_else(
                || membership.network.clone(),
                |network| network.name.clone(),
            ),
            id: id.clone(),
            addr: addr.copied().unwrap_or(Ipv4Addr::UNSPECIFIED),
            prefix: addr.and(network.as_ref()).map_or(0, |n| n.subnet.prefix()),
            gateway: addr
                .and(network.as_ref())
                .filter(|n| !n.internal)
                .map(|n| n.gateway),
            v6,
            mac: addr.map_or_else(String::new, |addr| mac(membership.mac, *addr)),
            aliases: membership.aliases.clone(),
        }
    };
    wanted.networks.iter().map(shown).collect()
}

/// Those that lead to it, and those that it exposes.
fn ports(container: &Snapshot, of_image: Vec<String>) -> Vec<ContainerPort> {
    let published = if container.observed.pid == 0 {
        &[][..]
    } else {
        &container.observed.run.ports[..]
    };
    let any = Ipv4Addr::UNSPECIFIED.into();
    let port = |port: &PortBinding| ContainerPort {
        protocol: port.protocol,
        container: port.target,
        host: Some((port.host_ip.unwrap_or(any), port.published)),
    };
    let mut ports: Vec<ContainerPort> = published.iter().map(port).collect();
    let mut known: BTreeSet<_> = published.iter().map(|p| (p.target, p.protocol)).collect();
    let asked = container.desired.request["ExposedPorts"].as_object();
    let asked = asked.into_iter().flat_map(|ports| ports.keys().cloned());
    for text in asked.chain(of_image) {
        let Some((number, protocol)) = shoal_engine::exposed(&text) else {
            continue;
        };
        if known.insert((number, protocol)) {
            ports.push(ContainerPort {
                protocol,
                container: number,
                host: None,
            });
        }
    }
    ports
}
