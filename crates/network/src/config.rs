//! The datapath's configuration, and the paths, interface names and addresses derived from it.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use shoal_types::spec::Ipv4Net;

use crate::{hash::fnv32, ipv6::Prefix};

/// Settings of one daemon's datapath. Two daemons on a host need different `instance`s,
/// `exec_root`s and `uplink_pool`s.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// Runtime state; namespaces are pinned under `netns/` in it.
    pub exec_root: PathBuf,
    /// Part of the name of every object created in the host's namespace: 4 to 8 lower-case letters and digits, unique on
    /// the host.
    pub instance: String,
    /// The private range from which each uplink takes a pair of addresses. Nothing else on the host may use it. A /16 is
    /// enough for 32,768 networks.
    pub uplink_pool: Ipv4Net,
    /// The DNS servers for names that no network defines, in the order they are tried.
    pub dns_upstreams: Vec<SocketAddr>,
    /// Whether DNS is served by a process that outlives the datapath, instead of a task. The program must then call
    /// [`resolver_main`](crate::resolver_main) if its first argument is [`RESOLVER`](crate::RESOLVER).
    pub dns_process: bool,
    /// Whether IPv6 clients of published ports are proxied to networks without an IPv6 subnet. The program must then call
    /// [`proxy_main`](crate::proxy_main) if its first argument is [`PROXY_PROCESS`](crate::PROXY_PROCESS). Otherwise the
    /// containers of such networks get derived IPv6 addresses.
    pub userland_proxy: bool,
    /// Whether the host drops VXLAN packets whose source is not a node.
    pub vxlan_nodes_only: bool,
    /// The addresses of the clouds' metadata services.
    pub metadata_addresses: Vec<IpAddr>,
    /// Records across reboots which firewall chains accepted published ports beside Docker.
    pub firewall_file: Option<PathBuf>,
}

/// An invalid configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("instance {0:?}: must be 4 to 8 lower-case letters and digits")]
    Instance(String),
    #[error("uplink pool {0}: the prefix length must be between 11 and 31")]
    UplinkPool(Ipv4Net),
}

/// The number of a network's uplink. It determines the uplink's addresses and the name of its host interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Slot(u32);

impl NetworkConfig {
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let fits = (4..=8).contains(&self.instance.len())
            && self
                .instance
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        if !fits {
            return Err(ConfigError::Instance(self.instance.clone()));
        }
        // More slots than five hexadecimal digits would not fit an interface name.
        if !(11..=31).contains(&self.uplink_pool.prefix()) {
            return Err(ConfigError::UplinkPool(self.uplink_pool));
        }
        Ok(())
    }

    pub(crate) fn pins(&self) -> PathBuf {
        self.exec_root.join("netns")
    }

    /// Returns the directory with the control sockets of the DNS resolver.
    pub(crate) fn dns_directory(&self) -> PathBuf {
        self.exec_root.join("dns")
    }

    /// Returns the pin of the namespace that carries encrypted traffic. Its name is not a valid network ID.
    pub(crate) fn sealed_pin(&self) -> PathBuf {
        self.pins().join(".sealed")
    }

    /// Returns the path of the file that records that this daemon enabled forwarding, so that removal can undo it. The file
    /// lists each sysctl with its previous value, and the interfaces between which forwarding stays blocked.
    pub(crate) fn forwarding_marker(&self) -> PathBuf {
        self.exec_root.join("netns.forwarding")
    }

    /// Returns the name of the nftables table in the host's namespace.
    pub(crate) fn host_table(&self) -> String {
        format!("shoal-{}", self.instance)
    }

    /// Returns the name prefix of this instance's host interfaces. No other instance can match it, because the rest of a
    /// name is hexadecimal and `u` is not.
    pub(crate) fn uplink_prefix(&self) -> String {
        format!("s{}u", self.instance)
    }

    /// Returns the interface group that marks this instance's other host interfaces, whose names users choose.
    pub(crate) fn link_group(&self) -> u32 {
        // 0 is the default group, and `ip` treats groups as signed numbers.
        (fnv32(self.instance.as_bytes()) >> 1).max(1)
    }

    pub(crate) fn uplink_name(&self, slot: Slot) -> String {
        format!("{}{:x}", self.uplink_prefix(), slot.0)
    }

    /// Returns the slot of a host interface if it is one of this instance's uplinks.
    pub(crate) fn uplink_slot(&self, interface: &str) -> Option<Slot> {
        let digits = interface.strip_prefix(&self.uplink_prefix())?;
        let slot = Slot(u32::from_str_radix(digits, 16).ok()?);
        (self.uplink_name(slot) == interface).then_some(slot)
    }

    /// Returns the host's and the network's address on an uplink, which form a /31 (RFC 3021).
    pub(crate) fn uplink_addresses(&self, slot: Slot) -> (Ipv4Addr, Ipv4Addr) {
        let first = u32::from(self.uplink_pool.addr()) + 2 * slot.0;
        (first.into(), (first + 1).into())
    }

    /// The slot that an address of the pool belongs to.
    pub(crate) fn slot_of(&self, addr: IpAddr) -> Option<Slot> {
        match addr {
            IpAddr::V4(addr) if self.uplink_pool.contains(addr) => Some(Slot(
                (u32::from(addr) - u32::from(self.uplink_pool.addr())) / 2,
            )),
            _ => None,
        }
    }

    /// Returns the prefix of the uplinks' IPv6 addresses.
    pub(crate) fn uplink_prefix6(&self) -> Prefix {
        Prefix::of(&self.instance)
    }

    /// Returns the slot for a new network. An ID always gets the same slot, unless that slot is taken.
    pub(crate) fn free_slot(&self, id: &str, taken: &BTreeSet<Slot>) -> Option<Slot> {
        let count = u32::try_from(self.uplink_pool.len() / 2).expect("checked: at most 2^20");
        let hash = fnv32(id.as_bytes());
        (0..count)
            .map(|step| Slot((hash % count + step) % count))
            .find(|slot| !taken.contains(slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(instance: &str, pool: &str) -> NetworkConfig {
        NetworkConfig {
            exec_root: "/run/x".into(),
            instance: instance.to_owned(),
            uplink_pool: pool.parse().unwrap(),
            dns_upstreams: Vec::new(),
            dns_process: false,
            userland_proxy: false,
            vxlan_nodes_only: false,
            metadata_addresses: Vec::new(),
            firewall_file: None,
        }
    }

    #[test]
    fn a_shoal_instance_recognises_only_its_own_interface_names() {
        let ours = config("abcd", "169.254.0.0/16");
        let other = config("abcdu1", "169.254.0.0/16");
        let slot = ours.free_slot("net", &BTreeSet::new()).unwrap();
        assert_eq!(ours.uplink_slot(&ours.uplink_name(slot)), Some(slot));
        assert_eq!(ours.uplink_slot(&other.uplink_name(slot)), None);
        assert_eq!(other.uplink_slot(&ours.uplink_name(slot)), None);
        assert!(
            config("abcdefgh", "10.0.0.0/11")
                .uplink_name(Slot((1 << 20) - 1))
                .len()
                <= 15
        );
    }

    #[test]
    fn network_uplinks_never_share_an_address() {
        let config = config("abcd", "10.9.0.0/30");
        let first = config.free_slot("a", &BTreeSet::new()).unwrap();
        let second = config.free_slot("a", &BTreeSet::from([first])).unwrap();
        assert_ne!(first, second);
        assert_eq!(
            config.free_slot("a", &BTreeSet::from([first, second])),
            None
        );
        let (near, far) = config.uplink_addresses(second);
        for addr in [near, far] {
            assert_eq!(config.slot_of(addr.into()), Some(second));
        }
        assert_eq!(config.slot_of([10, 9, 0, 4].into()), None);
    }

    #[test]
    fn network_config_validation_reports_which_setting_is_invalid() {
        for instance in ["abc", "abcdefghi", "ABCD", "ab-d"] {
            assert!(matches!(
                config(instance, "10.0.0.0/16").check(),
                Err(ConfigError::Instance(_))
            ));
        }
        assert!(matches!(
            config("abcd", "10.0.0.0/8").check(),
            Err(ConfigError::UplinkPool(_))
        ));
        assert!(matches!(
            config("abcd", "10.0.0.0/32").check(),
            Err(ConfigError::UplinkPool(_))
        ));
        assert_eq!(config("abcd", "10.0.0.0/16").check(), Ok(()));
    }
}
