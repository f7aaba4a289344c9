//! The exceptions to the confinement of a deploy token (`--allow`), and the checks that a token leaves to the nodes.

use std::{
    collections::BTreeSet,
    fmt,
    path::{Component, Path, PathBuf},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use crate::{
    git::GitSource,
    spec::{CAPABILITIES, LogDriver, check_stack_name},
};

/// The maximum length of an exception, in bytes.
const MAX_LENGTH: usize = 1024;

/// One thing that a deploy token may do although it reaches beyond the token's stack. It is stored as its text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Allow {
    /// Run commands in the stack's containers, and copy their files.
    Exec,
    /// Mount the API socket with the label `shoal.socket=discover`.
    Discover,
    /// Mount exactly this host path. Paths below it are excluded, because a container could replace them with symbolic links.
    Bind {
        path: PathBuf,
        read_only: bool,
    },
    Volume(String),
    /// Use this volume driver with any options.
    VolumeDriver(String),
    /// Join this network. `host` is the host's network.
    Network(String),
    /// Create networks with a subnet of the token's choice.
    Subnet,
    /// Answer to this DNS name in a network that other stacks use.
    Alias(String),
    Secret(String),
    Config(String),
    /// Run a node's copy of this repository's images without asking the registry.
    Image(String),
    /// Route this wildcard host.
    Host(String),
    /// Add this capability. The name is in upper case and has no `CAP_`.
    Capability(String),
    Sysctl(String),
    /// Publish the ports from `first` to `last`. Port 0 stands for a port that the cluster chooses.
    Ports {
        first: u16,
        last: u16,
    },
    LogDriver(String),
    /// Change the seccomp or AppArmor profile.
    SecurityOpt,
    /// Lower the OOM score.
    OomScoreAdj,
    /// Use the device with this path or CDI name.
    Device(String),
    /// Name this service of another stack in `forward-auth=`.
    ForwardAuth(String),
    /// Fork this stack or copy its data, which reveals its current and earlier data and secrets.
    Fork(String),
    /// Reach the clouds' [metadata services](crate::metadata).
    Metadata,
    /// Fetch submodules and Git LFS files from `HOST[:PORT][/PATH]`, or from below that path.
    Git(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid --allow {text:?}: expected {expected}")]
pub struct ParseAllowError {
    text: String,
    expected: &'static str,
}

impl Allow {
    /// Returns the exception for a capability, whose name may have any case and the prefix `CAP_`.
    pub fn capability(name: &str) -> Self {
        let name = name.to_ascii_uppercase();
        Self::Capability(name.strip_prefix("CAP_").unwrap_or(&name).to_owned())
    }

    /// Returns whether this exception includes `needed`.
    pub fn covers(&self, needed: &Self) -> bool {
        match (self, needed) {
            (
                Self::Bind { path, read_only },
                Self::Bind {
                    path: source,
                    read_only: only_reads,
                },
            ) => path == source && (*only_reads || !read_only),
            (
                Self::Ports { first, last },
                Self::Ports {
                    first: low,
                    last: high,
                },
            ) => first <= low && high <= last,
            (Self::Device(all), Self::Device(name)) if all.ends_with("/gpu=all") => {
                name.starts_with(all.trim_end_matches("all"))
            }
            (Self::Git(prefix), Self::Git(repository)) => Path::new(repository).starts_with(prefix),
            _ => self == needed,
        }
    }

    /// Returns whether the exception can give root access to a node.
    pub fn amounts_to_root(&self) -> bool {
        match self {
            Self::Bind { path, read_only } => {
                let is_home = path == Path::new("/root")
                    || (path.starts_with("/home") && path.iter().count() <= 3);
                let mut system = [
                    "/etc",
                    "/usr",
                    "/bin",
                    "/sbin",
                    "/lib",
                    "/var/spool",
                    "/var/lib/shoal",
                ]
                .iter();
                let is_sensitive = is_home
                    || !crate::host_path::is_data(path)
                    || path.iter().any(|name| name == ".ssh")
                    || system.any(|tree| path.starts_with(tree));
                is_sensitive && !(*read_only && crate::fork::is_readable(path))
            }
            Self::Network(name) => name == "host",
            Self::VolumeDriver(name) => name == "local",
            Self::Capability(name) => {
                !matches!(name.as_str(), "NET_ADMIN" | "SYS_NICE" | "IPC_LOCK")
            }
            Self::Device(name) => {
                name.starts_with('/')
                    && ![
                        "/dev/dri",
                        "/dev/net/tun",
                        "/dev/snd",
                        "/dev/ttyUSB",
                        "/dev/ttyACM",
                    ]
                    .iter()
                    .any(|safe| name.starts_with(safe))
            }
            _ => false,
        }
    }

    fn bind(value: &str) -> Option<Self> {
        let read_only = value.strip_suffix(":ro");
        let path = PathBuf::from(read_only.unwrap_or(value));
        let is_plain =
            !value.contains("{{") && path.components().all(|c| c != Component::ParentDir);
        let read_only = read_only.is_some();
        (value.starts_with('/') && is_plain).then_some(Self::Bind { path, read_only })
    }

    /// Returns `None` for a path that a server could resolve to a place outside of it.
    pub fn git(place: &str) -> Option<Self> {
        let place = place.trim_end_matches('/').trim_end_matches(".git");
        let (server, path) = place.split_once('/').unwrap_or((place, "."));
        let source: GitSource = format!("https://{server}/{path}").parse().ok()?;
        let is_plain = !source.url.contains('%') && !place.contains("..") && !place.contains('#');
        is_plain.then(|| Self::Git(place.replacen(server, &server.to_lowercase(), 1)))
    }

    fn ports(value: &str) -> Option<Self> {
        if value == "auto" {
            return Some(Self::Ports { first: 0, last: 0 });
        }
        let (first, last) = value.split_once('-').unwrap_or((value, value));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (0 < first && first <= last).then_some(Self::Ports { first, last })
    }
}

impl FromStr for Allow {
    type Err = ParseAllowError;

    fn from_str(text: &str) -> Result<Self, ParseAllowError> {
        const ANY: &str = "exec, discover, metadata, subnet, security-opt, oom-score-adj, or KEY=VALUE with the key bind, volume, \
                           volume-driver, network, alias, secret, config, image, host, forward-auth, fork, git, cap, device, sysctl, port or log-driver";
        let error = |expected| ParseAllowError {
            text: text.chars().take(100).collect(),
            expected,
        };
        if text.len() > MAX_LENGTH || text.contains(char::is_control) {
            return Err(error("at most 1024 bytes without control characters"));
        }
        let Some((key, value)) = text.split_once('=').filter(|(_, value)| !value.is_empty()) else {
            return match text {
                "exec" => Ok(Self::Exec),
                "discover" => Ok(Self::Discover),
                "metadata" => Ok(Self::Metadata),
                "subnet" => Ok(Self::Subnet),
                "security-opt" => Ok(Self::SecurityOpt),
                "oom-score-adj" => Ok(Self::OomScoreAdj),
                _ => Err(error(ANY)),
            };
        };
        let name = value.to_owned();
        match key {
            "bind" => Self::bind(value).ok_or_else(|| {
                error("an absolute path without .. or templates, and optionally :ro")
            }),
            "volume" => Ok(Self::Volume(name)),
            "volume-driver" => Ok(Self::VolumeDriver(name)),
            "network" => Ok(Self::Network(name)),
            "alias" => Ok(Self::Alias(name.to_lowercase())),
            "secret" => Ok(Self::Secret(name)),
            "config" => Ok(Self::Config(name)),
            "image" if crate::image::repository_of(value) == value => Ok(Self::Image(name)),
            "image" => Err(error("a repository without a tag or digest")),
            "forward-auth" => Ok(Self::ForwardAuth(name)),
            "fork" if check_stack_name(value).is_ok() => Ok(Self::Fork(name)),
            "fork" => Err(error("the name of a stack")),
            "git" => Self::git(value).ok_or_else(|| {
                error("a server and optionally a path, such as git.example.com/team")
            }),
            "host" if value == "*" || value.starts_with("*.") => {
                Ok(Self::Host(name.to_lowercase()))
            }
            "host" => Err(error(
                "a wildcard such as *.example.com or *; other hosts need no exception",
            )),
            "cap" => {
                let allow = Self::capability(value);
                let mut known = CAPABILITIES.split(' ').chain(["ALL"]);
                let is_known = known.any(|name| Self::capability(name) == allow);
                let allow = is_known.then_some(allow);
                allow.ok_or_else(|| error("a capability such as NET_ADMIN"))
            }
            "device" if value.contains('/') => Ok(Self::Device(name)),
            "device" => Err(error("a path such as /dev/net/tun, or a CDI name")),
            "sysctl" => Ok(Self::Sysctl(name)),
            "port" => Self::ports(value)
                .ok_or_else(|| error("a port, a range such as 8000-8099, or auto")),
            "log-driver" if LogDriver::NAMES.contains(&value) || LogDriver::names_plugin(value) => {
                Ok(Self::LogDriver(name))
            }
            "log-driver" => Err(error(
                "fluentd, gelf, journald, syslog or the name of a log plugin",
            )),
            _ => Err(error(ANY)),
        }
    }
}

impl fmt::Display for Allow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exec => f.write_str("exec"),
            Self::Discover => f.write_str("discover"),
            Self::Metadata => f.write_str("metadata"),
            Self::Subnet => f.write_str("subnet"),
            Self::SecurityOpt => f.write_str("security-opt"),
            Self::OomScoreAdj => f.write_str("oom-score-adj"),
            Self::Bind { path, read_only } => {
                let suffix = if *read_only { ":ro" } else { "" };
                write!(f, "bind={}{suffix}", path.display())
            }
            Self::Volume(name) => write!(f, "volume={name}"),
            Self::VolumeDriver(name) => write!(f, "volume-driver={name}"),
            Self::Network(name) => write!(f, "network={name}"),
            Self::Alias(name) => write!(f, "alias={name}"),
            Self::Secret(name) => write!(f, "secret={name}"),
            Self::Config(name) => write!(f, "config={name}"),
            Self::Image(name) => write!(f, "image={name}"),
            Self::ForwardAuth(name) => write!(f, "forward-auth={name}"),
            Self::Fork(name) => write!(f, "fork={name}"),
            Self::Git(place) => write!(f, "git={place}"),
            Self::Host(name) => write!(f, "host={name}"),
            Self::Capability(name) => write!(f, "cap={name}"),
            Self::Device(name) => write!(f, "device={name}"),
            Self::Sysctl(name) => write!(f, "sysctl={name}"),
            Self::LogDriver(name) => write!(f, "log-driver={name}"),
            Self::Ports { last: 0, .. } => f.write_str("port=auto"),
            Self::Ports { first, last } if first == last => write!(f, "port={first}"),
            Self::Ports { first, last } => write!(f, "port={first}-{last}"),
        }
    }
}

impl TryFrom<String> for Allow {
    type Error = ParseAllowError;

    fn try_from(text: String) -> Result<Self, ParseAllowError> {
        text.parse()
    }
}

impl From<Allow> for String {
    fn from(allow: Allow) -> Self {
        allow.to_string()
    }
}

/// Marks a spec that a deploy token stored, and its tasks. It lists the checks that only a task's node can make.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Confined {
    /// The token's stack.
    pub stack: String,
    /// The volumes that must be new or have the stack's label. Templates in the names are not expanded.
    pub volumes: BTreeSet<String>,
    /// The images that the token chose. Their registries must grant them, unless they are cluster images.
    pub images: BTreeSet<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allow(text: &str) -> Allow {
        text.parse().unwrap()
    }

    #[test]
    fn every_exception_is_stored_as_its_text() {
        let all = "exec discover metadata subnet security-opt oom-score-adj bind=/srv bind=/srv:ro volume=v volume-driver=local \
                   network=edge alias=db secret=s config=c image=registry:5000/a host=*.example.com cap=NET_ADMIN \
                   sysctl=net.core.somaxconn port=80 port=80-90 port=auto log-driver=gelf git=a.test git=a.test:22/team";
        for text in all.split(' ') {
            let json = serde_json::to_string(&allow(text)).unwrap();
            assert_eq!(json, format!("{text:?}"));
            assert_eq!(serde_json::from_str::<Allow>(&json).unwrap(), allow(text));
        }
        assert_eq!(allow("cap=cap_net_admin"), allow("cap=NET_ADMIN"));
    }

    #[test]
    fn invalid_exceptions_are_rejected() {
        let all = "all exec=1 bind bind= bind=srv bind=/a/../b bind=/{{.Node.ID}} image=a:1 host=a.example cap=FLY port=0 \
                   git=https://a.test git=git@a.test:team git=a.test/x/../y port=9-8 port=70000 log-driver=splunk volume=a\nb";
        for text in all.split(' ') {
            assert!(text.parse::<Allow>().is_err(), "{text}");
        }
        assert!(
            format!("volume={}", "v".repeat(1024))
                .parse::<Allow>()
                .is_err()
        );
    }

    #[test]
    fn an_exception_covers_only_its_own_path_or_range() {
        for (given, needed, is_covered) in [
            ("bind=/srv", "bind=/srv/", true),
            ("bind=/srv", "bind=/srv:ro", true),
            ("bind=/srv:ro", "bind=/srv", false),
            ("bind=/srv", "bind=/srv/a", false),
            ("port=80-90", "port=90", true),
            ("port=80-90", "port=91", false),
            ("port=1-65535", "port=auto", false),
            ("secret=a", "config=a", false),
        ] {
            assert_eq!(
                allow(given).covers(&allow(needed)),
                is_covered,
                "{given} {needed}"
            );
        }
    }

    #[test]
    fn a_git_exception_covers_whole_names_below_its_path() {
        let team = allow("git=A.test/team/");
        assert!(team.covers(&allow("git=a.test/team/theme.git")));
        for other in [
            "a.test/teammate/x",
            "a.test:22/team/x",
            "a.test.b.test/team",
        ] {
            assert!(!team.covers(&allow(&format!("git={other}"))), "{other}");
        }
    }
}
