//! The syntax of Dockerfile arguments that both the builder and `commit --change` parse.

pub use shoal_image_name::dockerfile::*;

/// Expands `80`, `80/udp` or `8000-8010` to a list of `PORT/PROTOCOL`.
pub fn port_range(word: &str) -> Option<Vec<String>> {
    let (ports, protocol) = word.split_once('/').unwrap_or((word, "tcp"));
    let protocol = protocol.to_ascii_lowercase();
    if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return None;
    }
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    let ports = first..=last;
    let named = ports.map(|port| format!("{port}/{protocol}"));
    (first > 0 && first <= last).then(|| named.collect())
}

/// Parses the JSON form of arguments, `["a", "b"]`.
pub fn json_list(rest: &str) -> Option<Vec<String>> {
    let is_list = rest.starts_with('[');
    is_list.then(|| serde_json::from_str(rest).ok()).flatten()
}
