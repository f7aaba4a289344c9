//! The keys that release 0.3.0 ignored, and that a deploy token may be unable to use.
//!
//! A service that has run without such a key can still be updated with its token.

use std::mem;

use shoal_api_types::wire::{AppArmor, NetworkAttachmentConfig, ServiceSpec};
use shoal_compose::{SecurityOption, Service};
use shoal_types::spec::ContainerOptions;

use super::gpu_requests;

pub(crate) const KEYS: [&str; 12] = [
    "cgroup",
    "cpu_shares",
    "devices",
    gpu_requests::KEY,
    "ipc",
    "network_mode",
    "pid",
    "privileged",
    "runtime",
    "security_opt",
    "userns_mode",
    "uts",
];

/// Removes `key` from the service. If it was set, returns a spec that needs the same permission.
pub(crate) fn take(service: &mut Service, key: &str) -> Option<ServiceSpec> {
    let mut spec = ServiceSpec::default();
    let text = match key {
        "cgroup" => mem::take(&mut service.cgroup),
        "cpu_shares" => mem::take(&mut service.cpu_shares),
        "devices" => mem::take(&mut service.devices.0).join(","),
        gpu_requests::KEY => gpu_requests::take(service).ok()?.join(","),
        "ipc" => mem::take(&mut service.ipc.0),
        "pid" => service.pid.0.take()?,
        "privileged" => service.privileged.0.0.take()?.to_string(),
        "runtime" if service.runtime != "runc" => mem::take(&mut service.runtime),
        "userns_mode" => mem::take(&mut service.userns_mode.0),
        "uts" => mem::take(&mut service.uts),
        "network_mode"
            if !matches!(
                service.network_mode.0.as_str(),
                "" | "bridge" | "default" | "none"
            ) =>
        {
            spec.task_template.networks.push(NetworkAttachmentConfig {
                target: mem::take(&mut service.network_mode.0),
                ..NetworkAttachmentConfig::default()
            });
            return Some(spec);
        }
        "security_opt" if service.security_opt.iter().any(|option| is_profile(option)) => {
            service.security_opt.retain(|option| !is_profile(option));
            let privileges = spec.container_mut().privileges.get_or_insert_default();
            privileges.app_armor = Some(AppArmor {
                mode: "disabled".into(),
            });
            return Some(spec);
        }
        _ => return None,
    };

    let key = if key == gpu_requests::KEY {
        "devices"
    } else {
        key
    };
    ContainerOptions::default().set(key, &text).ok()?;
    spec.labels
        .insert(format!("{}{key}", ContainerOptions::PREFIX), text);
    Some(spec)
}

fn is_profile(option: &str) -> bool {
    SecurityOption::of(option).is_none()
        && (option.starts_with("seccomp") || option.starts_with("apparmor"))
}
