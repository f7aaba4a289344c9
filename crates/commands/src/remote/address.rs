//! Parses the addresses of daemons and SSH servers.

use std::{fmt, net::Ipv6Addr, str::FromStr};

use shoal_api_types::client::Endpoint;

use crate::{
    error::{CliError, Result},
    opts::BadValue,
};

/// `[ssh://][USER@]HOST[:PORT][/SOCKET]`. The SSH configuration supplies the parts that are missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SshAddress {
    pub(crate) user: Option<String>,
    /// A host name, an alias from the SSH configuration, or an IP address without brackets.
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
    /// The absolute path of the daemon's socket on the server.
    pub(crate) socket: Option<String>,
}

/// Whether `ssh` can read `name` neither as an option nor, in a `ProxyCommand`, as shell syntax.
fn is_plain_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    (1..=255).contains(&name.len()) && !name.starts_with('-') && name.chars().all(is_plain)
}

impl FromStr for SshAddress {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        // The message does not repeat the address, which may contain a password.
        let invalid = |reason: &str| {
            BadValue::new(format!(
                "invalid SSH address: {reason}. Write ssh://[USER@]HOST[:PORT]"
            ))
        };
        let text = text.strip_prefix("ssh://").unwrap_or(text);
        let (authority, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let (user, server) = match authority.rsplit_once('@') {
            Some((user, server)) => (Some(user), server),
            None => (None, authority),
        };
        if user.is_some_and(|user| user.contains(':')) {
            return Err(invalid("it must not contain a password"));
        }
        if user.is_some_and(|user| !is_plain_name(user)) {
            return Err(invalid("the user name is not valid"));
        }
        let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
        let (host, port) = match server.rsplit_once(':') {
            Some((host, port)) if !is_ipv6(server) && !server.ends_with(']') => (host, Some(port)),
            _ => (server, None),
        };
        let bracketed = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
        let host = bracketed.unwrap_or(host);
        if !is_plain_name(host) && !is_ipv6(host) {
            return Err(invalid("the host name is not valid"));
        }
        let port = port.map(|port| port.parse().unwrap_or(0));
        if port == Some(0) {
            return Err(invalid("the port must be between 1 and 65535"));
        }
        Ok(Self {
            user: user.map(str::to_owned),
            host: host.to_owned(),
            port,
            socket: (path.len() > 1).then(|| path.to_owned()),
        })
    }
}

impl fmt::Display for SshAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ssh://")?;
        if let Some(user) = &self.user {
            write!(f, "{user}@")?;
        }
        if self.host.contains(':') {
            write!(f, "[{}]", self.host)?;
        } else {
            f.write_str(&self.host)?;
        }
        if let Some(port) = self.port {
            write!(f, ":{port}")?;
        }
        f.write_str(self.socket.as_deref().unwrap_or_default())
    }
}

/// Parses an address other than `ssh://`.
pub(super) fn parse_host(host: &str) -> Result<Endpoint> {
    // As in Docker, the scheme is optional.
    let full = if host.contains("://") {
        host.to_owned()
    } else if host.starts_with('/') {
        format!("unix://{host}")
    } else {
        format!("tcp://{host}")
    };
    full.parse()
        .map_err(|error| CliError::message(format!("unable to parse docker host: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_printed_as_they_are_parsed() {
        for text in [
            "ssh://a",
            "ssh://root@a.example:2222",
            "ssh://me@corp@10.0.0.1/run/s.sock",
            "ssh://[fd00::1]",
            "ssh://u@[fd00::1]:22",
        ] {
            assert_eq!(text.parse::<SshAddress>().unwrap().to_string(), text);
        }
        let bare: SshAddress = "root@fd00::1".parse().unwrap();
        assert_eq!((bare.host.as_str(), bare.port), ("fd00::1", None));
    }

    #[test]
    fn options_shell_syntax_and_passwords_are_rejected() {
        for text in [
            "ssh://",
            "ssh://-oProxyCommand=x",
            "ssh://-l@a",
            "ssh://a;b",
            "ssh://$(x)@a",
            "ssh://@a",
            "ssh://a b",
            "ssh://a:0",
            "ssh://a:65536",
            "ssh://u:hunter2@a",
            "tcp://a",
        ] {
            let error = text.parse::<SshAddress>().unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
