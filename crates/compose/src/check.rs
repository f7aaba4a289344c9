//! Checks the keys of a file, and reports those that are invalid or have no effect.

use std::collections::BTreeMap;

use shoal_api_types::convert::options;

use super::{
    fault::Faults,
    keys::{KEYS, Role},
    node::{Data, Entry, Node},
    project_keys,
};

/// Warnings about a file: for each subject and message, the lines that it applies to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Warnings(pub(super) BTreeMap<(String, String), Vec<usize>>);

impl Warnings {
    pub(super) fn add(&mut self, subject: &str, message: &str, line: usize) {
        let lines = self.0.entry((subject.to_owned(), message.to_owned()));
        lines.or_default().push(line);
    }
}

/// Removes refused keys, and keys without a value, which Compose treats as absent. `is_project`
/// selects the rules of `shoal deploy`.
pub(super) fn check(root: &mut Node, is_project: bool, warnings: &mut Warnings) -> Faults {
    walk(root, "", is_project, warnings)
}

fn walk(node: &mut Node, path: &str, is_project: bool, warnings: &mut Warnings) -> Faults {
    let mut faults = Faults::default();
    let below = |key: &str| match path {
        "" => key.to_owned(),
        _ => format!("{path}.{key}"),
    };
    match &mut node.data {
        Data::List(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                faults.add(walk(item, path, is_project, warnings).under(index));
            }
        }
        Data::Map(entries) => {
            let names = below("*");
            let known: Vec<&str> = keys_below(path).collect();
            if known.is_empty() {
                return faults;
            }
            entries.retain_mut(|entry| {
                if known != ["*"] {
                    let path = below(&entry.key);
                    return visit(entry, &path, &known, is_project, &mut faults, warnings);
                }
                faults.add(walk(&mut entry.value, &names, is_project, warnings).under(&entry.key));
                true
            });
        }
        _ => {}
    }
    faults
}

/// Removes the texts of a list that are `useless`, with a warning. Earlier releases accepted them.
fn remove_items(entry: &mut Entry, useless: fn(&str) -> bool, fix: &str, warnings: &mut Warnings) {
    let Data::List(items) = &mut entry.value.data else {
        return;
    };
    items.retain(|item| {
        let text = item.as_text().filter(|text| useless(text));
        if let Some(text) = text {
            let message = format!("has the entry {text:?}, which is ignored: write {fix}");
            warnings.add(&entry.key, &message, item.line);
        }
        text.is_none()
    });
}

/// Removes the entries of `extra_hosts` that have no address.
fn remove_bare_hosts(entry: &mut Entry, warnings: &mut Warnings) {
    remove_items(
        entry,
        |text| !text.contains([':', '=']),
        "HOST=ADDRESS",
        warnings,
    );
}

/// Keys that hold file permissions, which users write in octal.
const FILE_MODES: [&str; 3] = [
    "services.*.configs.mode",
    "services.*.secrets.mode",
    "services.*.volumes.tmpfs.mode",
];

/// A string is read as octal. A number is read as YAML defines it, except for values such as 400 that only make sense in
/// octal.
fn file_mode(value: &mut Node, warnings: &mut Warnings) {
    const COMMON_MODES: [&str; 18] = [
        "400", "440", "444", "500", "550", "555", "600", "640", "644", "660", "664", "666", "700",
        "750", "755", "770", "775", "777",
    ];
    let printed = value.printed().unwrap_or_default();
    let is_number = matches!(value.data, Data::Int(_));
    if is_number && !COMMON_MODES.contains(&printed.as_str()) {
        return;
    }
    let digits = printed.strip_prefix("0o").unwrap_or(&printed);
    if let Ok(mode) = i64::from_str_radix(digits, 8) {
        value.data = Data::Int(mode);
        if is_number {
            let message = format!("is decimal in YAML, but was read as octal: write 0{printed}");
            warnings.add(&format!("mode: {printed}"), &message, value.line);
        }
    }
}

/// Returns a warning if a file uses one of Shoal's extensions for something else, such as an anchor.
/// A misspelled option does not count, and remains an error.
fn foreign_extension(path: &str, value: &Node) -> Option<String> {
    let options: &[&str] = match path {
        "x-rehearse" => &[
            "check",
            "service",
            "empty",
            "include",
            "exclude",
            "environment",
            "timeout",
            "monitor",
        ],
        "x-updates" => &["schedule", "timezone", "min-age", "mode"],
        _ => return None,
    };
    let Data::Map(entries) = &value.data else {
        return None;
    };

    let is_foreign = |entry: &Entry| nearest(&entry.key, options).is_none() && entry.key != "test";
    // An anchor for services may have an `environment` too.
    let has_service_keys = entries.iter().any(is_foreign);
    let is_foreign =
        |entry: &Entry| is_foreign(entry) || (has_service_keys && entry.key == "environment");
    (!entries.is_empty() && entries.iter().all(is_foreign)).then(|| {
        let options = options.join(", ");
        format!("is ignored, because it has none of these options: {options}")
    })
}

/// The extensions that Shoal reads at the top level of a file.
pub(super) const OWN_EXTENSIONS: [&str; 8] = [
    "x-auto-rollback",
    "x-copy-data",
    "x-error-pages",
    "x-rehearse",
    "x-restore-points",
    "x-shoal-mounts",
    "x-timeout",
    "x-updates",
];

/// Returns the extension of Shoal that an unknown one resembles.
fn misspelled_extension(path: &str, entry: &Entry) -> Option<&'static str> {
    let known: &[&str] = match path.strip_suffix(&entry.key)? {
        "" => &OWN_EXTENSIONS,
        "services.*." if entry.key != "x-route" => &["x-routes"],
        _ => return None,
    };
    match entry.key.as_str() {
        "x-rehearsals" => Some("x-rehearse"),
        "x-auto-update" | "x-auto-updates" => Some("x-updates"),
        key => crate::spelling::nearest(key, known.iter().copied()),
    }
}

/// Returns the label that does what an extension of a service is named after.
fn meant_label(path: &str, entry: &Entry) -> Option<&'static str> {
    const LABELS: [&str; 4] = [
        options::AUTOSCALE,
        options::SCHEDULE,
        options::VOLUMES,
        options::WRITERS,
    ];

    let parent = path.strip_suffix(&entry.key)?;
    let word = entry.key.strip_prefix("x-")?;
    let word = match word.strip_prefix("shoal-").unwrap_or(word) {
        "cron" => "schedule",
        word => word,
    };
    let mut labels = LABELS
        .into_iter()
        .filter(|_| matches!(parent, "services.*." | "services.*.deploy."));
    labels.find(|label| nearest(word, &[&label[options::PREFIX.len()..]]).is_some())
}

/// Returns whether the entry is kept.
fn visit(
    entry: &mut Entry,
    path: &str,
    known: &[&str],
    is_project: bool,
    faults: &mut Faults,
    warnings: &mut Warnings,
) -> bool {
    if entry.key.starts_with("x-") {
        if let Some(message) = foreign_extension(path, &entry.value) {
            warnings.add(&entry.key, &message, entry.line);
            return false;
        }
        if let Some(key) = misspelled_extension(path, entry).filter(|_| is_project) {
            warnings.add(
                &entry.key,
                &format!("has no effect; did you mean {key}?"),
                entry.line,
            );
        }

        if let Some(label) = meant_label(path, entry).filter(|_| is_project) {
            let message =
                format!("has no effect; did you mean the label {label} under deploy.labels?");
            warnings.add(&entry.key, &message, entry.line);
        }

        // Other tools may use this key, with their own format.
        let is_map = |node: &Node| matches!(node.data, Data::Map(_));
        let has_maps = matches!(&entry.value.data, Data::List(items) if items.iter().any(is_map));
        if path == "services.*.x-routes" && (is_map(&entry.value) || has_maps) {
            let message = "is ignored, because it has a mapping: write routes as strings, such as example.com:8000";
            warnings.add(&entry.key, message, entry.line);
            return false;
        }
        if matches!(path, "services.*.x-route" | "services.*.deploy.x-routes") {
            let message = "has no effect: put the routes in the service's x-routes";
            warnings.add(&entry.key, message, entry.line);
        }
        if matches!(
            entry.key.as_str(),
            "x-auto-rollback"
                | "x-copy-data"
                | "x-error-pages"
                | "x-rehearse"
                | "x-restore-points"
                | "x-updates"
        ) && (!is_project || path.contains('.'))
        {
            let message = "has no effect: only shoal deploy reads it, at the top level of the file";
            warnings.add(&entry.key, message, entry.line);
        }
        if let Some(key) = path.strip_prefix("volumes.*.x-")
            && (["backup", "failover", "replica", "snapshot"]
                .iter()
                .any(|option| key.starts_with(option))
                || (!key.starts_with("protect") && nearest(key, &["protect"]).is_some()))
        {
            warnings.add(
                &entry.key,
                "has no effect: a volume's protection is set under x-protect",
                entry.line,
            );
        }
        if entry.key.starts_with("x-protect") && path.contains('.') && path != "volumes.*.x-protect"
        {
            let message = "has no effect: put x-protect on a volume in the top-level volumes";
            warnings.add(&entry.key, message, entry.line);
        }
        return true;
    }
    let found = KEYS.iter().find(|(key, _)| *key == path);
    let Some((_, role)) = found.filter(|_| known.contains(&entry.key.as_str())) else {
        let is_open = |kind: &&str| path.starts_with(&format!("services.*.{kind}."));
        if ["configs", "depends_on", "secrets"].iter().any(is_open) {
            // Docker's schema allows unknown keys in configs and secrets, and earlier releases did in depends_on.
            warnings.add(&entry.key, "is not a known key, and is ignored", entry.line);
            return false;
        }
        let deployed = format!("services.*.deploy.{}", entry.key);
        let is_deploys = |(key, _): &(&str, _)| {
            let below = key.strip_prefix(&deployed);
            below.is_some_and(|below| below.is_empty() || below.starts_with('.'))
        };
        let suggestion =
            if path == format!("services.*.{}", entry.key) && KEYS.iter().any(is_deploys) {
                "; it belongs under deploy".to_owned()
            } else {
                let suggestion = nearest(&entry.key, known);
                suggestion.map_or_else(String::new, |key| format!("; did you mean {key}?"))
            };
        let message = format!(
            "Additional property {} is not allowed{suggestion}",
            entry.key
        );
        faults.add(entry.fault(message));
        return false;
    };

    match (path, &mut entry.value.data) {
        ("services.*.extra_hosts", _) => remove_bare_hosts(entry, warnings),
        ("services.*.build", Data::Map(keys)) if is_project => {
            for hosts in keys.iter_mut().filter(|key| key.key == "extra_hosts") {
                remove_bare_hosts(hosts, warnings);
            }
        }
        ("services.*.devices", _) if is_project => {
            remove_items(entry, str::is_empty, "a path or a CDI name", warnings);
        }
        _ => {}
    }

    match role {
        _ if is_project && project_keys::is_implemented(path) => {
            let has_value = entry.value.data != Data::Null;
            if has_value {
                faults.add(project_keys::check_value(path, &mut entry.value).under(&entry.key));
            }
            has_value
        }
        Role::Refused(why) => {
            faults.add(entry.fault(*why).under(&entry.key));
            false
        }
        _ if entry.value.data == Data::Null => false,
        Role::Ignored(why) => {
            warnings.add(&entry.key, why, entry.line);
            !project_keys::is_omitted(path, &entry.value)
        }
        Role::Works => {
            if FILE_MODES.contains(&path) {
                file_mode(&mut entry.value, warnings);
            }
            faults.add(walk(&mut entry.value, path, is_project, warnings).under(&entry.key));
            true
        }
    }
}

/// Returns the keys below `path` in the table, or only `*`.
fn keys_below(path: &str) -> impl Iterator<Item = &'static str> {
    let prefix = if path.is_empty() {
        String::new()
    } else {
        format!("{path}.")
    };
    let mut last = "";
    KEYS.iter().filter_map(move |(key, _)| {
        let next = key.strip_prefix(prefix.as_str())?.split('.').next()?;
        (std::mem::replace(&mut last, next) != next).then_some(next)
    })
}

/// Finds the known key that differs from `word` only in its spelling style or by one or two letters.
fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    let plain = |text: &str| text.to_lowercase().replace(['-', '_', ' '], "");
    let distance = |key: &&&str| strsim::damerau_levenshtein(&plain(word), &plain(key));
    let best = known.iter().min_by_key(distance)?;
    (distance(&best) <= word.len().max(best.len()).min(8) / 4).then_some(*best)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(yaml: &str) -> Vec<String> {
        let mut root = Node::parse(yaml).unwrap();
        let faults = check(&mut root, false, &mut Warnings::default()).sorted();
        let lines = faults.iter();
        lines
            .map(|fault| format!("{}: {fault}", fault.line))
            .collect()
    }

    #[test]
    fn all_mistakes_are_named_with_what_was_meant() {
        assert_eq!(
            faults(
                "Services: {}\nservices:\n  web:\n    imgae: x\n    enviroment: {any: 1}\n    health-check: {}\n    x-own: 1\n    volumes:\n      - {type: bind, sorce: /x}\n    frob: 1\n"
            ),
            [
                "1: (root) Additional property Services is not allowed; did you mean services?",
                "4: services.web Additional property imgae is not allowed; did you mean image?",
                "5: services.web Additional property enviroment is not allowed; did you mean environment?",
                "6: services.web Additional property health-check is not allowed; did you mean healthcheck?",
                "9: services.web.volumes.0 Additional property sorce is not allowed; did you mean source?",
                "10: services.web Additional property frob is not allowed",
            ]
        );
    }

    #[test]
    fn permissions_are_octal() {
        let mode = |mode: &str| {
            let text = format!("services: {{a: {{secrets: [{{source: s, mode: {mode}}}]}}}}");
            let mut root = Node::parse(&text).unwrap();
            let mut warnings = Warnings::default();
            assert!(check(&mut root, false, &mut warnings).is_empty());
            let secrets = root.get("services").unwrap().get("a").unwrap();
            let secret = secrets.get("secrets").unwrap().as_list().unwrap()[0].clone();
            (secret.get("mode").unwrap().data.clone(), warnings.0.len())
        };
        for (typed, bits, warnings) in [
            ("0400", 0o400, 0),
            ("'0400'", 0o400, 0),
            ("0o440", 0o440, 0),
            ("400", 0o400, 1),
            // As Docker prints 0440.
            ("288", 0o440, 0),
            ("420", 0o644, 0),
        ] {
            assert_eq!(mode(typed), (Data::Int(bits), warnings), "{typed}");
        }
    }

    #[test]
    fn names_are_free_where_they_are_the_users_own() {
        assert!(
            faults(
                "services: {ports: {environment: {ports: 1}, networks: {image: {aliases: [a]}}}}"
            )
            .is_empty()
        );
    }

    #[test]
    fn a_key_without_a_value_is_not_there() {
        let mut root =
            Node::parse("services: {a: {ports: , build: , environment: {A: }}, b: }").unwrap();
        let mut warnings = Warnings::default();
        assert!(check(&mut root, false, &mut warnings).is_empty());
        assert!(warnings.0.is_empty());
        let services = root.get("services").unwrap();
        let a = services.get("a").unwrap();
        assert!(a.get("ports").is_none() && a.get("environment").unwrap().get("A").is_some());
        assert!(services.get("b").is_some());
    }
}
