//! `macvlan` and `ipvlan` networks, whose containers are directly on the LAN of a parent interface.
//!
//! ```text
//!      container                 host's namespace
//!   ┌─────────────────┐      ┌───────────────────────┐
//!   │ eth0 ───────────┼──────┤ eth0.10 ──────── eth0 ├──── LAN
//!   │ 192.168.10.7/24 │      │ (parent)              │
//!   └─────────────────┘      └───────────────────────┘
//! ```
//!
//! Their traffic bypasses the host's routes and firewall, so they have no rules and no published ports.
//!
//! Each network has a marker file that contains the name of its parent. The markers tell a restarted daemon which VLAN
//! interfaces the networks that it does not know yet still need. A network without a parent gets one in a namespace of its own,
//! which is pinned on the marker.

pub(crate) mod interface;
pub(crate) mod parent;

use std::{
    collections::BTreeMap,
    fs, io,
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use shoal_fs::Durability;
use shoal_types::spec::Lan;

use crate::{
    config::NetworkConfig,
    endpoint::{Attachment, Target},
    error::AttachError,
    netlink::{KernelError, Socket},
    sys,
};

/// The name of each network's parent, by network ID. The name is empty if the network has no parent.
pub(crate) type Parents = BTreeMap<String, String>;

/// The host's side of this instance's LAN networks.
#[derive(Debug)]
pub(crate) struct Lans {
    directory: PathBuf,
    /// The interface group of the VLAN interfaces that this instance created.
    group: u32,
    /// The content of `directory`, or `None` if it must be read.
    markers: Option<Parents>,
}

impl Lans {
    pub(crate) fn new(config: &NetworkConfig) -> Self {
        Self {
            directory: config.exec_root.join("netns.lans"),
            group: config.link_group(),
            markers: None,
        }
    }

    /// Records the `wanted` networks, and removes all others unless `keep` selects them. `host` is a socket in the host's
    /// namespace.
    pub(crate) fn apply(
        &mut self,
        host: &mut Socket,
        wanted: &Parents,
        keep: &dyn Fn(&str) -> bool,
    ) -> Result<(), KernelError> {
        let failed = |error| KernelError::new("markers of LAN networks", &error);
        let is_first = self.markers.is_none();
        let mut markers = match self.markers.take() {
            Some(markers) => markers,
            None => read_markers(&self.directory).map_err(failed)?,
        };
        for (id, parent) in wanted {
            let is_new = !markers.contains_key(id);
            if is_new {
                fs::create_dir_all(&self.directory).map_err(failed)?;
                // A marker must never be empty by accident, and IDs cannot start with a dot.
                let temporary = self.directory.join(".new");
                let (path, name) = (self.directory.join(id), parent.as_bytes());
                shoal_fs::replace_via(&path, &temporary, 0o600, name, Durability::Unflushed)
                    .map_err(failed)?;
                markers.insert(id.clone(), parent.clone());
            }
            // A missing parent must not fail the other networks. It is looked up again for each container.
            if (is_new || is_first)
                && !parent.is_empty()
                && let Err(error) = parent::provide(host, parent, self.group)
            {
                let error = shoal_types::text::error_chain(&error);
                tracing::warn!(network = id, error, "failed to prepare a LAN network");
            }
        }
        let (needed, unneeded): (Parents, Parents) = markers
            .into_iter()
            .partition(|(id, _)| wanted.contains_key(id) || keep(id));
        for (id, parent) in &unneeded {
            if needed.values().all(|other| other != parent) {
                parent::remove(host, parent, self.group)?;
            }
            sys::unpin(&self.directory.join(id)).map_err(failed)?;
        }
        if needed.is_empty() && (is_first || !unneeded.is_empty()) {
            shoal_fs::remove_tree(&self.directory).map_err(failed)?;
        }
        self.markers = Some(needed);
        Ok(())
    }

    pub(crate) fn remove_all(mut self, host: &mut Socket) -> Result<(), KernelError> {
        self.apply(host, &Parents::new(), &|_| false)
    }

    /// Creates or finds the container's interface, and configures it.
    pub(crate) fn connect(
        &self,
        host: &mut Socket,
        lan: &Lan,
        target: &mut Target<'_>,
        attachment: &Attachment<'_>,
    ) -> Result<(), AttachError> {
        if interface::adopt(target, attachment, self.group)? {
            return Ok(());
        }
        let state = attachment.state();
        let mut own;
        let (socket, parent) = if let Some(name) = &lan.parent {
            let index = parent::provide(host, name, self.group);
            let index = index.map_err(|source| AttachError::Parent {
                network: state.name.clone(),
                source,
            })?;
            (host, index)
        } else {
            let failed = attachment.failed("create the network's parent interface");
            let in_namespace = |error| failed(KernelError::new("network namespace", &error));
            let namespace = sys::pinned_or_new(&self.directory.join(&state.id));
            let namespace = namespace.map_err(in_namespace)?;
            own = Socket::route_in(namespace.as_fd()).map_err(in_namespace)?;
            let index = parent::isolated(&mut own, namespace.as_fd(), state.mtu);
            (&mut own, index.map_err(&failed)?)
        };
        interface::create(socket, (lan.mode, parent, self.group), target, attachment)
    }
}

fn read_markers(directory: &Path) -> io::Result<Parents> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Parents::new()),
        entries => entries?,
    };
    let mut markers = Parents::new();
    for entry in entries {
        let entry = entry?;
        if let Some(id) = entry.file_name().to_str().filter(|id| !id.starts_with('.')) {
            // A pinned namespace cannot be read.
            let parent = fs::read_to_string(entry.path()).unwrap_or_default();
            markers.insert(id.to_owned(), parent);
        }
    }
    Ok(markers)
}
