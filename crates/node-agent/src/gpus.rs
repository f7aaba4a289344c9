//! Relates generic resources to the GPUs among a node's CDI devices.

use std::collections::BTreeSet;

use shoal_types::spec::GenericResource;

/// Returns the part of a GPU's CDI name after `=`, or `None` for another class of device.
fn id_of(name: &str) -> Option<&str> {
    name.split_once("/gpu=").map(|(_, id)| id)
}

/// Returns one name for each GPU. Vendors list a GPU under its index, its UUID and `all`.
fn distinct(cdi: &BTreeSet<String>) -> Vec<String> {
    let select = |is_wanted: fn(&str) -> bool| -> Vec<String> {
        let names = cdi.iter().filter(|name| id_of(name).is_some_and(is_wanted));
        names.cloned().collect()
    };

    // A partition of a GPU has an index such as `0:1`.
    let mut names = select(|id| id.chars().all(|c| c.is_ascii_digit() || c == ':'));
    if names.is_empty() {
        names = select(|id| id != "all");
    }
    if names.is_empty() {
        names = select(|_| true);
    }
    names
}

/// Returns the node's generic resources: the `configured` ones, and its GPUs unless they include any.
pub(crate) fn offered(
    configured: &[GenericResource],
    cdi: &BTreeSet<String>,
) -> Vec<GenericResource> {
    let mut resources = configured.to_vec();
    if !configured.iter().any(GenericResource::is_gpu) {
        resources.extend(
            distinct(cdi)
                .into_iter()
                .map(|value| GenericResource::Named {
                    kind: "gpu".to_owned(),
                    value,
                }),
        );
    }
    resources
}

/// Returns the CDI devices for the resources that a task was assigned.
pub(crate) fn devices(assigned: &[GenericResource], cdi: &BTreeSet<String>) -> Vec<String> {
    let mut devices = Vec::new();
    for resource in assigned.iter().filter(|resource| resource.is_gpu()) {
        match resource {
            // A count does not say which GPU is meant, so the tasks share all of them.
            GenericResource::Discrete { .. } => devices.extend(distinct(cdi)),
            GenericResource::Named { value, .. } if id_of(value).is_some() => {
                devices.push(value.clone());
            }
            GenericResource::Named { value, .. } => {
                // Guides for Swarm shorten UUIDs. An exact match sorts first.
                let is_meant =
                    |id: &str| id == value || (value.len() >= 8 && id.starts_with(value.as_str()));
                devices.extend(
                    cdi.iter()
                        .find(|name| id_of(name).is_some_and(is_meant))
                        .cloned(),
                );
            }
        }
    }
    devices
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cdi(ids: &str) -> BTreeSet<String> {
        let gpus = ids.split_whitespace().map(|id| format!("a.com/gpu={id}"));
        gpus.chain(["a.com/disk=0".to_owned()]).collect()
    }

    fn named(kind: &str, value: &str) -> GenericResource {
        let (kind, value) = (kind.to_owned(), value.to_owned());
        GenericResource::Named { kind, value }
    }

    #[test]
    fn each_gpu_is_offered_once_unless_gpus_are_configured() {
        for (ids, expected) in [
            ("0 1 GPU-a GPU-b all", 2),
            ("GPU-a all", 1),
            ("all", 1),
            ("", 0),
        ] {
            assert_eq!(offered(&[], &cdi(ids)).len(), expected, "{ids}");
        }
        let configured = [named("NVIDIA-GPU", "GPU-a")];
        assert_eq!(offered(&configured, &cdi("0 GPU-a")), configured);
    }

    #[test]
    fn only_gpu_resources_select_devices() {
        let counted = GenericResource::Discrete {
            kind: "gpu".to_owned(),
            count: 1,
        };
        for (resource, expected) in [
            (named("gpu", "a.com/gpu=1"), "a.com/gpu=1"),
            (named("NVIDIA-GPU", "GPU-45cb"), "a.com/gpu=GPU-45cbf7"),
            (counted, "a.com/gpu=0 a.com/gpu=1"),
            (named("gpu", "GPU-4"), ""),
            (named("gpu", "a.com/disk=0"), ""),
            (named("ssd", "a.com/gpu=1"), ""),
        ] {
            assert_eq!(
                devices(&[resource], &cdi("0 1 GPU-45cbf7 all")).join(" "),
                expected
            );
        }
    }
}
