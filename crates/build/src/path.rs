//! Paths in a file tree, as bytes.

/// Joins two paths, without their leading slashes.
pub(crate) fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    let [directory, name] = [directory, name].map(|part| {
        let start = part.iter().position(|byte| *byte != b'/');
        &part[start.unwrap_or(part.len())..]
    });
    let slash: &[u8] = if directory.is_empty() || name.is_empty() {
        b""
    } else {
        b"/"
    };
    [directory, slash, name].concat()
}

/// Returns the ancestors of a path and the path itself, shortest first.
pub(crate) fn prefixes(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (1..=path.len()).filter(|end| path.get(*end).is_none_or(|byte| *byte == b'/'));
    ends.map(|end| &path[..end])
}
