//! Removes kernel objects that no network needs, including leftovers of a crash.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::fd::AsFd,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::State;
use crate::{
    bridge,
    check::is_id,
    config::{NetworkConfig, Slot},
    encrypted,
    error::ApplyError,
    host::Host,
    lan::Lans,
    model::NetworkState,
    netlink::KernelError,
    overlay,
    routed::Network,
    sys,
};

impl State {
    /// Removes networks that are not desired, and the leftovers of a crash.
    pub(super) fn remove_others(
        &mut self,
        wanted: &BTreeMap<String, Arc<NetworkState>>,
        untouched: &BTreeSet<String>,
        errors: &mut Vec<ApplyError>,
    ) {
        let keep = |id: &String| wanted.contains_key(id) || untouched.contains(id);
        self.states.retain(|id, _| keep(id));
        self.attached.retain(|(id, _), _| keep(id));
        // A network that has become a Linux bridge no longer needs its namespace.
        let keep = |id: &String| {
            untouched.contains(id) || wanted.get(id).is_some_and(|state| state.is_routed())
        };
        let pins = match self.pinned() {
            Ok(pins) => pins,
            Err(error) => {
                let source = KernelError::new("list of pinned namespaces", &error);
                errors.push(ApplyError::host("list the existing networks")(source));
                return;
            }
        };
        for (id, pin) in pins.into_iter().filter(|(id, _)| !keep(id)) {
            let tunnel = match self.networks.remove(&id) {
                Some(mut network) => {
                    let removed = network.clear_tunnel(None, self.host.namespace());
                    self.past_work = self.past_work + network.kernel_work();
                    removed.map(drop)
                }
                None => remove_tunnel(&pin),
            };
            let failed = ApplyError::network(&id, "remove its tunnel to other nodes");
            errors.extend(tunnel.err().map(failed));
            if let Err(error) = sys::unpin(&pin) {
                let source = KernelError::new("pinned namespace", &error);
                errors.push(ApplyError::network(&id, "remove the network namespace")(
                    source,
                ));
            }
        }
        let used = self.used_uplinks();
        // A failed step may have left something behind.
        if errors.is_empty() && self.swept.as_ref() == Some(&used) {
            return;
        }
        match self.stray_uplinks(untouched) {
            Ok(None) => {}
            Ok(Some(links)) => {
                let failed = self.host.delete_uplinks(links);
                if failed.is_empty() {
                    self.swept = Some(used);
                }
                errors.extend(
                    failed
                        .into_iter()
                        .map(ApplyError::host("remove unused uplink interfaces")),
                );
            }
            Err(source) => errors.push(ApplyError::host("list the uplink interfaces")(source)),
        }
    }

    pub(super) fn used_uplinks(&self) -> BTreeSet<Slot> {
        self.networks.values().filter_map(Network::uplink).collect()
    }

    /// Returns this instance's host interfaces that belong to no known network. Returns `None` if they might belong to a
    /// kept network that has not been inspected.
    pub(super) fn stray_uplinks<'a>(
        &mut self,
        kept: impl IntoIterator<Item = &'a String>,
    ) -> Result<Option<Vec<u32>>, KernelError> {
        if self.is_any_unseen(kept) || self.is_any_unseen(self.networks.keys()) {
            return Ok(None);
        }
        let used = self.used_uplinks();
        let links = self.host.uplinks()?.into_iter();
        let strays = links.filter(|(slot, _)| !used.contains(slot));
        Ok(Some(strays.map(|(_, link)| link.index).collect()))
    }

    /// Returns the namespace pins, each with its network ID.
    pub(super) fn pinned(&self) -> io::Result<Vec<(String, PathBuf)>> {
        pinned(&self.config)
    }

    /// Whether any of these networks may have an uplink that this datapath has not seen yet.
    pub(super) fn is_any_unseen<'a>(&self, ids: impl IntoIterator<Item = &'a String>) -> bool {
        ids.into_iter().any(|id| match self.networks.get(id) {
            Some(network) => !network.uplink_is_seen(),
            None => self.config.pins().join(id).exists(),
        })
    }

    /// Deletes the tunnels of networks that are about to be removed. This must happen first, because a new network may
    /// reuse a VNI.
    pub(super) fn free_vnis(
        &mut self,
        wanted: &BTreeMap<String, Arc<NetworkState>>,
        untouched: &BTreeSet<String>,
        errors: &mut Vec<ApplyError>,
    ) {
        for (id, network) in &mut self.networks {
            let tunnel = network.state.as_ref().and_then(|state| state.tunnel());
            if tunnel.is_none() || wanted.contains_key(id) || untouched.contains(id) {
                continue;
            }
            let removed = network.clear_tunnel(None, self.host.namespace());
            let failed = ApplyError::network(id, "remove its tunnel to other nodes");
            errors.extend(removed.err().map(failed));
        }
    }
}

/// Removes the instance's table, uplinks, bridges, namespaces and files. Continues after errors.
pub(crate) fn remove_all(config: &NetworkConfig) -> Vec<KernelError> {
    let mut errors = Vec::new();
    match Host::open(config) {
        Ok(mut host) => {
            errors.extend(host.accept_forwarded(false).err());
            match host.uplinks() {
                Ok(links) => {
                    errors.extend(host.delete_uplinks(links.into_values().map(|link| link.index)));
                }
                Err(error) => errors.push(error),
            }
            errors.extend(bridge::remove_all(&mut host.route, config.link_group()).err());
            errors.extend(Lans::new(config).remove_all(&mut host.route).err());
            host.set_networkd_file(None);
            errors.extend(host.restore_forwarding().err());
            // Delete the table last, because it blocks traffic that must not be forwarded.
            errors.extend(host.delete_table().err());
        }
        Err(error) => errors.push(KernelError::new("netlink socket", &error)),
    }
    let io = |what: &str, result: io::Result<()>| match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Some(KernelError::new(what, &error))
        }
        _ => None,
    };
    match pinned(config) {
        Ok(pins) => {
            for (id, pin) in pins {
                errors.extend(remove_tunnel(&pin).err());
                errors.extend(io(&format!("pinned namespace {id}"), sys::unpin(&pin)));
            }
        }
        Err(error) => errors.extend(io("list of pinned namespaces", Err(error))),
    }
    errors.extend(encrypted::remove(&config.sealed_pin()).err());
    errors.extend(io(
        "directory of pinned namespaces",
        fs::remove_dir(config.pins()),
    ));
    errors
}

/// Removes the tunnel interface from the namespace pinned at `pin`, if both exist.
fn remove_tunnel(pin: &Path) -> Result<(), KernelError> {
    match sys::open_pinned(pin) {
        Ok(Some(namespace)) => overlay::remove(namespace.as_fd()),
        // Without a namespace there is no tunnel. Other errors are reported when the pin is removed.
        _ => Ok(()),
    }
}

fn pinned(config: &NetworkConfig) -> io::Result<Vec<(String, PathBuf)>> {
    let mut pins = Vec::new();
    for entry in fs::read_dir(config.pins())? {
        let entry = entry?;
        if let Some(id) = entry.file_name().to_str().filter(|id| is_id(id)) {
            pins.push((id.to_owned(), entry.path()));
        }
    }
    pins.sort();
    Ok(pins)
}
