//! Parses device mappings, device cgroup rules and CDI device names.

use serde_json::Value;
use shoal_api_types::convert::{Result, SpecError};
use shoal_engine::{
    blueprint::{DeviceAccess, DeviceMapping},
    container::cdi,
};

use crate::wire;

pub(super) fn devices(host: &wire::HostConfig) -> Result<Vec<DeviceMapping>> {
    let all = host.devices.iter().flatten();
    all.map(|device| {
        let access = match device.cgroup_permissions.as_str() {
            "" => "rwm",
            access if access.chars().all(|letter| "rwm".contains(letter)) => access,
            other => {
                let message = format!("invalid device mode: {other}");
                return Err(SpecError::invalid("HostConfig.Devices", message));
            }
        };
        let inside = &device.path_in_container;
        Ok(DeviceMapping {
            on_host: device.path_on_host.clone().into(),
            in_container: if inside.is_empty() {
                device.path_on_host.clone().into()
            } else {
                inside.clone().into()
            },
            access: access.to_owned(),
        })
    })
    .collect()
}

/// Parses rules of the form `TYPE MAJOR:MINOR ACCESS`, where `*` matches any number.
pub(super) fn device_rules(host: &wire::HostConfig) -> Result<Vec<DeviceAccess>> {
    let all = host.device_cgroup_rules.iter().flatten();
    let parse = |text: &str| {
        let mut words = text.split_whitespace();
        let (kind, numbers, access) = (words.next()?, words.next()?, words.next()?);
        let (major, minor) = numbers.split_once(':')?;
        let number = |text: &str| match text {
            "*" => Some(None),
            text => text.parse::<i64>().ok().map(Some),
        };
        let kind = kind
            .chars()
            .next()
            .filter(|_| ["a", "b", "c"].contains(&kind))?;
        let is_access = access.chars().all(|letter| "rwm".contains(letter));
        is_access.then_some(())?;
        Some(DeviceAccess {
            kind,
            major: number(major)?,
            minor: number(minor)?,
            access: access.to_owned(),
        })
    };
    all.map(|text| {
        parse(text).ok_or_else(|| {
            let message = format!("invalid device cgroup rule format: '{text}'");
            SpecError::invalid("HostConfig.DeviceCgroupRules", message)
        })
    })
    .collect()
}

/// Returns the CDI names of the requested devices. `--gpus` selects the devices of one vendor.
pub(super) fn named_devices(host: &wire::HostConfig) -> Result<Vec<String>> {
    let requests = host.device_requests.iter().flatten();
    let names = requests.map(named).collect::<Result<Vec<_>>>()?;
    Ok(names.concat())
}

fn named(request: &Value) -> Result<Vec<String>> {
    let invalid = |message: String| Err(SpecError::invalid("HostConfig.DeviceRequests", message));
    let ids = request["DeviceIDs"].as_array().into_iter().flatten();
    let ids: Vec<&str> = ids.filter_map(Value::as_str).collect();
    let driver = request["Driver"].as_str().unwrap_or_default();
    if driver == "cdi" {
        return match ids.iter().find(|id| !cdi::is_name(id)) {
            Some(id) => invalid(format!(
                "invalid CDI device name {id:?}: it must be vendor.com/class=name"
            )),
            None => Ok(ids.into_iter().map(str::to_owned).collect()),
        };
    }
    let capabilities = request["Capabilities"].as_array().into_iter().flatten();
    let sets: Vec<Vec<&str>> = capabilities
        .map(|set| {
            let words = set.as_array().into_iter().flatten();
            words.filter_map(Value::as_str).collect()
        })
        .collect();
    let is_gpu = sets.iter().any(|set| set.contains(&"gpu"));
    if !matches!(driver, "" | "nvidia") || !is_gpu {
        let sets: Vec<String> = sets
            .iter()
            .map(|set| format!("[{}]", set.join(" ")))
            .collect();
        return invalid(format!(
            "could not select device driver {driver:?} with capabilities: [{}]",
            sets.join(" ")
        ));
    }
    let count = request["Count"].as_i64().unwrap_or(0);
    let names: Vec<String> = match count {
        _ if !ids.is_empty() && count != 0 => {
            return invalid("cannot set both Count and DeviceIDs on device request".to_owned());
        }
        _ if !ids.is_empty() => ids.into_iter().map(str::to_owned).collect(),
        ..0 => vec!["all".to_owned()],
        count => (0..count).map(|number| number.to_string()).collect(),
    };
    let name = |name: &String| format!("{}={name}", cdi::GPU);
    Ok(names.iter().map(name).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gpu_and_cdi_device_requests_are_converted_to_cdi_device_names() {
        let names = |request: Value| named(&request).map_err(|error| error.to_string());
        let gpu = |mut request: Value| {
            request["Capabilities"] = json!([["gpu"]]);
            names(request).unwrap()
        };
        assert_eq!(gpu(json!({"Count": -1})), ["nvidia.com/gpu=all"]);
        assert_eq!(
            gpu(json!({"Count": 2, "Driver": "nvidia"})),
            ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]
        );
        assert_eq!(
            gpu(json!({"DeviceIDs": ["GPU-1"]})),
            ["nvidia.com/gpu=GPU-1"]
        );
        let camera = json!({"Driver": "cdi", "DeviceIDs": ["a.com/camera=front"]});
        assert_eq!(names(camera).unwrap(), ["a.com/camera=front"]);
        for (request, words) in [
            (
                json!({"Driver": "cdi", "DeviceIDs": ["front"]}),
                "invalid CDI device name",
            ),
            (
                json!({"Driver": "tpu", "Capabilities": [["tpu", "x"]]}),
                "could not select device driver \"tpu\" with capabilities: [[tpu x]]",
            ),
            (
                json!({"Count": 1, "DeviceIDs": ["0"], "Capabilities": [["gpu"]]}),
                "cannot set both Count and DeviceIDs",
            ),
        ] {
            let error = names(request).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }
}
