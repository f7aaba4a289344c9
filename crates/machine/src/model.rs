//! A server, as all providers describe it.

use std::{collections::BTreeMap, net::IpAddr};

use serde::{Deserialize, Serialize};

use crate::error::{MachineError, Result};

/// The labels that Shoal sets. Their values have at most 63 lowercase letters, digits and hyphens.
pub mod label {
    pub(crate) const PREFIX: &str = "shoal-";
    pub const CLUSTER: &str = "shoal-cluster";
    /// The host key from the user data. It is removed when the server has stopped using it.
    pub const BOOT_KEY: &str = "shoal-boot-key";
    /// The host key that the server has generated itself.
    pub const HOST_KEY: &str = "shoal-host-key";
    /// The ID of the server's node.
    pub const NODE: &str = "shoal-node";
    /// The ID of the node that the server was created to replace.
    pub const REPLACES: &str = "shoal-replaces";
}

pub(crate) type Labels = BTreeMap<String, String>;

const MAX_NAME: usize = 50;

/// Fails unless `name` suits a host, a label and a tag. `what` is its purpose.
pub fn check_name(what: &str, name: &str) -> Result {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if name.len() <= MAX_NAME
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && !name.ends_with('-')
        && name.chars().all(is_allowed)
    {
        return Ok(());
    }
    Err(MachineError::Refused(format!(
        "invalid {what} {name:?}: use at most {MAX_NAME} lowercase letters, digits and inner hyphens"
    )))
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// Any state that the server leaves by itself.
    #[default]
    Changing,
    Running,
    Off,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Changing => "changing",
            Self::Running => "running",
            Self::Off => "off",
        }
    }
}

/// In a request for a [`Quote`], an empty field selects the provider's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hardware {
    #[serde(rename = "type")]
    pub kind: String,
    pub location: String,
    pub image: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Quote {
    #[serde(flatten)]
    pub hardware: Hardware,
    /// Such as "2 CPUs, 4 GB of memory".
    pub description: String,
    /// Such as "4.00 USD a month".
    pub price: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub id: String,
    pub name: String,
    pub status: Status,
    /// The first one is used for SSH. Empty while the server has none.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    #[serde(flatten)]
    pub hardware: Hardware,
    #[serde(default)]
    pub price: String,
    /// All labels, including those of the user.
    #[serde(default)]
    pub labels: Labels,
}

impl Machine {
    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.get(key).map(String::as_str)
    }

    /// Returns `None` unless Shoal has created the server.
    pub fn cluster(&self) -> Option<&str> {
        self.label(label::CLUSTER)
    }

    /// Returns whether the server has never been ready for Shoal's installation, so that it has no data.
    pub fn is_blank(&self) -> bool {
        self.label(label::BOOT_KEY).is_some()
    }
}

/// A server that should exist.
#[derive(Debug, Clone, Serialize)]
pub struct Order {
    pub cluster: String,
    pub name: String,
    #[serde(flatten)]
    pub hardware: Hardware,
    /// The public SSH key that may log in as root.
    pub login_key: String,
    pub labels: Labels,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_safe_in_urls_tags_and_paths() {
        assert!(check_name("name", "web-1").is_ok());
        for name in ["", "-a", "a-", "A", "a.b", "a/b", "a:b", &"a".repeat(51)] {
            assert!(check_name("name", name).is_err(), "{name}");
        }
    }
}
