//! Translates `gpus` and `reservations.devices` into CDI names. As in Compose, services share them.

use std::{collections::BTreeSet, mem};

use super::{OLD_NODE, Translator};
use crate::stack::compose::{DeviceRequest, Service};

/// The name of both keys in the list of unapplied keys.
pub(super) const KEY: &str = "gpus";
const MAX_COUNT: u8 = 64;

pub(super) fn are_requested(service: &Service) -> bool {
    let mut reservations = service.deploy.resources.reservations.iter();
    !service.gpus.is_empty() || reservations.any(|reserved| !reserved.devices.is_empty())
}

/// Removes the requests from the service, and returns their CDI names or the first error.
pub(super) fn take(service: &mut Service) -> Result<Vec<String>, String> {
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

impl Translator<'_> {
    /// Adds the requested devices to the service's `devices`.
    pub(super) fn gpus(&mut self) {
        if !are_requested(self.service) {
            return;
        }
        let path = if self.service.gpus.is_empty() {
            vec![
                "services",
                self.name,
                "deploy",
                "resources",
                "reservations",
                "devices",
            ]
        } else {
            vec!["services", self.name, KEY]
        };
        if !self.facts.supports_options {
            self.report
                .warning_at(&path, &format!("has no effect {OLD_NODE}"));
            return;
        }

        // Without CDI, a default runtime may provide the GPUs, as with earlier releases.
        let lacks_cdi = self.facts.cdi_devices.as_ref().is_some_and(Vec::is_empty);
        match take(self.service).and_then(|names| self.check_present(names)) {
            Ok(names) => self.service.devices.0.extend(names),
            // An earlier release may have deployed the service without the devices.
            Err(why) if lacks_cdi || self.facts.runs_without(&self.stack.scope(self.name), KEY) => {
                self.mark_unapplied(KEY);
                self.report
                    .warning_at(&path, &format!("has no effect: it {why}"));
                self.note("runs without the devices that it requests");
            }
            Err(why) => self.report.problem(&path, why),
        }
    }

    fn check_present(&self, names: Vec<String>) -> Result<Vec<String>, String> {
        if let Some(present) = &self.facts.cdi_devices
            && let Some(name) = names.iter().find(|name| !present.contains(name))
        {
            let example = if name.starts_with("nvidia.com/") {
                ": nvidia-ctk cdi generate --output /etc/cdi/nvidia.yaml"
            } else {
                ""
            };
            return Err(format!(
                "needs the CDI device {name:?}, which no node has. On a node with that device, create its CDI file{example}"
            ));
        }
        Ok(names)
    }
}
