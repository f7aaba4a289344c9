//! Placement constraints: `key == value` or `key != value` (SwarmKit `manager/constraint`).

use std::{net::IpAddr, ops::Bound};

use ipnet::IpNet;

use crate::object::Node;

/// One condition on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Constraint {
    key: Key,
    equal: bool,
    value: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Key {
    Id,
    Hostname,
    Ip,
    Role,
    Os,
    Architecture,
    NodeLabel(String),
    EngineLabel(String),
    /// A well-formed key that no node has. It never matches, with either operator.
    Unknown,
}

/// The constraint is malformed, or no node can ever satisfy it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConstraintError {
    #[error("constraint expected one operator from ==, !=")]
    Operator,
    #[error("key '{0}' is invalid")]
    Key(String),
    #[error("value '{0}' is invalid")]
    Value(String),
    #[error(
        "no node can match '{0}': the keys are node.id, node.hostname, node.ip, node.role, node.platform.os, \
         node.platform.arch, node.labels.NAME and engine.labels.NAME"
    )]
    UnknownKey(String),
    #[error("no node can match '{0}': node.role must be manager or worker")]
    UnknownRole(String),
    #[error(
        "no node can match '{0}': node.ip must be an address, or a network such as 10.0.0.0/24"
    )]
    Address(String),
}

impl Constraint {
    /// Followed by a constraint's key, a node label with the values of the nodes that this node
    /// replaces. Commas separate those nodes, and `=` separates the successive values of one.
    pub const REPLACES: &str = "shoal.replaces.";

    pub fn parse_all(texts: &[String]) -> Result<Vec<Self>, ConstraintError> {
        texts.iter().map(|text| Self::parse(text)).collect()
    }

    /// Returns whether `node` meets all constraints in `texts`. A malformed one matches no node.
    pub fn all_match(texts: &[String], node: &Node) -> bool {
        texts
            .iter()
            .all(|text| Self::parse(text).is_ok_and(|constraint| constraint.matches(node)))
    }

    /// Rejects a malformed constraint, and one that no node can ever satisfy.
    pub fn check(text: &str) -> Result<(), ConstraintError> {
        let Self { key, equal, value } = Self::parse(text)?;
        let is_role = ["manager", "worker"].contains(&value.to_lowercase().as_str());
        let address = value.split_once('/').map_or(&*value, |(net, _)| net);
        match key {
            Key::Unknown => Err(ConstraintError::UnknownKey(text.to_owned())),
            Key::Role if equal && !is_role => Err(ConstraintError::UnknownRole(text.to_owned())),
            Key::Ip if address.parse::<IpAddr>().is_err() => {
                Err(ConstraintError::Address(text.to_owned()))
            }
            _ => Ok(()),
        }
    }

    pub fn parse(text: &str) -> Result<Self, ConstraintError> {
        let (key, equal, value) = if let Some((key, value)) = text.split_once("==") {
            (key, true, value)
        } else if let Some((key, value)) = text.split_once("!=") {
            (key, false, value)
        } else {
            return Err(ConstraintError::Operator);
        };
        let (key, value) = (key.trim(), value.trim());
        if !is_key(key) {
            return Err(ConstraintError::Key(key.to_owned()));
        }
        if !is_value(value) {
            return Err(ConstraintError::Value(value.to_owned()));
        }
        Ok(Self {
            key: Key::parse(key),
            equal,
            value: value.to_owned(),
        })
    }

    /// Returns whether the constraint selects a node by its ID or host name.
    pub fn names_node(&self) -> bool {
        self.equal && matches!(self.key, Key::Id | Key::Hostname)
    }

    /// If the value describes a node that `node` [replaces](Self::REPLACES), the constraint holds
    /// if it held for any of the replaced nodes.
    pub fn matches(&self, node: &Node) -> bool {
        let labels = &node.spec.labels;
        let replaced = labels
            .range::<str, _>((Bound::Included(Self::REPLACES), Bound::Unbounded))
            .map_while(|(label, values)| Some((label.strip_prefix(Self::REPLACES)?, values)))
            .find(|(key, _)| self.key != Key::Unknown && Key::parse(key) == self.key);
        let is_meant = |values: &str| {
            values.split('=').any(|value| match self.key {
                Key::Ip => self.matches_ip(value) == self.equal,
                _ => value.eq_ignore_ascii_case(&self.value),
            })
        };

        match replaced {
            Some((_, nodes)) if nodes.split(',').any(is_meant) => {
                self.equal || !nodes.split(',').all(is_meant)
            }
            _ => self.matches_itself(node),
        }
    }

    /// Like [`Self::matches`], but ignores the nodes that `node` replaces.
    pub fn matches_itself(&self, node: &Node) -> bool {
        let text = match &self.key {
            Key::Unknown => return false,
            Key::Ip => return self.matches_ip(&node.status.addr),
            Key::Id => node.id.as_str(),
            Key::Hostname => &node.description.hostname,
            Key::Role => node.spec.role.as_str(),
            Key::Os => &node.description.platform.os,
            Key::Architecture => &node.description.platform.architecture,
            // A missing label has the empty value, which `!=` matches.
            Key::NodeLabel(label) => node.spec.labels.get(label).map_or("", String::as_str),
            Key::EngineLabel(label) => node
                .description
                .engine_labels
                .get(label)
                .map_or("", String::as_str),
        };
        (text.to_lowercase() == self.value.to_lowercase()) == self.equal
    }

    /// `value` is an address or a network in CIDR form; anything else matches no node.
    fn matches_ip(&self, addr: &str) -> bool {
        let Ok(addr) = addr.parse::<IpAddr>() else {
            return !self.equal;
        };
        if let Ok(wanted) = self.value.parse::<IpAddr>() {
            return (wanted == addr) == self.equal;
        }
        let Some((net, prefix)) = self.value.split_once('/') else {
            return false;
        };
        let (Ok(net), Ok(prefix)) = (net.parse::<IpAddr>(), prefix.parse::<u32>()) else {
            return false;
        };
        if net.is_ipv4() != addr.is_ipv4() {
            return !self.equal;
        }
        let net = u8::try_from(prefix).map(|prefix| IpNet::new(net, prefix));
        matches!(net, Ok(Ok(net)) if net.contains(&addr) == self.equal)
    }
}

impl Key {
    fn parse(key: &str) -> Self {
        let lower = key.to_ascii_lowercase();
        let label = |prefix: &str| {
            lower
                .starts_with(prefix)
                .then(|| key[prefix.len()..].to_owned())
        };
        match lower.as_str() {
            "node.id" => Self::Id,
            "node.hostname" => Self::Hostname,
            "node.ip" => Self::Ip,
            "node.role" => Self::Role,
            "node.platform.os" => Self::Os,
            "node.platform.arch" => Self::Architecture,
            _other => label("node.labels.")
                .map(Self::NodeLabel)
                .or_else(|| label("engine.labels.").map(Self::EngineLabel))
                .unwrap_or(Self::Unknown),
        }
    }
}

/// `^(?i)[a-z_][a-z0-9\-_.]+$`
fn is_key(text: &str) -> bool {
    let mut chars = text.chars();
    let first = chars
        .next()
        .is_some_and(|c| c.is_ascii_alphabetic() || c == '_');
    first && text.len() > 1 && chars.all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// `^(?i)[a-z0-9:\-_\s\.\*\(\)\?\+\[\]\\\^\$\|\/]+$`
fn is_value(text: &str) -> bool {
    let allowed = |c: char| {
        c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || ":-_.*()?+[]\\^$|/".contains(c)
    };
    !text.is_empty() && text.chars().all(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_node_can_ever_meet_is_refused() {
        for (text, advice) in [
            ("node.label.zone==a", "node.labels.NAME"),
            ("node.rol!=manager", "node.role"),
            ("node.role==master", "manager or worker"),
            ("node.ip!=here", "an address"),
        ] {
            let error = Constraint::check(text).expect_err(text).to_string();
            assert!(error.contains(text) && error.contains(advice), "{error}");
        }
        for text in [
            "node.role==Worker",
            "node.role!=x",
            "node.ip==10.0.0.0/8",
            "node.labels.a==b",
        ] {
            assert_eq!(Constraint::check(text), Ok(()), "{text}");
        }
    }

    #[test]
    fn malformed_constraints_say_what_is_wrong() {
        let error = |text| Constraint::parse(text).expect_err(text).to_string();
        assert_eq!(
            error("node.role"),
            "constraint expected one operator from ==, !="
        );
        assert_eq!(error("node.role=manager"), error("x"));
        assert_eq!(error("1x==a"), "key '1x' is invalid");
        assert_eq!(error("node.role=="), "value '' is invalid");
        assert_eq!(error("node.role==a,b"), "value 'a,b' is invalid");
    }
}
