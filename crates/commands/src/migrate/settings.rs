//! Converts the settings of a Docker container to the keys of a Compose service.
//!
//! A field that is set, and that no rule knows, is reported as not carried.

use serde_json::{Map, Value, json};

use super::protocol::{fields, is_set, items};
use crate::json::text;

/// The fields whose values need no conversion, with their keys.
const PLAIN: &str = "User=user WorkingDir=working_dir Tty=tty OpenStdin=stdin_open \
    StopSignal=stop_signal Domainname=domainname CapAdd=cap_add CapDrop=cap_drop Dns=dns \
    DnsOptions=dns_opt DnsSearch=dns_search ExtraHosts=extra_hosts GroupAdd=group_add \
    OomScoreAdj=oom_score_adj Privileged=privileged ReadonlyRootfs=read_only Sysctls=sysctls \
    Init=init CpuShares=cpu_shares CpuPeriod=cpu_period CpuQuota=cpu_quota CpusetCpus=cpuset \
    PidsLimit=pids_limit Runtime=runtime";
/// The same, for the fields that are carried only with the value `host`.
const NAMESPACES: &str =
    "PidMode=pid IpcMode=ipc UTSMode=uts UsernsMode=userns_mode CgroupnsMode=cgroup";
/// The fields that other code converts, that Docker derives, or that have no effect.
const SKIPPED: &str = "Image Cmd Entrypoint Volumes Binds Mounts VolumesFrom NetworkMode \
    AttachStdin AttachStdout AttachStderr StdinOnce ExposedPorts ArgsEscaped ConsoleSize \
    MaskedPaths ReadonlyPaths OnBuild Shell";

/// Returns the service, and the names of the fields that it lacks.
pub(super) fn convert(container: &Value, image: &Value, info: &Value) -> (Value, Vec<String>) {
    let (config, host, inherited) = (
        &container["Config"],
        &container["HostConfig"],
        &image["Config"],
    );
    let defaults = json!({
        "Hostname": if host["NetworkMode"] == "host" || text(host, "/NetworkMode").starts_with("container:") || host["UTSMode"] == "host" {
            config["Hostname"].as_str()
        } else {
            text(container, "/Id").get(..12)
        },
        "ShmSize": 64 << 20,
        "Runtime": "runc",
        "IpcMode": "private",
        "CgroupnsMode": if info["CgroupVersion"] == "2" { "private" } else { "host" },
        "MemorySwap": host["Memory"].as_i64().map(|bytes| bytes.saturating_mul(2)),
        "PidsLimit": -1,
        "LogConfig": {"Type": "json-file", "Config": {}},
    });

    let (mut service, mut omitted) = (json!({}), Vec::new());
    for (field, value) in fields(config).chain(fields(host)) {
        // For these fields, empty entries and zero have a meaning.
        let is_explicit = matches!(
            field.as_str(),
            "Labels" | "Tmpfs" | "PortBindings" | "StopTimeout" | "MemorySwappiness"
        );
        if !((is_explicit && !value.is_null()) || is_set(value))
            || *value == inherited[field]
            || *value == defaults[field]
            || SKIPPED.split(' ').any(|other| other == field)
        {
            continue;
        }
        match setting(field, value, &inherited[field], container) {
            Some((_, Value::Null)) => {}
            Some((key, value)) => service[key] = value,
            None => omitted.push(field.clone()),
        }
    }

    // An entrypoint of its own discards the image's command.
    let (entrypoint, command) = (items(&config["Entrypoint"]), items(&config["Cmd"]));
    if entrypoint == items(&inherited["Entrypoint"]) {
        if command != items(&inherited["Cmd"]) {
            service["command"] = json!(command);
        }
    } else if entrypoint.iter().any(is_set) {
        service["entrypoint"] = json!(entrypoint);
        service["command"] = json!(command);
    } else {
        service["entrypoint"] = json!(command);
    }

    if let Some(options) = service
        .get_mut("security_opt")
        .and_then(Value::as_array_mut)
    {
        options.retain(|option| {
            let is_profile = text(option, "").contains('{');
            omitted.extend(is_profile.then(|| "its seccomp profile".to_owned()));
            !is_profile && option != "label=disable"
        });
    }
    (service, omitted)
}

fn key_in(table: &'static str, field: &str) -> Option<&'static str> {
    table
        .split(' ')
        .find_map(|pair| pair.strip_prefix(field)?.strip_prefix('='))
}

fn setting(
    field: &str,
    value: &Value,
    inherited: &Value,
    container: &Value,
) -> Option<(&'static str, Value)> {
    let each = |convert: fn(&Value) -> Value| items(value).iter().map(convert).collect::<Value>();
    Some(match field {
        "Hostname" => ("hostname", value.clone()),
        "SecurityOpt" => ("security_opt", value.clone()),
        "Env" => {
            // A name without a value would get that of the client's environment.
            let own = items(value)
                .iter()
                .filter(|entry| !items(inherited).contains(entry));
            (
                "environment",
                own.filter(|entry| text(entry, "").contains('='))
                    .cloned()
                    .collect(),
            )
        }
        "Labels" => ("labels", labels(value, inherited)),
        "Healthcheck" => ("healthcheck", healthcheck(value)),
        "StopTimeout" => ("stop_grace_period", json!(format!("{}s", value.as_u64()?))),
        "Memory" => ("mem_limit", json!(value.to_string())),
        "MemoryReservation" => ("mem_reservation", json!(value.to_string())),
        "MemorySwap" => ("memswap_limit", value.clone()),
        "MemorySwappiness" => ("mem_swappiness", value.clone()),
        "ShmSize" => ("shm_size", json!(value.to_string())),
        "NanoCpus" => ("cpus", json!((value.as_f64()? / 1e9).to_string())),
        "LogConfig" => {
            let options = value["Config"].as_object().cloned().unwrap_or_default();
            (
                "logging",
                json!({"driver": value["Type"], "options": options}),
            )
        }
        "RestartPolicy" => (
            "restart",
            match (text(value, "/Name"), value["MaximumRetryCount"].as_u64()) {
                // Compose also writes this if the file has no `restart`.
                ("no", _) => Value::Null,
                (name, Some(count @ 1..)) => json!(format!("{name}:{count}")),
                (name, _) => json!(name),
            },
        ),
        "PortBindings" => (
            "ports",
            ports(value, &container["NetworkSettings"]["Ports"]),
        ),
        "Tmpfs" => (
            "tmpfs",
            fields(value)
                .map(|(path, options)| format!("{path}:{}", text(options, "")))
                .collect(),
        ),
        "Ulimits" => {
            let limits = items(value).iter().map(|limit| {
                (
                    text(limit, "/Name"),
                    json!({"soft": limit["Soft"], "hard": limit["Hard"]}),
                )
            });
            ("ulimits", limits.collect())
        }
        "DeviceRequests" => (
            "deploy",
            json!({"resources": {"reservations": {"devices": each(device_request)}}}),
        ),
        "Runtime" if value == "io.containerd.runc.v2" => ("runtime", Value::Null),
        "Devices" => (
            "devices",
            each(|device| {
                json!(
                    ["/PathOnHost", "/PathInContainer", "/CgroupPermissions"]
                        .map(|part| text(device, part))
                        .join(":")
                )
            }),
        ),
        _ => {
            let namespace = key_in(NAMESPACES, field).filter(|_| value == "host");
            (key_in(PLAIN, field).or(namespace)?, value.clone())
        }
    })
}

/// Returns the labels that the user has set.
pub(super) fn labels(all: &Value, inherited: &Value) -> Value {
    let own = fields(all).filter(|(key, value)| {
        !key.starts_with("com.docker.compose.") && inherited[key.as_str()] != **value
    });
    own.map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn device_request(request: &Value) -> Value {
    let mut converted = json!({"capabilities": items(&request["Capabilities"][0])});
    for (field, key) in [
        ("Driver", "driver"),
        ("DeviceIDs", "device_ids"),
        ("Options", "options"),
    ] {
        if is_set(&request[field]) {
            converted[key] = request[field].clone();
        }
    }
    if request["Count"].as_i64() > Some(0) {
        converted["count"] = request["Count"].clone();
    }
    converted
}

fn healthcheck(check: &Value) -> Value {
    let mut converted = Map::new();
    for (field, value) in fields(check).filter(|(_, value)| is_set(value)) {
        let key = field.replace("Start", "start_").to_lowercase();
        let value = match field.as_str() {
            "Test" | "Retries" => value.clone(),
            _ => json!(format!(
                "{}ms",
                value.as_u64().unwrap_or_default() / 1_000_000
            )),
        };
        converted.insert(key, value);
    }
    converted.into()
}

/// A port that Docker has chosen keeps its number.
fn ports(bindings: &Value, actual: &Value) -> Value {
    let mut ports = Vec::new();
    for (target, bindings) in fields(bindings) {
        for binding in items(bindings) {
            let published = match text(binding, "/HostPort") {
                port if matches!(port.parse::<u16>(), Ok(1..)) => port,
                _ => text(&actual[target], "/0/HostPort"),
            };
            ports.push(match text(binding, "/HostIp") {
                "" if published.is_empty() => target.clone(),
                "" => format!("{published}:{target}"),
                address if address.contains(':') => format!("[{address}]:{published}:{target}"),
                address => format!("{address}:{published}:{target}"),
            });
        }
    }
    ports.into()
}
