//! Warns about the unsupported values of keys that are otherwise supported.

use super::{
    model::{IpamPool, Network, Service},
    report::Report,
    service_parts::{BindOptions, VolumeOptions},
};

/// A value of `security_opt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecurityOption {
    Default,
    NoNewPrivileges,
    NoSeccomp,
    NoAppArmor,
}

impl SecurityOption {
    pub fn of(text: &str) -> Option<Self> {
        match text.split_once([':', '=']).unwrap_or((text, "")) {
            ("no-new-privileges", "" | "true") => Some(Self::NoNewPrivileges),
            ("no-new-privileges", "false") => Some(Self::Default),
            ("seccomp", "unconfined") => Some(Self::NoSeccomp),
            ("apparmor", "unconfined") => Some(Self::NoAppArmor),
            _ => None,
        }
    }
}

pub(super) fn service(path: &[&str; 2], service: &Service, report: &mut Report) {
    let at = |key: &'static str| [path[0], path[1], key];
    let first = service
        .healthcheck
        .as_ref()
        .and_then(|check| check.test.0.first());
    if first.is_some_and(|first| !["", "CMD", "CMD-SHELL", "NONE"].contains(&first.as_str())) {
        let path = [path[0], path[1], "healthcheck", "test"];
        report.warning_at(
            &path,
            "never runs: the list must start with \"CMD\" or \"CMD-SHELL\"",
        );
    }
    for (key, words) in [
        ("command", &service.command),
        ("entrypoint", &service.entrypoint),
    ] {
        if words.0.iter().any(|word| word.contains('\u{a0}')) {
            report.warning_at(
                &at(key),
                "has a no-break space, which does not separate words: use a normal space",
            );
        }
    }
    for (index, mount) in service.volumes.0.iter().enumerate() {
        let foreign = match (mount.kind.as_str(), &mount.bind, &mount.volume) {
            ("volume", Some(options), _) if *options != BindOptions::default() => "bind",
            ("bind", _, Some(options)) if *options != VolumeOptions::default() => "volume",
            _ => continue,
        };
        let message = format!(
            "has {foreign} options, which have no effect on a {}",
            mount.kind
        );
        report.warning_at(&[path[0], path[1], "volumes", &index.to_string()], &message);
    }
}

pub(super) fn security_options(path: &[&str; 2], service: &Service, report: &mut Report) {
    for option in &service.security_opt {
        if SecurityOption::of(option).is_none() {
            let message = format!(
                "has no effect with {option}; the supported options are no-new-privileges, seccomp=unconfined and apparmor=unconfined"
            );
            report.warning_at(&[path[0], path[1], "security_opt"], &message);
        }
    }
}

impl IpamPool {
    pub fn is_ipv6(&self) -> bool {
        let fields = [&self.subnet, &self.gateway, &self.ip_range];
        let first = fields.into_iter().find(|text| !text.is_empty());
        first.is_some_and(|text| text.contains(':'))
    }
}

pub(super) fn network(path: &[&str; 2], network: &Network, report: &mut Report) {
    for (index, pool) in network.ipam.config.iter().enumerate() {
        let is_only_subnet =
            pool.gateway.is_empty() && pool.ip_range.is_empty() && pool.aux_addresses.is_empty();
        if !pool.is_ipv6() || (network.enable_ipv6 && is_only_subnet) {
            continue;
        }
        let message = if network.enable_ipv6 {
            "sets only the subnet: stack networks derive their IPv6 addresses from their IPv4 addresses"
        } else {
            "has no effect without enable_ipv6"
        };
        let path = [path[0], path[1], "ipam", "config", &index.to_string()];
        report.warning_at(&path, message);
    }
    if network.driver == "bridge" && !network.external.external {
        let path = [path[0], path[1], "driver"];
        report.warning_at(
            &path,
            "is changed to overlay, because a bridge network is local to one node",
        );
    }
}
