//! Devices of a container: `--device`, their rates and weights, and `--gpus`.

use std::str::FromStr;

use serde_json::{Value, json};
use shoal_api_types::wire::{DeviceMapping, ThrottleDevice, WeightDevice};

use super::{BadValue, Bytes, csv, list};

/// One `--device` flag.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Device {
    File(DeviceMapping),
    /// `vendor.com/class=name`, which the daemon looks up.
    Named(String),
}

impl FromStr for Device {
    type Err = BadValue;

    /// `PATH[:PATH_IN_CONTAINER][:MODE]`, or a name of the Container Device Interface.
    fn from_str(text: &str) -> Result<Self, BadValue> {
        if is_named(text) {
            return Ok(Self::Named(text.to_owned()));
        }
        let parts: Vec<&str> = text.split(':').collect();
        let (host, inside, mode) = match parts.as_slice() {
            ["", ..] | [_, _, _, _, ..] => {
                return Err(BadValue::new(format!("bad format for path: {text}")));
            }
            [host, inside, mode] if is_mode(mode) => (*host, *inside, *mode),
            [_, _, mode] => return Err(BadValue::new(format!("bad mode specified: {mode}"))),
            [host, mode] if is_mode(mode) => (*host, *host, *mode),
            [host, inside] => (*host, *inside, "rwm"),
            _ => (text, text, "rwm"),
        };
        if !inside.starts_with('/') {
            let message = format!("{inside} is not an absolute path");
            return Err(BadValue::new(message));
        }
        Ok(Self::File(DeviceMapping {
            path_on_host: host.to_owned(),
            path_in_container: path_clean::clean(inside).to_string_lossy().into_owned(),
            cgroup_permissions: mode.to_owned(),
        }))
    }
}

fn is_named(text: &str) -> bool {
    let word = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-_.:".contains(&b))
    };
    text.split_once('=').is_some_and(|(kind, name)| {
        let kind = kind.split_once('/');
        kind.is_some_and(|(vendor, class)| word(vendor) && word(class)) && word(name)
    })
}

/// Whether `text` is a non-empty subset of `rwm`.
fn is_mode(text: &str) -> bool {
    let once = |c: char| text.matches(c).count() == 1;
    !text.is_empty() && text.chars().all(|c| "rwm".contains(c) && once(c))
}

/// `TYPE MAJOR:MINOR MODE` of a device cgroup.
pub(crate) fn cgroup_rule(text: &str) -> Result<String, BadValue> {
    let number = |text: &str| text == "*" || (!text.is_empty() && text.parse::<u64>().is_ok());
    let words: Vec<&str> = text.split(' ').collect();
    let valid = match words.as_slice() {
        ["a" | "c" | "b", numbers, mode] => {
            let numbers = numbers.split_once(':');
            numbers.is_some_and(|(major, minor)| number(major) && number(minor))
                && (1..=3).contains(&mode.len())
                && mode.chars().all(|c| "rwm".contains(c))
        }
        _ => false,
    };
    if valid {
        Ok(text.to_owned())
    } else {
        let message = format!("invalid device cgroup format '{text}'");
        Err(BadValue::new(message))
    }
}

/// Splits `PATH:NUMBER`.
fn rated(text: &str) -> Result<(&str, &str), BadValue> {
    match text.split_once(':') {
        None | Some(("", _)) => Err(BadValue::new(format!("bad format: {text}"))),
        Some((path, _)) if !path.starts_with("/dev/") => {
            Err(BadValue::new(format!("bad format for device path: {text}")))
        }
        Some(pair) => Ok(pair),
    }
}

/// Parses `PATH:WEIGHT`.
pub(crate) fn weight(text: &str) -> Result<WeightDevice, BadValue> {
    let (path, weight) = rated(text)?;
    let weight = weight.parse::<u16>().ok();
    match weight.filter(|weight| *weight == 0 || (10..=1000).contains(weight)) {
        Some(weight) => Ok(WeightDevice {
            path: path.into(),
            weight,
        }),
        None => Err(BadValue::new(format!("invalid weight for device: {text}"))),
    }
}

/// Parses `PATH:BYTES_PER_SECOND`.
pub(crate) fn bytes_rate(text: &str) -> Result<ThrottleDevice, BadValue> {
    let (path, rate) = rated(text)?;
    match rate.parse() {
        Ok(Bytes(rate)) if rate >= 0 => Ok(ThrottleDevice {
            path: path.into(),
            rate: rate.unsigned_abs(),
        }),
        _ => Err(BadValue::new(format!(
            "invalid rate for device: {text}. The correct format is <device-path>:<number>[<unit>]. Number must be a positive integer. Unit is optional and can be kb, mb, or gb"
        ))),
    }
}

/// Parses `PATH:OPERATIONS_PER_SECOND`.
pub(crate) fn operations_rate(text: &str) -> Result<ThrottleDevice, BadValue> {
    let (path, rate) = rated(text)?;
    match rate.parse::<u64>() {
        Ok(rate) => Ok(ThrottleDevice {
            path: path.into(),
            rate,
        }),
        Err(_) => Err(BadValue::new(format!(
            "invalid rate for device: {text}. The correct format is <device-path>:<number>. Number must be a positive integer"
        ))),
    }
}

/// `all`, a number, or `driver=,count=,device=,capabilities=,options=`, as the API's JSON.
pub(crate) fn gpus(text: &str) -> Result<Value, BadValue> {
    let count = |text: &str| match text {
        "all" => Ok(-1),
        _ => text.parse::<i64>().map_err(|_| {
            BadValue::new(format!(
                "invalid count ({text}): value must be either \"all\" or an integer: invalid syntax"
            ))
        }),
    };
    let split = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
    let mut request = json!({
        "Driver": "", "Count": 0, "DeviceIDs": null, "Capabilities": [["gpu"]], "Options": {},
    });
    let mut seen: Vec<String> = Vec::new();
    for field in csv::fields(text)? {
        let (key, value) = field.split_once('=').unwrap_or(("count", &field));
        if seen.iter().any(|other| other == key) {
            return Err(BadValue::new(format!(
                "gpu request key '{key}' can be specified only once"
            )));
        }
        seen.push(key.to_owned());
        match key {
            "driver" => request["Driver"] = value.into(),
            "count" => request["Count"] = count(value)?.into(),
            "device" => request["DeviceIDs"] = split(value).into(),
            "capabilities" => {
                let mut capabilities = split(value);
                capabilities.push("gpu".to_owned());
                request["Capabilities"] = json!([capabilities]);
            }
            "options" => request["Options"] = json!(list::pairs(&csv::fields(value)?)),
            _ => {
                let message = format!("unexpected key '{key}' in '{field}'");
                return Err(BadValue::new(message));
            }
        }
    }
    if !seen.iter().any(|key| key == "count" || key == "device") {
        request["Count"] = 1.into();
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_have_a_place_and_a_mode() {
        let file = |host: &str, inside: &str, mode: &str| {
            Ok(Device::File(DeviceMapping {
                path_on_host: host.into(),
                path_in_container: inside.into(),
                cgroup_permissions: mode.into(),
            }))
        };
        assert_eq!("/dev/a".parse(), file("/dev/a", "/dev/a", "rwm"));
        assert_eq!("/dev/a:r".parse(), file("/dev/a", "/dev/a", "r"));
        assert_eq!("/dev/a:/b:rw".parse(), file("/dev/a", "/b", "rw"));
        let named = Device::Named("vendor.com/gpu=0".to_owned());
        assert_eq!("vendor.com/gpu=0".parse(), Ok(named));
        for (text, message) in [
            ("x", "x is not an absolute path"),
            ("/a:/b:q", "bad mode specified: q"),
            ("/a:/b:r:w", "bad format for path: /a:/b:r:w"),
            ("", "bad format for path: "),
        ] {
            let refused = text.parse::<Device>().unwrap_err();
            assert_eq!(refused.to_string(), message);
        }
    }

    #[test]
    fn rules_and_rates_are_checked() {
        assert!(cgroup_rule("c 1:* rwm").is_ok());
        for wrong in ["c 1 r", "x 1:2 r", "c 1:2 rwmr", "c 1:2"] {
            assert!(cgroup_rule(wrong).is_err(), "{wrong}");
        }
        let rate = ThrottleDevice {
            path: "/dev/a".into(),
            rate: 1_048_576,
        };
        assert_eq!(bytes_rate("/dev/a:1mb"), Ok(rate));
        assert!(bytes_rate("/dev/a:-1").is_err() && operations_rate("/dev/a:1k").is_err());
        assert!(weight("/dev/a:5").is_err() && weight("a:10").is_err());
    }
}
