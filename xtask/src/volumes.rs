//! Checks the structure of the code that guards users' data. It reads formatted source as text.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use anyhow::bail;

const VOLUMES: &str = "manager/src/volumes/";
const LIFECYCLE: &str = "types/src/object/lifecycle.rs";
/// The parts of a volume's record that only [`LIFECYCLE`] may assign.
const GUARDED: [&str; 5] = [
    ".home",
    ".epoch",
    ".first_epoch",
    ".last_epoch",
    "volume.body",
];
/// The files that assign the epoch of a stack or of the cluster, each with that expression.
const OTHER_EPOCHS: &[(&str, &str)] = &[
    ("", "cluster.epoch"),
    ("", "stack.epoch"),
    ("manager/src/projects/follow/manual.rs", "following.epoch"),
    ("manager/src/projects/follow/plan.rs", "own.epoch"),
    ("manager/src/recovery/import.rs", "body.following.epoch"),
    ("manager/src/projects/stacks/mod.rs", "new.body.epoch"),
    ("manager/src/projects/stacks/run.rs", "body.epoch"),
];

/// The code of each file without tests and comments, by its path below `crates`.
type Sources = BTreeMap<String, String>;

pub(crate) fn check() -> anyhow::Result<()> {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    let mut sources = Sources::new();
    for directory in ["manager/src", "state/src", "types/src/object"] {
        read(&crates, directory, &mut sources)?;
    }

    let mut wrong = assignments(&sources);
    wrong.extend(cyclic_imports(&sources));
    if !wrong.is_empty() {
        bail!("volumes:\n  {}", wrong.join("\n  "));
    }
    Ok(())
}

fn read(crates: &Path, directory: &str, sources: &mut Sources) -> anyhow::Result<()> {
    for entry in fs::read_dir(crates.join(directory))? {
        let entry = entry?;
        let path = format!("{directory}/{}", entry.file_name().display());
        if path.contains("tests") || path.ends_with("/simulation") {
            continue;
        }

        if entry.file_type()?.is_dir() {
            read(crates, &path, sources)?;
        } else {
            let text = fs::read_to_string(entry.path())?;
            let product = text.lines().take_while(|line| *line != "mod tests {");
            let code: Vec<_> = product
                .filter(|line| !line.trim().starts_with("//"))
                .collect();
            sources.insert(path, code.join("\n"));
        }
    }
    Ok(())
}

/// Describes each change of a home or an epoch outside the life cycle.
fn assignments(sources: &Sources) -> Vec<String> {
    let mut wrong = Vec::new();
    for (path, code) in sources.iter().filter(|(path, _)| *path != LIFECYCLE) {
        for place in code.lines().flat_map(changed_places) {
            let is_other = |(file, other): &(&str, &str)| path.starts_with(file) && place == *other;
            if GUARDED.iter().any(|end| place.ends_with(end)) && !OTHER_EPOCHS.iter().any(is_other)
            {
                wrong.push(format!(
                    "{path} changes {place}; use a transition of {LIFECYCLE}"
                ));
            }
        }
    }
    wrong
}

/// Returns the expressions that a line assigns, empties or borrows mutably.
fn changed_places(line: &str) -> Vec<&str> {
    let words: Vec<_> = line
        .split([' ', '(', ')', ',', ';'])
        .filter(|word| !word.is_empty())
        .collect();
    let is_tuple = line.trim_start().starts_with('(');

    let mut places = Vec::new();
    for (index, word) in words.iter().enumerate() {
        match *word {
            "=" if is_tuple => places.extend(&words[..index]),
            "=" | "+=" | "-=" => places.extend(words[..index].last()),
            "&mut" => places.extend(words.get(index + 1)),
            _ => places.extend(
                word.strip_suffix(".take")
                    .or_else(|| word.strip_suffix(".replace")),
            ),
        }
    }
    places
}

/// Describes the imports that form a cycle among the files and folders of one directory.
fn cyclic_imports(sources: &Sources) -> Vec<String> {
    let modules: BTreeMap<Vec<&str>, &String> = sources
        .iter()
        .filter_map(|(path, code)| {
            let parts = path.strip_prefix(VOLUMES)?.strip_suffix(".rs")?.split('/');
            Some((parts.filter(|part| *part != "mod").collect(), code))
        })
        .collect();

    let (mut arrows, mut wrong) = (BTreeSet::new(), Vec::new());
    for (from, code) in &modules {
        for to in paths(code).iter().filter_map(|path| resolve(from, path)) {
            let common = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
            match (from.get(..=common), to.get(..=common)) {
                (None, _) => {}
                (Some(own), Some(other)) if modules.contains_key(other) => {
                    arrows.insert((own.join("/"), other.join("/")));
                }
                // The parent imports its children, and a re-export would hide the real arrow.
                _ => wrong.push(format!(
                    "{} imports {} from a parent",
                    from.join("/"),
                    to.join("::")
                )),
            }
        }
    }

    // An arrow on a cycle has a predecessor and a successor.
    loop {
        let before = arrows.clone();
        arrows.retain(|(from, to)| {
            before.iter().any(|other| other.1 == *from) && before.iter().any(|other| other.0 == *to)
        });
        if arrows == before {
            break;
        }
    }
    wrong.extend(
        arrows
            .iter()
            .map(|(from, to)| format!("{from} imports {to}, in a cycle")),
    );
    wrong
}

/// Returns the paths that start with `crate` or `super`, with the braces of `use` expanded.
fn paths(code: &str) -> Vec<Vec<&str>> {
    let mut paths = Vec::new();
    for (start, _) in code
        .match_indices("crate::")
        .chain(code.match_indices("super::"))
    {
        if !code[..start].ends_with("::") {
            expand(&code[start..], Vec::new(), &mut paths);
        }
    }
    paths
}

/// Adds the paths of the tree at the start of `text`, and returns the text after it.
fn expand<'a>(text: &'a str, mut path: Vec<&'a str>, paths: &mut Vec<Vec<&'a str>>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        while !rest.is_empty() && !rest.starts_with('}') {
            rest = expand(rest.trim_start(), path.clone(), paths);
            rest = rest.trim_start_matches(|c| c != ',' && c != '}');
            rest = rest.trim_start_matches(',').trim_start();
        }
        return rest.get(1..).unwrap_or_default();
    }

    let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
    path.push(&text[..text.len() - rest.len()]);
    if let Some(rest) = rest.strip_prefix("::") {
        return expand(rest, path, paths);
    }
    paths.push(path);
    rest
}

/// Returns the location of `path` below [`VOLUMES`], as seen from `module`.
fn resolve<'a>(module: &[&'a str], path: &[&'a str]) -> Option<Vec<&'a str>> {
    match path {
        ["crate", "volumes", rest @ ..] => Some(rest.to_vec()),
        ["crate", ..] => None,
        ["super", rest @ ..] => resolve(module.split_last()?.1, rest),
        _ => Some([module, path].concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(files: &[(&str, &str)]) -> Sources {
        let source =
            |&(name, code): &(&str, &str)| (format!("{VOLUMES}{name}.rs"), code.to_owned());
        files.iter().map(source).collect()
    }

    #[test]
    fn a_cycle_between_folders_is_found() {
        let files = [
            ("a/mod", ""),
            ("a/x", "use crate::{other, volumes::{b::{f as g, h},\n}};"),
            ("b", "super::a::y::run()"),
        ];
        assert_eq!(cyclic_imports(&sources(&files)).len(), 2);
        assert!(cyclic_imports(&sources(&[files[0], files[1], ("b", "")])).is_empty());
    }

    #[test]
    fn only_changes_of_a_home_or_epoch_are_found() {
        for (code, count) in [
            ("(body.home, body.epoch) = (a, b);", 2),
            ("edit(|v| v.body.last_epoch += 1)", 1),
            ("v.body.home.take();", 1),
            ("let same = v.body.home == other.home;", 0),
        ] {
            assert_eq!(assignments(&sources(&[("a", code)])).len(), count, "{code}");
        }
    }
}
