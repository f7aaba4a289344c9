//! Converts file metadata between the host's IDs and those of a remapped container. Archives have the container's IDs.

use rustix::fs::Stat;
use shoal_runtime::IdMap;

/// The attribute with a file's capabilities. Revision 3 appends the root user to which they apply (capabilities(7)).
const CAPABILITIES: &[u8] = b"security.capability";
/// The position of the revision number in its value.
const REVISION: usize = 3;
const REVISION_2_LENGTH: usize = 20;

pub(super) fn owner_to_container(stat: &mut Stat, ids: &IdMap) {
    stat.st_uid = ids.users.container_id(stat.st_uid);
    stat.st_gid = ids.groups.container_id(stat.st_gid);
}

/// Converts the capabilities of the container's root to plain ones. Other attributes are not changed.
pub(super) fn attribute_to_container(name: &[u8], value: &mut Vec<u8>, ids: &IdMap) {
    let root = ids.users.root().to_le_bytes();
    if name == CAPABILITIES && value.get(REVISION_2_LENGTH..) == Some(&root[..]) {
        value.truncate(REVISION_2_LENGTH);
        value[REVISION] = 2;
    }
}

/// The inverse of [`attribute_to_container`].
pub(super) fn attribute_to_host(name: &[u8], value: &mut Vec<u8>, ids: &IdMap) {
    if name == CAPABILITIES && value.len() >= REVISION_2_LENGTH {
        value.truncate(REVISION_2_LENGTH);
        value.extend(ids.users.root().to_le_bytes());
        value[REVISION] = 3;
    }
}

#[cfg(test)]
mod tests {
    use shoal_runtime::IdRanges;

    use super::*;

    #[test]
    fn file_capabilities_name_the_remapped_root_only_on_the_host() {
        let ranges = IdRanges::new(vec![(0x0100, 10)]).unwrap();
        let ids = IdMap {
            users: ranges.clone(),
            groups: ranges,
        };
        let plain = [&[1, 0, 0, 2][..], &[7; 16]].concat();
        let mut value = plain.clone();
        attribute_to_host(b"user.other", &mut value, &ids);
        assert_eq!(value, plain);
        attribute_to_host(CAPABILITIES, &mut value, &ids);
        assert_eq!(value, [&[1, 0, 0, 3][..], &[7; 16], &[0, 1, 0, 0]].concat());
        attribute_to_container(CAPABILITIES, &mut value, &ids);
        assert_eq!(value, plain);
    }
}
