//! Extended attributes and access control lists, as archives carry them.

use std::collections::BTreeSet;

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use percent_encoding::percent_decode;

use super::member::PaxRecords;

/// `posix_acl_xattr_header` of the kernel's include/uapi/linux/posix_acl_xattr.h.
const ACL_VERSION: u32 = 2;
const ACCESS: &[u8] = b"system.posix_acl_access";
pub(super) const DEFAULT: &[u8] = b"system.posix_acl_default";
/// The id of an entry that names no user or group.
const NO_ID: u32 = u32::MAX;

/// All attributes of a member: star's records, which Go and GNU tar write, and libarchive's.
pub(super) fn xattrs(pax: &PaxRecords) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    // A header can hold 40,000 attributes, too many to search the list for each.
    let mut names = BTreeSet::new();
    let mut add = |name: Vec<u8>, value| {
        if names.insert(name.clone()) {
            found.push((name, value));
        }
    };
    for (key, value) in pax {
        if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
            add(name.to_vec(), value.clone());
        }
    }
    for (key, value) in pax {
        if let Some(name) = key.strip_prefix(b"LIBARCHIVE.xattr.") {
            let value = value.strip_suffix(b"=").unwrap_or(value);
            let value = value.strip_suffix(b"=").unwrap_or(value);
            if let Ok(value) = STANDARD_NO_PAD.decode(value) {
                add(percent_decode(name).collect(), value);
            }
        }
    }
    for (key, name) in [
        ("SCHILY.acl.access", ACCESS),
        ("SCHILY.acl.default", DEFAULT),
    ] {
        if let Some(list) = pax.get(key.as_bytes()).and_then(|text| acl(text)) {
            add(name.to_vec(), list);
        }
    }
    found
}

/// Converts a textual ACL, `user::rwx,user:1000:r--,…`, to the kernel's format. Returns `None` if a
/// user or group has only a name, because names are specific to another machine.
fn acl(text: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(text).ok()?;
    let mut entries: Vec<(u16, u16, u32)> = Vec::new();
    for entry in text.split([',', '\n']).map(str::trim) {
        if entry.is_empty() || entry.starts_with('#') {
            continue;
        }
        let fields: Vec<&str> = entry.split(':').collect();
        let (kind, who, rights) = match fields.as_slice() {
            // Some writers omit the empty name for these.
            [kind @ ("mask" | "m" | "other" | "o"), rights] => (*kind, "", *rights),
            [kind, who, rights] => (*kind, *who, *rights),
            // star appends the numeric id.
            [kind, _, rights, id] => (*kind, *id, *rights),
            _ => return None,
        };
        let tag = match (kind, who) {
            ("user" | "u", "") => 0x01,
            ("user" | "u", _) => 0x02,
            ("group" | "g", "") => 0x04,
            ("group" | "g", _) => 0x08,
            ("mask" | "m", "") => 0x10,
            ("other" | "o", "") => 0x20,
            _ => return None,
        };
        let id = if who.is_empty() {
            NO_ID
        } else {
            who.parse().ok()?
        };
        let mut bits = 0;
        for right in rights.split_whitespace().next()?.chars() {
            bits |= match right {
                'r' => 4,
                'w' => 2,
                'x' => 1,
                '-' => 0,
                _ => return None,
            };
        }
        entries.push((tag, bits, id));
    }
    // The kernel accepts entries only in this order.
    entries.sort_by_key(|(tag, _, id)| (*tag, *id));
    let mut list = ACL_VERSION.to_le_bytes().to_vec();
    for (tag, bits, id) in &entries {
        list.extend_from_slice(&tag.to_le_bytes());
        list.extend_from_slice(&bits.to_le_bytes());
        list.extend_from_slice(&id.to_le_bytes());
    }
    (!entries.is_empty()).then_some(list)
}

/// Whether an archive may set this attribute. `trusted.overlay.*` and `user.overlay.*` control
/// overlay itself: a redirect could reach into other layers. An SELinux label belongs to the policy
/// of the host that built the layer, and another policy refuses it.
pub(super) fn is_safe(name: &[u8]) -> bool {
    !name.starts_with(b"trusted.overlay.")
        && !name.starts_with(b"user.overlay.")
        && name != b"security.selinux"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_may_set_file_capabilities_but_not_selinux_labels() {
        assert!(is_safe(b"security.capability"));
        assert!(!is_safe(b"security.selinux"));
    }

    #[test]
    fn xattrs_are_read_from_tar_headers_in_two_formats() {
        let pax = PaxRecords::from([
            (b"SCHILY.xattr.user.a".to_vec(), b"1".to_vec()),
            (b"LIBARCHIVE.xattr.user.a".to_vec(), b"Mg".to_vec()),
            (b"LIBARCHIVE.xattr.user.b%20c".to_vec(), b"Mg==".to_vec()),
        ]);
        let pair = |name: &[u8], value: &[u8]| (name.to_vec(), value.to_vec());
        assert_eq!(
            xattrs(&pax),
            [pair(b"user.a", b"1"), pair(b"user.b c", b"2")]
        );
    }

    #[test]
    fn text_acls_are_converted_to_the_kernel_format() {
        let list = acl(b"user::rw-,user:1000:r--,group::r--,mask::r--,other::---").unwrap();
        assert_eq!(list.len(), 4 + 5 * 8);
        assert_eq!(list[..4], ACL_VERSION.to_le_bytes());
        assert_eq!(list[12..20], [2, 0, 4, 0, 0xe8, 3, 0, 0]);
        assert_eq!(
            acl(b"user::rw-,user:lp:r--:1000,group::r--,mask::r--,other::---"),
            Some(list)
        );
        assert_eq!(acl(b"user::rw-\nuser:lp:r--"), None);
        assert_eq!(acl(b""), None);
    }
}
