//! What the client remembers of a cluster's managers, so that it finds them when servers change.
//!
//! It is stored apart from the context, which only the user's commands edit.

use std::{collections::BTreeMap, fs, path::Path};

use serde::{Deserialize, Serialize};
use shoal_api_types::wire::{Peer, SwarmInfo};

use super::address::SshAddress;
use crate::{config::write_private, error::Result};

const MAX_MANAGERS: usize = 9;
const MAX_NODES: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Known {
    /// The cluster's ID. It is empty until a manager has answered.
    pub(super) cluster: String,
    managers: Vec<Peer>,
    /// The address that has answered last.
    pub(super) last: String,
    /// The ID of the node at each address, including former managers.
    pub(crate) nodes: BTreeMap<String, String>,
}

/// An address at which a manager may be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) address: SshAddress,
    /// No user has named it, so it must not prompt for a password or for an unknown host key.
    pub(crate) is_guess: bool,
}

impl Known {
    /// A missing or damaged file is like a first connection.
    pub(crate) fn load(path: &Path) -> Self {
        serde_json::from_slice(&fs::read(path).unwrap_or_default()).unwrap_or_default()
    }

    pub(crate) fn save(&self, path: &Path) -> Result {
        write_private(path, serde_json::json!(self).to_string().as_bytes())
    }

    /// Returns whether `swarm` is the report of a manager of this cluster.
    pub(super) fn accepts(&self, swarm: &SwarmInfo) -> bool {
        // A manager that has just started may not have its state yet.
        let is_same = swarm
            .cluster
            .as_ref()
            .is_none_or(|own| own.id == self.cluster);
        swarm.control_available && (is_same || self.cluster.is_empty())
    }

    /// Records the report of the manager at `address`.
    pub(crate) fn learn(&mut self, address: &SshAddress, swarm: &SwarmInfo) {
        let Some(cluster) = &swarm.cluster else {
            return;
        };
        if cluster.id != self.cluster || self.nodes.len() + MAX_MANAGERS >= MAX_NODES {
            self.nodes.clear();
        }

        self.cluster.clone_from(&cluster.id);
        self.last = address.to_string();
        self.managers = managers_of(swarm).cloned().collect();
        let labelled = self
            .managers
            .iter()
            .filter(|own| own.login.parse::<SshAddress>().is_ok());
        self.nodes
            .extend(labelled.map(|own| (own.login.clone(), own.node_id.clone())));
        self.nodes.insert(self.last.clone(), swarm.node_id.clone());
    }

    /// Returns whether the node at `address` has stopped being a manager.
    pub(super) fn has_left(&self, address: &SshAddress) -> bool {
        let node = self.nodes.get(&address.to_string());
        node.is_some_and(|node| self.managers.iter().all(|own| own.node_id != *node))
    }

    /// Returns the addresses to try, which may repeat. Those of former managers come last, because
    /// a deleted server makes `ssh` wait.
    pub(super) fn logins(&self, configured: &[SshAddress]) -> Vec<Login> {
        let named = configured.iter().cloned().chain(self.last.parse().ok());
        let mut all: Vec<_> = named
            .map(|address| Login {
                address,
                is_guess: false,
            })
            .collect();

        let is_configured = |id: &String| {
            configured
                .iter()
                .any(|own| self.nodes.get(&own.to_string()) == Some(id))
        };
        for manager in self
            .managers
            .iter()
            .filter(|own| !is_configured(&own.node_id))
        {
            all.extend(logins_of(manager, &configured[0]));
        }
        all.sort_by_key(|login| (self.has_left(&login.address), login.is_guess));
        all
    }
}

pub(crate) fn managers_of(swarm: &SwarmInfo) -> impl Iterator<Item = &Peer> {
    swarm.remote_managers.iter().flatten().take(MAX_MANAGERS)
}

/// Returns the ways to reach `manager` for a user who reaches another one as `like`.
pub(crate) fn logins_of(manager: &Peer, like: &SshAddress) -> Vec<Login> {
    let mut logins = Vec::new();
    if let Ok(added) = manager.login.parse::<SshAddress>() {
        let own = SshAddress {
            user: like.user.clone(),
            ..added.clone()
        };
        logins.extend([own, added].map(|address| Login {
            address,
            is_guess: false,
        }));
    }

    let hosts = [&manager.addr, &manager.hostname].map(|host| host.parse::<SshAddress>());
    logins.extend(
        hosts
            .into_iter()
            .flatten()
            .map(|SshAddress { host, .. }| Login {
                address: SshAddress {
                    host,
                    ..like.clone()
                },
                is_guess: true,
            }),
    );
    logins.dedup();
    logins
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    fn report(cluster: &str, managers: &[&str]) -> SwarmInfo {
        let peer = |name| json!({"NodeID": name, "Login": format!("ssh://root@{name}")});
        typed(json!({
            "NodeID": managers[0], "ControlAvailable": true, "Cluster": {"ID": cluster},
            "RemoteManagers": managers.iter().map(peer).collect::<Vec<_>>(),
        }))
    }

    #[test]
    fn new_managers_come_before_a_host_that_has_left() {
        let (mut known, host) = (Known::default(), ["root@a".parse().unwrap()]);
        let order = |known: &Known| {
            let mut hosts: Vec<_> = known
                .logins(&host)
                .into_iter()
                .map(|own| own.address.host)
                .collect();
            hosts.dedup();
            hosts
        };

        known.learn(&host[0], &report("one", &["a", "b"]));
        assert_eq!(order(&known), ["a", "b"]);
        known.learn(&"root@b".parse().unwrap(), &report("one", &["b", "c"]));
        assert_eq!(order(&known), ["b", "c", "a"]);

        assert!(known.accepts(&report("one", &["c"])));
        assert!(!known.accepts(&report("two", &["a"])));
        assert!(!known.accepts(&SwarmInfo::default()));
    }

    #[test]
    fn only_valid_addresses_are_learned() {
        let manager = typed(json!({"Login": "-v", "Hostname": "a b", "Addr": "[fd00::1]:2377"}));
        let address = "me@[fd00::1]:2222".parse().unwrap();
        assert_eq!(
            logins_of(&manager, &"me@a:2222".parse().unwrap()),
            [Login {
                address,
                is_guess: true
            }]
        );
    }
}
