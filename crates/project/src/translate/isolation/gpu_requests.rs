//! Reads the GPUs that a service requests.

use std::{collections::BTreeSet, mem};

use shoal_compose::{DeviceRequest, Service};

/// The name of both keys in the list of unapplied keys.
pub(crate) const KEY: &str = "gpus";

const MAX_COUNT: u8 = 64;

pub(crate) fn are_requested(service: &Service) -> bool {
    let mut reservations = service.deploy.resources.reservations.iter();
    !service.gpus.is_empty() || reservations.any(|reserved| !reserved.devices.is_empty())
}

/// Removes the requests from the service, and returns their CDI names or the first error.
pub(crate) fn take(service: &mut Service) -> Result<Vec<String>, String> {
    let mut requests = mem::take(&mut service.gpus);
    for request in &mut requests {
        request.capabilities.push("gpu".to_owned());
    }
    if let Some(reservations) = &mut service.deploy.resources.reservations {
        requests.append(&mut reservations.devices);
    }

    let mut all = BTreeSet::new();
    for request in &requests {
        all.extend(names(request)?);
    }
    Ok(Vec::from_iter(all))
}

fn names(request: &DeviceRequest) -> Result<Vec<String>, String> {
    let (ids, count) = (&request.device_ids, request.count.as_str());
    if !ids.is_empty() && !count.is_empty() {
        return Err("cannot have both count and device_ids: remove one".to_owned());
    }
    if !request.options.is_empty() {
        return Err("cannot have options, because CDI devices have none".to_owned());
    }

    let is_gpu =
        |name: &String| ["gpu", "compute", "utility", "video", "graphics"].contains(&name.as_str());
    let vendor = match request.driver.as_str() {
        "cdi" if ids.is_empty() => return Err("needs device_ids with the driver cdi".to_owned()),
        "cdi" => return Ok(ids.clone()),
        "" if request.capabilities.iter().any(is_gpu) => "nvidia",
        "" => return Err("needs capabilities: [gpu], or a driver".to_owned()),
        vendor @ ("nvidia" | "amd") => vendor,
        other => {
            return Err(format!(
                "cannot use the driver {other:?}: use nvidia, amd or cdi"
            ));
        }
    };

    let ids: Vec<String> = match (count, count.parse::<u8>()) {
        // NVIDIA's runtime also accepts several IDs in one entry.
        _ if !ids.is_empty() => ids
            .join(",")
            .split(',')
            .map(|id| id.trim().to_owned())
            .collect(),
        ("" | "all" | "-1", _) => vec!["all".to_owned()],
        (_, Ok(count @ ..=MAX_COUNT)) => (0..count).map(|index| index.to_string()).collect(),
        _ => {
            return Err(format!(
                "cannot have the count {count:?}: use all, or 0 to {MAX_COUNT}"
            ));
        }
    };
    Ok(ids
        .iter()
        .map(|id| format!("{vendor}.com/gpu={id}"))
        .collect())
}
