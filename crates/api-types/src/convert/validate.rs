//! Refuses container specs that no node could run: values that the kernel rejects, and text that would corrupt files in the
//! container. Users get the error when they send the spec, instead of from a failed task.

use std::net::IpAddr;

use shoal_types::{
    spec::{CAPABILITIES, ContainerSpec, MountKind},
    template,
};

use super::error::{Result, SpecError};
use crate::wire::ErrorCode;

const FIELD: &str = "TaskTemplate.ContainerSpec";

/// The signal names, from signal(7).
const SIGNALS: &str = "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT SEGV STKFLT STOP SYS TERM \
TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ";

/// The resource limit names, from getrlimit(2).
const LIMITS: &str = "core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";

pub(super) fn check(spec: &ContainerSpec) -> Result<()> {
    runnable(spec)?;
    templates(spec)
}

/// Checks a standalone container, which has no templates.
pub fn check_container(spec: &ContainerSpec) -> Result<()> {
    runnable(spec).map_err(for_container)
}

/// Rewrites an error about a field of a service to name the same field of a container.
#[must_use]
pub fn for_container(mut error: SpecError) -> SpecError {
    const NAMES: [(&str, &str); 13] = [
        ("OomScoreAdj", "HostConfig.OomScoreAdj"),
        ("Command", "Entrypoint"),
        ("Args", "Cmd"),
        ("Dir", "WorkingDir"),
        ("Groups", "HostConfig.GroupAdd"),
        ("Hosts", "HostConfig.ExtraHosts"),
        ("DNSConfig.Nameservers", "HostConfig.Dns"),
        ("DNSConfig.Search", "HostConfig.DnsSearch"),
        ("DNSConfig.Options", "HostConfig.DnsOptions"),
        ("CapabilityAdd", "HostConfig.CapAdd"),
        ("CapabilityDrop", "HostConfig.CapDrop"),
        ("Ulimits", "HostConfig.Ulimits"),
        ("Sysctls", "HostConfig.Sysctls"),
    ];
    if let SpecError::Invalid { field, message, .. } = &mut error
        && let Some(own) = field.strip_prefix(&format!("{FIELD}."))
    {
        let renamed = NAMES
            .iter()
            .find_map(|(of_task, name)| Some([name, own.strip_prefix(of_task)?].concat()));
        *field = renamed.unwrap_or_else(|| own.to_owned());
        *message = message.trim_start_matches("ContainerSpec: ").to_owned();
    }
    error
}

fn runnable(spec: &ContainerSpec) -> Result<()> {
    texts(spec)?;
    let lists = [
        ("CapabilityAdd", &spec.cap_add),
        ("CapabilityDrop", &spec.cap_drop),
    ];
    for (field, names) in lists {
        for (n, name) in names.iter().enumerate() {
            let bare = name.to_ascii_uppercase();
            let bare = bare.strip_prefix("CAP_").unwrap_or(&bare);
            if bare != "ALL" && !is_in(CAPABILITIES, bare) {
                let message = format!("unknown capability: {name:?}");
                let error = invalid(&format!("{field}[{n}]"), message);
                return Err(error.with_code(ErrorCode::InvalidCapability));
            }
        }
    }
    let signal = spec.stop_signal.as_str();
    if !signal.is_empty() && !is_signal(signal) {
        let error = invalid("StopSignal", format!("invalid signal: {signal:?}"));
        return Err(error.with_code(ErrorCode::InvalidSignal));
    }
    for (n, limit) in spec.ulimits.iter().enumerate() {
        let field = format!("Ulimits[{n}]");
        if !is_in(LIMITS, &limit.name) {
            let message = format!("invalid ulimit type: {:?}", limit.name);
            return Err(invalid(&field, message).with_code(ErrorCode::InvalidUlimit));
        }
        if limit.hard != -1 && (limit.soft == -1 || limit.soft > limit.hard) {
            let message = format!("{}: the soft limit is above the hard limit", limit.name);
            return Err(invalid(&field, message));
        }
    }
    if let Some(key) = spec.sysctls.keys().find(|key| !is_namespaced(key)) {
        let message = format!("sysctl {key:?} is not in a separate kernel namespace");
        return Err(invalid("Sysctls", message));
    }
    let dir = spec.dir.as_str();
    if !dir.is_empty() && !dir.starts_with('/') {
        let message =
            format!("the working directory {dir:?} is invalid, it needs to be an absolute path");
        return Err(invalid("Dir", message));
    }
    hosts(spec)?;
    for (n, mount) in spec.mounts.iter().enumerate() {
        let target = mount
            .target
            .components()
            .fold(0_usize, |depth, part| match part {
                std::path::Component::Normal(_) => depth + 1,
                std::path::Component::ParentDir => depth.saturating_sub(1),
                _ => depth,
            });
        if target == 0 {
            let message = "the destination can't be '/'";
            return Err(invalid(&format!("Mounts[{n}].Target"), message));
        }
        if let MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. } = &mount.kind
            && !is_volume(name)
        {
            let message = format!(
                "{name:?} is not a valid volume name: use at least two letters, digits, '_', '.' or '-'"
            );
            return Err(invalid(&format!("Mounts[{n}].Source"), message));
        }
    }
    Ok(())
}

/// Refuses unsafe characters in strings. The kernel would truncate a string at a NUL byte, and a line break would add a line to
/// `/etc/hosts` or `/etc/passwd`.
fn texts(spec: &ContainerSpec) -> Result<()> {
    let one = |text: &String| vec![text.clone()];
    let mounts = spec.mounts.iter();
    let targets = mounts.map(|mount| mount.target.to_string_lossy().into_owned());
    for (field, texts, is_line) in [
        ("Command", spec.command.clone(), false),
        ("Args", spec.args.clone(), false),
        ("Env", spec.env.clone(), false),
        ("Mounts.Target", targets.collect(), false),
        ("Dir", one(&spec.dir), false),
        ("User", one(&spec.user), true),
        ("Groups", spec.groups.clone(), true),
        ("Hostname", one(&spec.hostname), true),
        ("Hosts", spec.hosts.clone(), true),
        ("DNSConfig.Search", spec.dns.search.clone(), true),
        ("DNSConfig.Options", spec.dns.options.clone(), true),
    ] {
        for text in texts {
            if text.contains('\0') {
                return Err(invalid(field, "contains a zero byte"));
            }
            if is_line && text.chars().any(char::is_control) {
                let message =
                    format!("contains a line break or another control character: {text:?}");
                return Err(invalid(field, message));
            }
        }
    }
    Ok(())
}

/// Refuses unknown placeholders in variables, as Swarm does. A Compose service keeps them as text.
pub(super) fn variable_templates(spec: &ContainerSpec) -> Result<()> {
    for (n, variable) in spec.env.iter().enumerate() {
        let (_, value) = variable.split_once('=').unwrap_or_default();
        template::check(value).map_err(|error| invalid(&format!("Env[{n}]"), error.to_string()))?;
    }
    Ok(())
}

/// Refuses placeholders in the host name and mounts that no node can expand.
fn templates(spec: &ContainerSpec) -> Result<()> {
    let check = |field: &str, text: &str| {
        template::check(text).map_err(|error| invalid(field, error.to_string()))
    };
    check("Hostname", &spec.hostname)?;
    for (n, mount) in spec.mounts.iter().enumerate() {
        let field = format!("Mounts[{n}]");
        check(&format!("{field}.Target"), &mount.target.to_string_lossy())?;
        match &mount.kind {
            MountKind::Bind(bind) => {
                check(&format!("{field}.Source"), &bind.source.to_string_lossy())?;
            }
            MountKind::Volume {
                name,
                labels,
                driver_options,
                subpath,
                ..
            }
            | MountKind::PluginVolume {
                name,
                labels,
                driver_options,
                subpath,
                ..
            } => {
                check(&format!("{field}.Source"), name)?;
                let options = format!("{field}.VolumeOptions");
                check(&format!("{options}.Subpath"), subpath)?;
                for value in labels.values() {
                    check(&format!("{options}.Labels"), value)?;
                }
                for value in driver_options.values() {
                    check(&format!("{options}.DriverConfig.Options"), value)?;
                }
            }
            MountKind::Image { image, subpath } => {
                check(&format!("{field}.Source"), image)?;
                check(&format!("{field}.ImageOptions.Subpath"), subpath)?;
            }
            MountKind::Tmpfs(_) => {}
        }
    }
    Ok(())
}

fn hosts(spec: &ContainerSpec) -> Result<()> {
    let hostname = spec.hostname.as_str();
    if !hostname.contains("{{") && hostname.contains(char::is_whitespace) {
        let message = format!("{hostname:?} is not a valid hostname");
        return Err(invalid("Hostname", message));
    }
    for (n, line) in spec.hosts.iter().enumerate() {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        let is_address = address == "host-gateway" || address.parse::<IpAddr>().is_ok();
        if !is_address || words.next().is_none() {
            let message = format!("{line:?} is not an IP address followed by a name");
            return Err(invalid(&format!("Hosts[{n}]"), message));
        }
    }
    for (n, server) in spec.dns.nameservers.iter().enumerate() {
        if server.parse::<IpAddr>().is_err() {
            let message = format!("{server:?} is not an IP address");
            return Err(invalid(&format!("DNSConfig.Nameservers[{n}]"), message));
        }
    }
    Ok(())
}

fn invalid(field: &str, message: impl Into<String>) -> SpecError {
    SpecError::invalid(format!("{FIELD}.{field}"), message)
}

fn is_in(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|known| known == word)
}

fn is_signal(text: &str) -> bool {
    if let Ok(number) = text.parse::<u8>() {
        return (1..=64).contains(&number);
    }
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let offset = name
        .strip_prefix("RTMIN")
        .map(|rest| rest.strip_prefix('+').unwrap_or(rest))
        .or_else(|| {
            name.strip_prefix("RTMAX")
                .map(|rest| rest.strip_prefix('-').unwrap_or(rest))
        });
    offset.map_or_else(
        || is_in(SIGNALS, name),
        |offset| offset.is_empty() || offset.parse::<u8>().is_ok_and(|offset| offset <= 30),
    )
}

/// Whether the sysctl is namespaced, so that a container may set it.
fn is_namespaced(key: &str) -> bool {
    let kernel = ["kernel.msg", "kernel.sem", "kernel.shm"];
    let own = ["kernel.domainname", "kernel.hostname"];
    !key.contains("..")
        && (key.starts_with("net.")
            || key.starts_with("fs.mqueue.")
            || own.contains(&key)
            || kernel.iter().any(|start| key.starts_with(start)))
}

/// Whether `name` is a valid volume name. It may contain templates, and an empty name means an anonymous volume.
fn is_volume(name: &str) -> bool {
    let mut bytes = name.bytes();
    name.is_empty()
        || name.contains("{{")
        || (name.len() > 1
            && bytes.next().is_some_and(|b| b.is_ascii_alphanumeric())
            && bytes.all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{convert::kept_spec, wire::json::ReadError};

    fn answer(container: serde_json::Value) -> Result<(), String> {
        let mut spec =
            serde_json::json!({"Name": "x", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}});
        let fields = container.as_object().unwrap().clone();
        spec["TaskTemplate"]["ContainerSpec"]
            .as_object_mut()
            .unwrap()
            .extend(fields);
        let spec = crate::wire::json::from_value(spec).map_err(|error| error.to_string())?;
        kept_spec(&spec)
            .map(drop)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn invalid_values_have_specific_codes() {
        use serde_json::json;
        let volume = json!([{"Type": "volume", "Source": "/a", "Target": "/b"}]);
        for (key, value, code) in [
            (
                "CapabilityAdd",
                json!(["FOO"]),
                ErrorCode::InvalidCapability,
            ),
            ("StopSignal", json!("FOO"), ErrorCode::InvalidSignal),
            (
                "Ulimits",
                json!([{"Name": "foo"}]),
                ErrorCode::InvalidUlimit,
            ),
            ("Mounts", volume, ErrorCode::AbsoluteVolumeName),
            ("Dir", json!("here"), ErrorCode::InvalidArgument),
        ] {
            let task = json!({"ContainerSpec": {"Image": "x", key: value}});
            let spec = crate::wire::json::from_value(json!({"Name": "x", "TaskTemplate": task}));
            let error = kept_spec(&spec.unwrap()).unwrap_err();
            assert_eq!(error.code(), code, "{error}");
            assert!(
                error.field().starts_with(&format!("{FIELD}.{key}")),
                "{error}"
            );
        }
    }

    #[test]
    fn what_no_node_can_run_is_refused_by_field() {
        use serde_json::json;
        for (container, field) in [
            (json!({"Env": ["A=\0"]}), "Env"),
            (json!({"Command": ["a\0"]}), "Command"),
            (json!({"StopSignal": "SIGFOO"}), "StopSignal"),
            (json!({"StopSignal": "99"}), "StopSignal"),
            (json!({"CapabilityAdd": ["CAP_FOO"]}), "CapabilityAdd[0]"),
            (json!({"Ulimits": [{"Name": "foo"}]}), "Ulimits[0]"),
            (
                json!({"Ulimits": [{"Name": "nofile", "Soft": 3, "Hard": 1}]}),
                "Ulimits[0]",
            ),
            (json!({"Sysctls": {"kernel.panic": "1"}}), "Sysctls"),
            (json!({"Dir": "here"}), "Dir"),
            (json!({"User": "a\nb"}), "User"),
            (json!({"Hostname": "{{.Nope}}"}), "Hostname"),
            (json!({"Env": ["A=1", "B={{.Task.ID"]}), "Env[1]"),
            (
                json!({"Mounts": [{"Type": "volume", "Source": "{{.Task}}", "Target": "/x"}]}),
                "Mounts[0].Source",
            ),
            (
                json!({"Mounts": [{"Type": "tmpfs", "Target": "/{{.Nope}}"}]}),
                "Mounts[0].Target",
            ),
            (json!({"Hostname": "a\nb"}), "Hostname"),
            (json!({"Hosts": ["1.2.3.4 a\n5.6.7.8 b"]}), "Hosts"),
            (json!({"Hosts": ["x y"]}), "Hosts[0]"),
            (
                json!({"DNSConfig": {"Nameservers": ["x"]}}),
                "DNSConfig.Nameservers[0]",
            ),
            (
                json!({"DNSConfig": {"Options": ["a\nnameserver x"]}}),
                "DNSConfig.Options",
            ),
            (
                json!({"Mounts": [{"Type": "volume", "Source": "a/../b", "Target": "/x"}]}),
                "Mounts[0].Source",
            ),
            (
                json!({"Mounts": [{"Type": "tmpfs", "Target": "/x/.."}]}),
                "Mounts[0].Target",
            ),
        ] {
            let said = answer(container.clone()).expect_err(&container.to_string());
            assert!(
                said.ends_with(&format!("({FIELD}.{field})")),
                "{container}: {said}"
            );
        }
    }

    #[test]
    fn what_works_is_taken_in_every_form() {
        use serde_json::json;
        for container in [
            json!({"StopSignal": "term"}),
            json!({"StopSignal": "SIGRTMIN+3"}),
            json!({"StopSignal": "9"}),
            json!({"CapabilityAdd": ["ALL"], "CapabilityDrop": ["chown", "CAP_NET_RAW"]}),
            json!({"Ulimits": [{"Name": "nofile", "Soft": -1, "Hard": -1}]}),
            json!({"Sysctls": {"net.core.somaxconn": "1", "kernel.shmmax": "1"}}),
            json!({"Hostname": "{{.Node.Hostname}} {{.Task.Slot}}", "Args": ["a\nb"], "Env": ["A=b\nc"]}),
            json!({"Hosts": ["::1 a b", "host-gateway host.docker.internal"]}),
            json!({"Mounts": [{"Type": "volume", "Target": "/x"}, {"Type": "volume", "Source": "{{.Task.Slot}}", "Target": "/y"}]}),
        ] {
            assert_eq!(answer(container.clone()), Ok(()), "{container}");
        }
    }

    #[test]
    fn a_list_is_no_object() {
        let read: Result<crate::wire::ServiceSpec, ReadError> =
            crate::wire::json::from_slice(br#"{"TaskTemplate": {"ContainerSpec": ["busybox"]}}"#);
        let error = read.unwrap_err().to_string();
        assert!(error.contains("TaskTemplate.ContainerSpec"), "{error}");
    }
}
