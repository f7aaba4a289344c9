//! Sysctls of a container's interface in one network.

use serde::{Deserialize, Serialize};

/// The maximum length of the option's value, in bytes.
const MAX_LENGTH: usize = 4096;

/// The setting `net.PROTOCOL.GROUP.IFNAME.NAME=VALUE`, in which `IFNAME` is a placeholder for the interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("net.{}={value}", self.path("IFNAME").replace('/', "."))]
pub struct InterfaceSysctl {
    protocol: String,
    group: String,
    name: String,
    pub value: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InterfaceSysctlError {
    #[error(
        "unrecognised network interface sysctl {0:?}: write net.X.Y.ethN.Z=V as net.X.Y.IFNAME.Z=V, where X is ipv4, ipv6 or mpls"
    )]
    Syntax(String),
    #[error("the endpoint's sysctls are longer than {MAX_LENGTH} bytes")]
    TooLong,
}

impl InterfaceSysctl {
    /// Docker's endpoint option, whose value is a comma-separated list of settings.
    pub const OPTION: &str = "com.docker.network.endpoint.sysctls";

    /// Parses the value of [`Self::OPTION`].
    pub fn parse_list(text: &str) -> Result<Vec<Self>, InterfaceSysctlError> {
        if text.len() > MAX_LENGTH {
            return Err(InterfaceSysctlError::TooLong);
        }
        let settings = text.split(',').filter(|setting| !setting.is_empty());
        let parse = |setting: &str| {
            Self::parse(setting).ok_or_else(|| InterfaceSysctlError::Syntax(setting.to_owned()))
        };
        settings.map(parse).collect()
    }

    fn parse(setting: &str) -> Option<Self> {
        let (key, value) = setting.split_once('=')?;
        let parts: Vec<&str> = key.split('.').collect();
        let ["net", protocol, group, interface, name] = parts[..] else {
            return None;
        };
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let is_word = |part: &str| !part.is_empty() && part.bytes().all(is_allowed);
        // The docker CLI converts `--network` options to lower case.
        let is_valid = interface.eq_ignore_ascii_case("IFNAME")
            && matches!(protocol, "ipv4" | "ipv6" | "mpls")
            && is_word(group)
            && is_word(name)
            && !value.is_empty();
        is_valid.then(|| Self {
            protocol: protocol.to_owned(),
            group: group.to_owned(),
            name: name.to_owned(),
            value: value.to_owned(),
        })
    }

    /// Returns the path below `/proc/sys/net` for an interface.
    pub fn path(&self, interface: &str) -> String {
        format!("{}/{}/{interface}/{}", self.protocol, self.group, self.name)
    }

    pub fn disables_ipv6(&self) -> bool {
        self.name == "disable_ipv6" && self.value != "0"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_placeholder_is_replaced_in_any_case() {
        let text = "net.ipv4.conf.IFNAME.forwarding=1,net.ipv6.neigh.ifname.locktime=5";
        let all = InterfaceSysctl::parse_list(text).unwrap();
        let paths: Vec<_> = all.iter().map(|sysctl| sysctl.path("eth0.1")).collect();
        assert_eq!(
            paths,
            ["ipv4/conf/eth0.1/forwarding", "ipv6/neigh/eth0.1/locktime"]
        );
        assert_eq!(all[1].to_string(), "net.ipv6.neigh.IFNAME.locktime=5");
    }

    #[test]
    fn only_settings_of_the_interface_are_accepted() {
        for text in [
            "net.ipv4.conf.eth0.forwarding=1",
            "net.ipv4.conf.IFNAME.forwarding",
            "net.ipv4.conf.IFNAME.forwarding=",
            "net.ipv4.ip_forward=1",
            "net.core.conf.IFNAME.x=1",
            "net.ipv4.conf.IFNAME.a/b=1",
        ] {
            let error = InterfaceSysctlError::Syntax(text.to_owned());
            assert_eq!(InterfaceSysctl::parse_list(text), Err(error));
        }
        let long = InterfaceSysctl::parse_list(&",".repeat(MAX_LENGTH + 1));
        assert_eq!(long, Err(InterfaceSysctlError::TooLong));
    }
}
