//! Writes a service's spec as the settings of a Compose file, and lists those that differ.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_api_types::wire::{ServiceSpec, json};
use shoal_compose::syntax::duration::GoDuration;
use shoal_image_name::digest::Digest;

use super::{
    file_keys::{Key, SERVICE, Spelling, Unit, join},
    stack::NAMESPACE,
};
use crate::text::printable;

/// The most characters of a value that a plan shows.
const WIDTH: usize = 60;

/// The fields in which 0 differs from no value.
const ZERO_COUNTS: [&str; 6] = [
    "Replicas",
    "Parallelism",
    "StopGracePeriod",
    "MemorySwappiness",
    "Soft",
    "Hard",
];

/// The options of a list's item that need no mention.
const DEFAULTS: [&str; 7] = [
    "type=volume",
    "type=bind",
    "protocol=tcp",
    "mode=ingress",
    "uid=0",
    "gid=0",
    "mode=0444",
];

/// The unit and the texts of each key. Only lists have several texts.
#[derive(Default)]
struct Settings(BTreeMap<String, (Unit, Vec<String>)>);

pub fn differences(old: ServiceSpec, new: ServiceSpec, spelling: &Spelling) -> Vec<String> {
    let (old, new) = (Settings::of(old), Settings::of(new));
    let units: BTreeMap<_, _> = old
        .0
        .iter()
        .chain(&new.0)
        .map(|(key, (unit, _))| (key, *unit))
        .collect();

    let mut lines = Vec::new();
    for (key, unit) in units {
        let (before, after) = (old.texts(key), new.texts(key));
        if before != after {
            let key = spelling.apply(key);
            for change in compare(key, unit, before, after) {
                lines.push(printable::one_line(&format!("{key}: {change}")).into_owned());
            }
        }
    }
    lines
}

fn compare(key: &str, unit: Unit, before: &[String], after: &[String]) -> Vec<String> {
    let removed = before.iter().filter(|item| !after.contains(item));
    let added = after.iter().filter(|item| !before.contains(item));
    match unit {
        Unit::List | Unit::Variables if removed.clone().chain(added.clone()).next().is_none() => {
            vec!["reordered".to_owned()]
        }
        Unit::List => removed
            .map(|item| format!("- {item}"))
            .chain(added.map(|item| format!("+ {item}")))
            .collect(),
        Unit::Variables => {
            let names: BTreeSet<&str> = removed
                .chain(added)
                .filter_map(|entry| entry.split('=').next())
                .collect();
            vec![Vec::from_iter(names).join(", ")]
        }
        Unit::Text => {
            let change = match (before, after) {
                ([], _) => "added",
                (_, []) => "removed",
                _ => "changed",
            };
            vec![change.to_owned()]
        }
        _ => {
            let [before, after] =
                [before, after].map(|texts| match (key, texts.last().map(String::as_str)) {
                    (_, None) => "(none)",
                    ("restart", Some("any")) => "always",
                    ("restart", Some("none")) => "no",
                    (_, Some(text)) => text,
                });
            vec![format!(
                "{} -> {}",
                excerpt(before, after),
                excerpt(after, before)
            )]
        }
    }
}

/// Shortens `text` to the part where it starts to differ from `other`.
fn excerpt(text: &str, other: &str) -> String {
    let same = text
        .chars()
        .zip(other.chars())
        .take_while(|(a, b)| a == b)
        .count();
    let start = if same + 12 < WIDTH {
        0
    } else {
        same - WIDTH / 2
    };
    let part: String = text.chars().skip(start).take(WIDTH).collect();
    let dots = |is_cut| if is_cut { "…" } else { "" };
    format!(
        "{}{part}{}",
        dots(start > 0),
        dots(text.chars().count() > start + WIDTH)
    )
}

impl Settings {
    fn of(mut spec: ServiceSpec) -> Self {
        // Compose counts memory and swap together.
        if let Some(resources) = &mut spec.task_template.resources
            && let (Some(swap), Some(limits)) = (&mut resources.swap_bytes, &resources.limits)
            && *swap >= 0
        {
            *swap = swap.saturating_add(limits.memory_bytes);
        }
        for line in &mut spec.container_mut().hosts {
            if let Some((address, name)) = line.split_once(' ') {
                *line = format!("{name}={address}");
            }
        }

        let mut settings = Self::default();
        settings.add_fields("", &json::to_value(&spec), SERVICE);
        settings
    }

    fn texts(&self, key: &str) -> &[String] {
        self.0.get(key).map_or(&[], |(_, texts)| texts)
    }

    fn push(&mut self, key: &str, unit: Unit, text: String) {
        let entry = self.0.entry(key.to_owned());
        entry.or_insert_with(|| (unit, Vec::new())).1.push(text);
    }

    fn take(&mut self, key: &str) -> Option<String> {
        self.0.remove(key)?.1.pop()
    }

    fn add_fields(&mut self, parent: &str, object: &Value, rows: &[Key]) {
        for Key(field, name, unit, below) in rows {
            let (key, value) = (join(parent, name), &object[*field]);
            let is_set = !is_zero(value) || (value.is_number() && ZERO_COUNTS.contains(field));
            match (unit, value) {
                _ if !is_set => {}
                (Unit::Section, _) => self.add_fields(&key, value, below),
                (Unit::Map, Value::Object(entries)) => {
                    for (name, value) in entries.iter().filter(|(name, _)| *name != NAMESPACE) {
                        let unit = if is_shown(&key, name) {
                            Unit::Plain
                        } else {
                            Unit::Text
                        };
                        self.push(&join(&key, name), unit, text(value, Unit::Plain));
                    }
                }
                (Unit::List | Unit::Variables, Value::Array(items)) => {
                    for item in items {
                        match item.as_str() {
                            Some(item) => self.push(&key, *unit, item.to_owned()),
                            None => self.add_item(&key, item, below),
                        }
                    }
                }
                _ => self.push(&key, *unit, text(value, *unit)),
            }
        }
    }

    /// Adds an item in Compose's short syntax, followed by its other options.
    fn add_item(&mut self, mut key: &str, item: &Value, rows: &[Key]) {
        let mut options = Self::default();
        options.add_fields("", item, rows);
        if options.texts("type") == ["tmpfs"] {
            if options.texts("target") == ["/dev/shm"]
                && let Some(size) = options.take("size")
            {
                return self.push("shm_size", Unit::Plain, size);
            }
            options.take("type");
            key = "tmpfs";
        }

        let parts = ["name", "source", "published", "target"].into_iter();
        let mut short: Vec<String> = parts.filter_map(|part| options.take(part)).collect();
        short.extend(options.take("read_only").map(|_| "ro".to_owned()));

        let mut words = vec![short.join(":")];
        for (name, (unit, texts)) in options.0 {
            let text = if unit == Unit::Text {
                digest(&texts.concat())
            } else {
                texts.concat()
            };
            words.push(format!("{name}={text}"));
        }
        words.retain(|word| !word.is_empty() && !DEFAULTS.contains(&word.as_str()));
        self.push(key, Unit::List, words.join(", "));
    }
}

/// Returns whether the entry `name` of the mapping `key` is known to have no password. Other labels
/// and options may have one, such as the options of a network share or the URL of a log server.
fn is_shown(key: &str, name: &str) -> bool {
    key == "sysctls"
        || name.starts_with("shoal.")
        || name.starts_with(shoal_types::labels::PREFIX)
        || ["type", "device", "size", "max-size", "max-file"].contains(&name)
}

fn text(value: &Value, unit: Unit) -> String {
    let number = value.as_i64().unwrap_or_default();
    match (unit, value) {
        (Unit::Size, _) => {
            let mut units = [(30, 'g'), (20, 'm'), (10, 'k')].into_iter();
            match units.find(|(bits, _)| number.trailing_zeros() >= *bits) {
                Some((bits, letter)) => format!("{}{letter}", number >> bits),
                None => number.to_string(),
            }
        }
        (Unit::Cpus, _) => {
            let exact = format!("{}.{:09}", number / 1_000_000_000, number % 1_000_000_000);
            exact.trim_end_matches('0').trim_end_matches('.').to_owned()
        }
        (Unit::Duration, _) => GoDuration(number)
            .to_string()
            .replace("m0s", "m")
            .replace("h0m", "h"),
        (Unit::Octal, _) => format!("{number:04o}"),
        (Unit::Digest, _) => digest(&value.to_string()),
        (_, Value::String(text)) if !text.is_empty() => match text.split_once("@sha256:") {
            Some((image, digest)) => format!("{image}@{}", digest.get(..12).unwrap_or(digest)),
            None => text.clone(),
        },
        _ => value.to_string(),
    }
}

fn digest(text: &str) -> String {
    format!("(digest {})", &Digest::of(text.as_bytes()).hex()[..4])
}

fn is_zero(value: &Value) -> bool {
    let zeros = [
        Value::Null,
        false.into(),
        "".into(),
        serde_json::json!([]),
        serde_json::json!({}),
    ];
    zeros.contains(value) || value.as_f64() == Some(0.0)
}

#[cfg(test)]
mod tests {
    use shoal_compose as compose;

    use super::*;
    use crate::model::{desired::Desired, stack::Stack};

    fn lines(old: &str, new: &str) -> String {
        let [old, new] = [old, new].map(|keys| {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("compose.yaml");
            let text = format!("services: {{a: {{image: x, {keys}}}}}\nvolumes: {{v: }}");
            std::fs::write(&file, text).unwrap();
            let mut loaded =
                compose::load_project(&shoal_compose::Sources::of(&file), Some("s")).unwrap();
            Desired::of(&mut loaded, &Stack("s"))
                .unwrap()
                .services
                .remove(0)
        });
        differences(old.spec, new.spec, &new.spelling).join("\n")
    }

    #[test]
    fn a_plan_repeats_the_key_and_unit_of_the_file() {
        for (key, old, new) in [
            ("mem_limit", "1536m", "1g"),
            ("mem_reservation", "64m", "128m"),
            ("cpus", "0.25", "2"),
            ("pids_limit", "10", "20"),
            ("scale", "2", "0"),
            ("restart", "always", "no"),
            ("shm_size", "64m", "1g"),
            ("stop_grace_period", "1m30s", "2m"),
            ("working_dir", "/a", "/b"),
        ] {
            let found = lines(&format!("{key}: {old}"), &format!("{key}: {new}"));
            assert_eq!(found, format!("{key}: {old} -> {new}"));
        }
    }

    #[test]
    fn a_list_difference_names_the_changed_items() {
        for (old, new, expected) in [
            (
                "ports: ['1:80']",
                "ports: ['2:80']",
                "ports: - 1:80\nports: + 2:80",
            ),
            (
                "",
                "volumes: [{type: volume, source: v, target: /a, read_only: true}]",
                "volumes: + s_v:/a:ro",
            ),
            ("", "extra_hosts: [a=10.0.0.1]", "extra_hosts: + a=10.0.0.1"),
            ("", "environment: [A=secret]", "environment: A"),
            (
                "dns_search: [a, b]",
                "dns_search: [b, a]",
                "dns_search: reordered",
            ),
        ] {
            assert_eq!(lines(old, new), expected);
        }
    }

    #[test]
    fn a_plan_shows_no_value_that_may_have_a_password() {
        for (template, key) in [
            ("command: serve --password X", "command"),
            ("entrypoint: serve X", "entrypoint"),
            ("healthcheck: {test: ping -a X}", "healthcheck.test"),
            ("labels: {backup.password: X}", "labels.backup.password"),
            ("deploy: {labels: {auth: X}}", "deploy.labels.auth"),
            ("logging: {options: {tag: X}}", "logging.options.tag"),
        ] {
            let [old, new] = ["first", "second"].map(|value| template.replace('X', value));
            assert_eq!(lines(&old, &new), format!("{key}: changed"));
            assert_eq!(lines("", &new), format!("{key}: added"));
            assert_eq!(lines(&old, ""), format!("{key}: removed"));
        }
    }

    #[test]
    fn a_long_value_is_shown_where_it_differs() {
        let [old, new] =
            ["old", "new"].map(|end| format!("working_dir: /{}/{end}", "x".repeat(99)));
        let line = lines(&old, &new);
        assert!(
            line.contains("old") && line.contains("new") && line.len() < 120,
            "{line}"
        );
    }
}
