//! The pages that replace the router's own error responses. Each is the value of a service label.

use std::collections::BTreeMap;

/// The start of a page's label, which ends with the page's name.
pub const PREFIX: &str = "shoal.page.";
pub const MAINTENANCE: &str = "maintenance";
/// The text in a page that the router replaces with the message.
pub const PLACEHOLDER: &str = "{{message}}";
/// The most bytes in all pages of one service.
pub const MAX_BYTES: usize = 64 << 10;

/// The statuses with which the router answers for a route, and their classes.
const NAMES: [&str; 10] = [
    MAINTENANCE,
    "401",
    "403",
    "413",
    "429",
    "4xx",
    "502",
    "503",
    "504",
    "5xx",
];

/// Returns the name and the HTML of each page in `labels`.
pub fn of(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    let labels = labels.iter();
    labels.filter_map(|(label, html)| Some((label.strip_prefix(PREFIX)?, html.as_str())))
}

/// Returns a copy of `labels` that has no pages.
pub fn without(labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let others = labels
        .iter()
        .filter(|(label, _)| !label.starts_with(PREFIX));
    others
        .map(|(label, text)| (label.clone(), text.clone()))
        .collect()
}

/// Returns the name of an invalid page, and the reason.
pub fn fault(labels: &BTreeMap<String, String>) -> Option<(&str, String)> {
    let mut bytes = 0;
    for (name, html) in of(labels) {
        bytes += html.len();
        let reason = if !NAMES.contains(&name) {
            format!(
                "a page replaces the router's own responses, never the application's: use one of {}",
                NAMES.join(", ")
            )
        } else if html.trim().is_empty() {
            "the page is empty".to_owned()
        } else if bytes > MAX_BYTES {
            format!(
                "the pages must have at most {} KiB together",
                MAX_BYTES >> 10
            )
        } else {
            continue;
        };
        return Some((name, reason));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_have_known_names_and_a_common_size_limit() {
        for (name, bytes, is_valid) in [
            ("5xx", MAX_BYTES - 1, true),
            ("5xx", MAX_BYTES, false),
            ("502", 0, false),
            ("500", 1, false),
        ] {
            let labels = BTreeMap::from([
                (format!("{PREFIX}403"), "x".to_owned()),
                (format!("{PREFIX}{name}"), "x".repeat(bytes)),
                ("other".to_owned(), String::new()),
            ]);
            assert_eq!(fault(&labels).is_none(), is_valid, "{name} {bytes}");
            assert_eq!(without(&labels).len(), 1);
        }
    }
}
