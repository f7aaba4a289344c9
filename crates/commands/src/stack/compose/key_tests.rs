//! Tests that each key behaves as `keys.rs` and the manual describe.

use std::{collections::BTreeMap, fmt::Write, fs, path::Path};

use serde_json::{Value, json};
use shoal_compose::{
    Sources,
    keys::{KEYS, Role},
    load,
    node::{Data, Node},
    yaml::document,
};
use shoal_project::model::{desired::Desired, stack::Stack};

const FILES: &str = include_str!("../testdata/every_key.yml");

/// Keys that never change the result: all versions are read alike, cluster volumes have no options, and `per_replica`
/// can only be false. `host_ip` takes effect after the conversion that this test runs.
const SAYS_NOTHING: [&str; 4] = [
    "services.*.ports.host_ip",
    "version",
    "services.*.pre_start.per_replica",
    "services.*.volumes.cluster",
];

/// Writes the test files. Each one starts with a `### NAME` line.
fn write_files(directory: &Path) {
    for file in FILES.split("\n### ").skip(1) {
        let (name, text) = file.split_once('\n').unwrap();
        fs::write(directory.join(name), text).unwrap();
    }
}

/// Returns the objects and warnings that a file produces, or its error.
fn made(file: &Path) -> Result<(Value, Vec<String>), String> {
    let sources = Sources::of(file);
    let mut loaded = load(&sources, "", true).map_err(|error| error.to_string())?;
    let desired = Desired::of(&mut loaded, &Stack("s")).map_err(|error| error.to_string())?;
    let made = json!([loaded.name, format!("{desired:?}")]);
    Ok((made, loaded.report.warnings()))
}

#[test]
fn sampled_keys_do_what_the_table_says() {
    check_keys(5);
}

/// Checks one in `step` keys.
fn check_keys(step: usize) {
    let directory = tempfile::tempdir().unwrap();
    write_files(directory.path());
    let file = directory.path().join("without.yml");
    let wholes = ["whole.yml", "older.yml"].map(|name| {
        let whole = directory.path().join(name);
        let root = Node::parse(&fs::read_to_string(&whole).unwrap()).unwrap();
        (root, made(&whole).unwrap())
    });
    let mut wrong = Vec::new();
    for (key, role) in KEYS.iter().step_by(step) {
        if let Role::Refused(why) = role {
            let (parents, name) = key.rsplit_once('.').unwrap_or(("", key));
            let text = match parents {
                "" => format!("services: {{a: {{image: x}}}}\n{name}: {{x: y}}\n"),
                _ => format!("services:\n  a:\n    image: x\n    {name}: {{x: y}}\n"),
            };
            fs::write(&file, text).unwrap();
            if !made(&file).is_err_and(|error| error.contains(&format!("{name} {why}"))) {
                wrong.push(format!("{key} is not refused"));
            }
            continue;
        }
        let (mut is_there, mut has_effect, mut is_told) = (false, false, false);
        for (root, (with, printed)) in &wholes {
            let mut root = root.clone();
            if !remove(&mut root, &key.split('.').collect::<Vec<_>>()) {
                continue;
            }
            is_there = true;
            fs::write(&file, document(&root)).unwrap();
            let Ok((without, left)) = made(&file) else {
                has_effect = true;
                continue;
            };
            has_effect |= without != *with;
            // Other keys of the same name stay.
            let last = format!("{} ", key.rsplit('.').next().unwrap());
            let places = |printed: &[String]| {
                let printed = printed.iter().filter_map(|line| line.split_once(": "));
                let printed = printed.filter(|(_, printed)| printed.starts_with(&last));
                printed
                    .map(|(lines, _)| lines.split(',').count())
                    .sum::<usize>()
            };
            is_told |= places(printed) > places(&left);
        }
        let is_right = match role {
            _ if SAYS_NOTHING.contains(key) => !has_effect && !is_told,
            Role::Works => has_effect && !is_told,
            _ => !has_effect && is_told,
        };
        if !is_there || !is_right {
            wrong.push(format!(
                "{key}: {role:?}, there: {is_there}, has an effect: {has_effect}, told: {is_told}"
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_manual_has_the_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/compose.md");
    let page = fs::read_to_string(path).unwrap();
    let table = manual();
    assert!(
        page.contains(&table),
        "docs/compose.md has another table of keys than this:\n{table}"
    );
}

/// Removes the values at `path`, where `*` matches any name. Returns whether there were any.
fn remove(node: &mut Node, path: &[&str]) -> bool {
    let mut removed = false;
    match (&mut node.data, path) {
        (Data::List(items), _) => items
            .iter_mut()
            .for_each(|item| removed |= remove(item, path)),
        (Data::Map(entries), ["*", rest @ ..]) => {
            for entry in entries {
                removed |= remove(&mut entry.value, rest);
            }
        }
        (Data::Map(entries), [name]) => {
            let before = entries.len();
            entries.retain(|entry| entry.key != *name);
            removed = entries.len() < before;
        }
        (Data::Map(entries), [name, rest @ ..]) => {
            let mut entries = entries.iter_mut().filter(|entry| entry.key == *name);
            removed = entries
                .next()
                .is_some_and(|entry| remove(&mut entry.value, rest));
        }
        _ => {}
    }
    removed
}

fn loaded(text: &str) -> shoal_compose::Loaded {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    load(&Sources::of(file.path()), "", true).unwrap()
}

#[test]
fn options_of_the_other_mount_type_and_ipv6_subnets_are_dropped_with_a_warning() {
    let mut loaded = loaded(
        "
services:
  a:
    image: x
    volumes:
      - {type: volume, source: data, target: /z, bind: {selinux: z}, volume: {}}
      - {type: volume, source: data, target: /p, bind: {propagation: rprivate}}
      - {type: bind, source: /x, target: /n, volume: {nocopy: true}}
networks:
  default: {ipam: {config: [{subnet: 'fd00::/64'}, {subnet: 10.1.0.0/24}]}}
volumes: {data: {}}
",
    );
    let stack = Stack("s");
    let desired = Desired::of(&mut loaded, &stack).unwrap();
    let pools = &serde_json::json!(desired.networks[0])["IPAM"]["Config"];
    assert_eq!(*pools, serde_json::json!([{"Subnet": "10.1.0.0/24"}]));
    let printed = loaded.report.warnings().join("\n");
    for part in [
        "volumes.1 has bind",
        "volumes.2 has volume",
        "config.0 has no effect",
    ] {
        assert!(printed.contains(part), "{printed}");
    }
}

#[test]
fn a_dual_stack_network_keeps_only_the_subnet_of_its_ipv6_pool() {
    let mut loaded = loaded(
        "
services: {a: {image: x}}
networks:
  default:
    enable_ipv6: true
    ipam: {config: [{subnet: 'fd00::/64', gateway: 'fd00::fe'}, {subnet: 10.1.0.0/24}]}
",
    );
    let stack = Stack("s");
    let desired = Desired::of(&mut loaded, &stack).unwrap();
    let network = serde_json::json!(desired.networks[0]);
    let pools = serde_json::json!([{"Subnet": "10.1.0.0/24"}, {"Subnet": "fd00::/64"}]);
    assert_eq!(network["IPAM"]["Config"], pools);
    assert_eq!(network["EnableIPv6"], true);
    let printed = loaded.report.warnings().join("\n");
    assert!(
        printed.contains("config.0 sets only the subnet"),
        "{printed}"
    );
}

/// Generates the tables for the manual.
fn manual() -> String {
    let shown = |path: &str| path.replace('*', "NAME");
    let mut works: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut ignored: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut refused = String::new();
    for (path, role) in KEYS {
        let (parent, key) = path.rsplit_once('.').unwrap_or(("", path));
        let mark = if shoal_compose::project_keys::is_implemented(path) {
            " †"
        } else {
            ""
        };
        match role {
            Role::Works => works
                .entry(shown(parent))
                .or_default()
                .push(format!("`{key}`")),
            Role::Ignored(why) => {
                let why = why.trim_start_matches("has no effect: ");
                let entry = format!("`{}`{mark}", shown(path));
                ignored.entry(why).or_default().push(entry);
            }
            Role::Refused(why) => writeln!(refused, "| `{}`{mark} | {why} |", shown(path)).unwrap(),
        }
    }
    let mut page = "| section | supported keys |\n|---|---|\n".to_owned();
    for (parent, keys) in works {
        let parent = if parent.is_empty() {
            "top level".to_owned()
        } else {
            format!("`{parent}`")
        };
        writeln!(page, "| {parent} | {} |", keys.join(", ")).unwrap();
    }

    page.push_str("\n| ignored with a warning | reason or alternative |\n|---|---|\n");
    for (why, keys) in ignored {
        writeln!(page, "| {} | {why} |", keys.join(", ")).unwrap();
    }
    page + "\n| refused | reason or alternative |\n|---|---|\n" + &refused
}

mod all_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn each_key_does_what_the_table_says() {
        check_keys(1);
    }
}
