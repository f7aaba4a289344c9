//! Container settings that Compose has and Docker's service spec lacks.
//!
//! Each travels as the service label `shoal.container.KEY`, where KEY is the Compose key. To add
//! one, add a field and an arm in [`ContainerOptions::set`]. The agent's blueprint and the check
//! of deploy tokens then fail to compile until they handle the field.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
};

use serde::{Deserialize, Serialize};

use super::{
    name::check_reference,
    service::{PortConfig, Protocol},
};

/// The most entries of a list.
const MAX_ENTRIES: usize = 1024;
/// The longest entry or single value, in bytes.
const MAX_LENGTH: usize = 512;

/// The settings of a task's container that come from `shoal.container.*` labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerOptions {
    /// If set, the task has no address in any network.
    pub network_mode: Option<NetworkMode>,
    /// A port that is not listed is published on all addresses.
    pub port_addresses: Vec<PortAddress>,
    /// The names of services, by the aliases under which only this container resolves them.
    pub links: BTreeMap<String, String>,
    pub devices: Vec<Device>,
    pub privileged: bool,
    pub host_pid: bool,
    pub host_ipc: bool,
    pub host_uts: bool,
    pub host_cgroup: bool,
    pub host_userns: bool,
    /// The name of an AppArmor profile.
    pub apparmor: String,
    /// The name of an OCI runtime.
    pub runtime: String,
    pub domainname: String,
    pub cpuset: String,
    pub cpu_shares: u32,
    pub cpu_period: u32,
    pub cpu_quota: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkMode {
    /// The container has only a loopback interface.
    Isolated,
    /// The container joins the network namespace of a task of this service.
    Service(String),
}

/// One host address of a published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{}:{target}/{protocol}", SocketAddr::new(*addr, *published))]
pub struct PortAddress {
    pub addr: IpAddr,
    /// 0 if the cluster chooses the number. `target` then identifies the port.
    pub published: u16,
    pub target: u16,
    pub protocol: Protocol,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Device {
    /// A device of the node, or a directory of devices.
    Path {
        source: String,
        target: String,
        /// Any combination of `r`, `w` and `m`.
        access: String,
    },
    /// A CDI name, such as `nvidia.com/gpu=all`.
    Cdi(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ContainerOptionError {
    #[error("there is no such option")]
    Unknown,
    #[error("expected {expected}, not {text:?}")]
    Value {
        expected: &'static str,
        text: String,
    },
    #[error("expected at most {MAX_ENTRIES} entries of at most {MAX_LENGTH} bytes each")]
    TooLong,
}

type Result<T> = std::result::Result<T, ContainerOptionError>;

impl ContainerOptions {
    /// The prefix of the labels.
    pub const PREFIX: &str = "shoal.container.";
    pub const NETWORK_MODE: &str = "shoal.container.network_mode";

    /// Returns whether `label` sets an option.
    pub fn is_label(label: &str) -> bool {
        let is_known = |key| Self::default().set(key, "") != Err(ContainerOptionError::Unknown);
        label.strip_prefix(Self::PREFIX).is_some_and(is_known)
    }

    /// Sets the option `key` from the text of its label. Lists are separated by commas.
    pub fn set(&mut self, key: &str, text: &str) -> Result<()> {
        let host = || one(text, "host", |text| (text == "host").then_some(true));
        let number = |expected, range: RangeInclusive<u32>| {
            one(text, expected, |text| {
                text.parse().ok().filter(|n| range.contains(n))
            })
        };

        match key {
            "network_mode" => {
                self.network_mode = Some(one(text, "none or service:NAME", network_mode)?);
            }
            "port_addresses" => {
                let expected = "ADDRESS:PUBLISHED:TARGET/PROTOCOL";
                self.port_addresses = list(text, expected, port_address)?;
            }
            "links" => self.links = list(text, "SERVICE:ALIAS", link)?,
            "devices" => {
                self.devices = list(text, "/SOURCE[:/TARGET][:rwm] or a CDI name", device)?;
            }
            "privileged" => {
                self.privileged = one(text, "true", |text| (text == "true").then_some(true))?;
            }
            "pid" => self.host_pid = host()?,
            "ipc" => self.host_ipc = host()?,
            "uts" => self.host_uts = host()?,
            "cgroup" => self.host_cgroup = host()?,
            "userns_mode" => self.host_userns = host()?,
            "apparmor" => self.apparmor = one(text, "the name of a profile", name)?,
            "runtime" => self.runtime = one(text, "the name of a runtime", name)?,
            "domainname" => {
                let short = |text: &str| name(text).filter(|name| name.len() <= 64);
                self.domainname = one(text, "a domain of at most 64 characters", short)?;
            }
            "cpuset" => self.cpuset = one(text, "CPU numbers such as 0-2,4", cpuset)?,
            "cpu_shares" => self.cpu_shares = number("2 to 262144", 2..=262_144)?,
            "cpu_period" => self.cpu_period = number("1000 to 1000000", 1000..=1_000_000)?,
            "cpu_quota" => self.cpu_quota = number("1000 to 1000000000", 1000..=1_000_000_000)?,
            _ => return Err(ContainerOptionError::Unknown),
        }
        Ok(())
    }

    /// Returns the service whose network namespace the container joins.
    pub fn network_owner(&self) -> Option<&str> {
        match &self.network_mode {
            Some(NetworkMode::Service(name)) => Some(name),
            Some(NetworkMode::Isolated) | None => None,
        }
    }

    /// Returns the host addresses of a port of the spec. An empty list means all addresses.
    pub fn addresses_of(&self, port: &PortConfig) -> Vec<IpAddr> {
        let is_for_port = |entry: &&PortAddress| {
            (entry.protocol, entry.published) == (port.protocol, port.published)
                && (port.published != 0 || entry.target == port.target)
        };
        let entries = self.port_addresses.iter().filter(is_for_port);
        let mut addresses: Vec<IpAddr> = entries.map(|entry| entry.addr).collect();

        addresses.sort_unstable();
        addresses.dedup();
        addresses
    }

    /// Like [`Self::addresses_of`], for a port whose number has been allocated. Returns `None` if
    /// it matches none of the spec's ports, which are `requested`.
    pub fn addresses_of_allocated(
        &self,
        port: &PortConfig,
        requested: &[PortConfig],
    ) -> Option<Vec<IpAddr>> {
        let mut similar = requested
            .iter()
            .filter(|other| (other.protocol, other.mode) == (port.protocol, port.mode));
        let fixed = similar
            .clone()
            .find(|other| other.published == port.published && other.published != 0);
        let request = fixed
            .or_else(|| similar.find(|other| other.published == 0 && other.target == port.target));
        request.map(|request| self.addresses_of(request))
    }
}

impl Device {
    /// Returns the path on the node, or the CDI name.
    pub fn source(&self) -> &str {
        let (Self::Path { source, .. } | Self::Cdi(source)) = self;
        source
    }
}

fn one<T>(text: &str, expected: &'static str, parse: impl Fn(&str) -> Option<T>) -> Result<T> {
    if text.len() > MAX_LENGTH {
        return Err(ContainerOptionError::TooLong);
    }
    let parsed = parse(text).filter(|_| !text.contains(char::is_control));
    parsed.ok_or_else(|| ContainerOptionError::Value {
        expected,
        text: text.to_owned(),
    })
}

fn list<T, C: FromIterator<T>>(
    text: &str,
    expected: &'static str,
    parse: fn(&str) -> Option<T>,
) -> Result<C> {
    if text.split(',').count() > MAX_ENTRIES {
        return Err(ContainerOptionError::TooLong);
    }
    text.split(',')
        .map(|entry| one(entry, expected, parse))
        .collect()
}

fn name(text: &str) -> Option<String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
    (!text.is_empty() && text.chars().all(is_allowed)).then(|| text.to_owned())
}

fn network_mode(text: &str) -> Option<NetworkMode> {
    if text == "none" {
        return Some(NetworkMode::Isolated);
    }
    let service = text.strip_prefix("service:")?;
    check_reference(service).ok()?;
    Some(NetworkMode::Service(service.to_owned()))
}

fn port_address(text: &str) -> Option<PortAddress> {
    let (ports, protocol) = text.split_once('/')?;
    let (host, target) = ports.rsplit_once(':')?;
    let host: SocketAddr = host.parse().ok()?;
    Some(PortAddress {
        addr: host.ip().to_canonical(),
        published: host.port(),
        target: target.parse().ok()?,
        protocol: protocol.parse().ok()?,
    })
}

fn link(text: &str) -> Option<(String, String)> {
    let (service, alias) = text.split_once(':')?;
    Some((name(alias)?, name(service)?))
}

fn device(text: &str) -> Option<Device> {
    if !text.starts_with('/') {
        let (kind, id) = text.split_once('=')?;
        return (kind.contains('/') && !id.is_empty()).then(|| Device::Cdi(text.to_owned()));
    }

    // The paths below /dev/serial/by-path contain colons.
    let is_access =
        |text: &str| (1..=3).contains(&text.len()) && text.chars().all(|c| "rwm".contains(c));
    let with_access = text.rsplit_once(':').filter(|(_, last)| is_access(last));
    let (paths, access) = with_access.unwrap_or((text, "rwm"));
    let (source, target) = match paths.find(":/") {
        Some(at) => (&paths[..at], &paths[at + 1..]),
        None => (paths, paths),
    };
    (!target.contains(':')).then(|| Device::Path {
        source: source.to_owned(),
        target: target.to_owned(),
        access: access.to_owned(),
    })
}

fn cpuset(text: &str) -> Option<String> {
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        if first.parse::<u16>().ok()? > last.parse::<u16>().ok()? {
            return None;
        }
    }
    Some(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::PublishMode;

    fn parse(key: &str, text: &str) -> Result<ContainerOptions> {
        let mut options = ContainerOptions::default();
        options.set(key, text).map(|()| options)
    }

    #[test]
    fn invalid_values_are_refused() {
        for (key, text) in [
            ("network_mode", "service:"),
            ("network_mode", "container:a"),
            ("port_addresses", "localhost:1:1/tcp"),
            ("port_addresses", "127.0.0.1:70000:1/tcp"),
            ("links", "db"),
            ("devices", "dev/null"),
            ("devices", "/dev/null:/dev/x:rwx"),
            ("devices", &vec!["/a"; MAX_ENTRIES + 1].join(",")),
            ("pid", "service:a"),
            ("domainname", "a\nb"),
            ("cpuset", "3-1"),
            ("cpu_quota", "1"),
            ("other", "1"),
        ] {
            assert!(parse(key, text).is_err(), "{key}={text}");
        }
    }

    #[test]
    fn a_device_has_an_optional_target_and_access() {
        for (text, expected) in [
            ("/a", ["/a", "/a", "rwm"]),
            ("/a:r", ["/a", "/a", "r"]),
            ("/a:1.0:/b:rw", ["/a:1.0", "/b", "rw"]),
        ] {
            let [source, target, access] = expected.map(str::to_owned);
            assert_eq!(
                parse("devices", text).unwrap().devices,
                [Device::Path {
                    source,
                    target,
                    access
                }]
            );
        }
    }

    #[test]
    fn an_allocated_port_has_the_addresses_of_its_request() {
        let options = parse("port_addresses", "127.0.0.1:81:80/tcp,[::1]:0:80/tcp").unwrap();
        let port = |published, target| PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target,
            published,
            mode: PublishMode::Ingress,
        };
        let requested = [port(0, 80), port(81, 9000), port(82, 80)];

        for (allocated, expected) in [
            (port(81, 9000), "Some([127.0.0.1])"),
            (port(82, 80), "Some([])"),
            (port(30000, 80), "Some([::1])"),
            (port(83, 1), "None"),
        ] {
            let found = options.addresses_of_allocated(&allocated, &requested);
            assert_eq!(format!("{found:?}"), expected);
        }
    }
}
