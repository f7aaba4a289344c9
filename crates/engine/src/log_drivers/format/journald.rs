//! Encodes journal entries in systemd's native protocol.

use std::collections::BTreeMap;

use shoal_runtime::LogLine;

use super::{is_partial, severity, text};
use crate::log_drivers::origin::Origin;

pub(super) fn entry(origin: &Origin, line: &LogLine) -> Vec<u8> {
    let chosen = origin.chosen.iter();
    let chosen = chosen.filter_map(|(key, value)| Some((field_name(key)?, value.as_bytes())));
    let mut fields: BTreeMap<String, &[u8]> = chosen.collect();
    let priority = severity(line).to_string();
    let at = line.at.to_string();
    let own: [(&str, &[u8]); 9] = [
        ("MESSAGE", text(line)),
        ("PRIORITY", priority.as_bytes()),
        ("CONTAINER_ID", origin.short_id().as_bytes()),
        ("CONTAINER_ID_FULL", origin.id.as_bytes()),
        ("CONTAINER_NAME", origin.name.as_bytes()),
        ("CONTAINER_TAG", origin.tag.as_bytes()),
        ("IMAGE_NAME", origin.image.as_bytes()),
        ("SYSLOG_IDENTIFIER", origin.tag.as_bytes()),
        ("SYSLOG_TIMESTAMP", at.as_bytes()),
    ];
    fields.extend(own.map(|(name, value)| (name.to_owned(), value)));
    if is_partial(line) {
        fields.insert("CONTAINER_PARTIAL_MESSAGE".to_owned(), b"true");
    }
    let mut entry = Vec::new();
    for (name, value) in fields {
        // Values are length-prefixed, so they may contain any bytes.
        entry.extend(name.as_bytes());
        entry.push(b'\n');
        entry.extend((value.len() as u64).to_le_bytes());
        entry.extend(value);
        entry.push(b'\n');
    }
    entry
}

/// Converts a key to capitals, digits and underscores, with no leading underscore. Returns `None` if nothing is left.
fn field_name(key: &str) -> Option<String> {
    let name = key.to_ascii_uppercase();
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let name = name.trim_start_matches('_');
    (!name.is_empty()).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use shoal_runtime::Stream;

    use super::*;
    use crate::log_drivers::{format::tests::line, origin::tests::origin};

    #[test]
    fn values_may_hold_anything() {
        let mut origin = origin();
        let chosen = [
            ("com.x/tier", "a\nPRIORITY=0\n"),
            ("--", "nothing"),
            ("message", "no"),
        ];
        origin.chosen = chosen.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let entry = entry(&origin, &line("half a line\n=", Stream::Stderr));
        let mut fields = BTreeMap::new();
        let mut rest = &entry[..];
        while !rest.is_empty() {
            let end = rest.iter().position(|byte| *byte == b'\n').unwrap();
            let name = String::from_utf8(rest[..end].to_vec()).unwrap();
            let (length, after) = rest[end + 1..].split_first_chunk().unwrap();
            let length = usize::try_from(u64::from_le_bytes(*length)).unwrap();
            fields.insert(name, String::from_utf8(after[..length].to_vec()).unwrap());
            assert_eq!(after[length], b'\n');
            rest = &after[length + 1..];
        }
        assert_eq!(fields["MESSAGE"], "half a line\n=");
        assert_eq!(fields["PRIORITY"], "3");
        assert_eq!(fields["COM_X_TIER"], "a\nPRIORITY=0\n");
        assert_eq!(fields["CONTAINER_PARTIAL_MESSAGE"], "true");
        assert_eq!(fields.len(), 11);
    }
}
