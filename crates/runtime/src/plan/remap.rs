//! Adapts a plan to a container that has its own user namespace.
//!
//! The container's process creates its mounts and devices before it enters that namespace, so their owners are host IDs.

use super::error::InvalidSpec;
use super::types::{MountKind, Plan};
use crate::id_map::{IdMap, UnmappedId};

/// Puts the container into a user namespace with the mapping `ids`.
pub(super) fn apply(plan: &mut Plan, ids: IdMap) -> Result<(), InvalidSpec> {
    for (field, is_present) in [
        ("runtime", plan.other.is_some()),
        ("hooks", !plan.hooks.is_empty()),
    ] {
        if is_present {
            let reason = "not supported in a remapped user namespace; use --userns=host";
            return Err(InvalidSpec::invalid(field, reason));
        }
    }
    let unmapped = |field: &'static str, path: &str, error: UnmappedId| {
        InvalidSpec::invalid(field, format!("{path}: {error}"))
    };
    for file in &mut plan.files {
        let owner = ids.users.host_id(file.uid);
        let owner = owner.and_then(|uid| Ok((uid, ids.groups.host_id(file.gid)?)));
        (file.uid, file.gid) = owner.map_err(|error| unmapped("files", &file.target, error))?;
    }
    for device in &mut plan.devices {
        // The owner was read from the host's device, and need not exist in the container.
        device.uid = ids
            .users
            .host_id(device.uid)
            .unwrap_or_else(|_| ids.users.root());
        device.gid = ids
            .groups
            .host_id(device.gid)
            .unwrap_or_else(|_| ids.groups.root());
    }
    for mount in &mut plan.mounts {
        if let MountKind::Filesystem { data, .. } = &mut mount.kind {
            let mapped = with_host_ids(data, &ids);
            *data = mapped.map_err(|error| unmapped("mounts", &mount.target, error))?;
        }
    }
    plan.namespaces.remap = Some(ids);
    Ok(())
}

/// Converts the `uid` and `gid` options of a file system.
fn with_host_ids(options: &str, ids: &IdMap) -> Result<String, UnmappedId> {
    let mut converted = Vec::new();
    for option in options.split(',') {
        let (key, value) = option.split_once('=').unwrap_or_default();
        let ranges = match key {
            "uid" => &ids.users,
            "gid" => &ids.groups,
            _ => {
                converted.push(option.to_owned());
                continue;
            }
        };
        // The kernel also accepts other notations, which must not reach it unconverted.
        let id = value.parse().unwrap_or(u32::MAX);
        converted.push(format!("{key}={}", ranges.host_id(id)?));
    }
    Ok(converted.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_map::IdRanges;

    #[test]
    fn uid_and_gid_mount_options_are_remapped_to_host_ids() {
        let ids = IdMap {
            users: IdRanges::new(vec![(1000, 10)]).unwrap(),
            groups: IdRanges::new(vec![(2000, 10)]).unwrap(),
        };
        let converted = with_host_ids("newinstance,uid=0,gid=5,size=9", &ids);
        assert_eq!(converted.unwrap(), "newinstance,uid=1000,gid=2005,size=9");
        for wrong in ["uid=10", "uid=0x0", "gid="] {
            assert!(with_host_ids(wrong, &ids).is_err(), "{wrong}");
        }
    }
}
