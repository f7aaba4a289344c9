//! Checks that the files and folders of a directory do not import each other in a cycle.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;

use crate::sources::{Sources, read};

/// The checked directories, below `crates`. Each is a crate's `src`, or a folder in it.
const ACYCLIC: &[&str] = &["manager/src/projects", "manager/src/volumes", "project/src"];

pub(crate) fn check() -> anyhow::Result<()> {
    for directory in ACYCLIC {
        let mut sources = Sources::new();
        read(directory, &mut sources)?;

        let wrong = cyclic_imports(directory, &sources);
        if !wrong.is_empty() {
            bail!("{directory}:\n  {}", wrong.join("\n  "));
        }
    }
    Ok(())
}

/// Describes the imports that form a cycle among the files and folders of one directory.
fn cyclic_imports(directory: &str, sources: &Sources) -> Vec<String> {
    let root: Vec<_> = directory.split('/').skip(2).collect();
    let modules: BTreeMap<Vec<&str>, &String> = sources
        .iter()
        .filter_map(|(path, code)| {
            let parts = path
                .strip_prefix(directory)?
                .strip_suffix(".rs")?
                .split('/');
            Some((
                parts
                    .filter(|part| !matches!(*part, "" | "mod" | "lib"))
                    .collect(),
                code,
            ))
        })
        .collect();

    let (mut arrows, mut wrong) = (BTreeSet::new(), Vec::new());
    for (from, code) in &modules {
        for to in paths(code)
            .iter()
            .filter_map(|path| resolve(&root, from, path))
        {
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
pub(crate) fn paths(code: &str) -> Vec<Vec<&str>> {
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

/// Returns the location of `path` below the module `root`, as seen from `module`.
fn resolve<'a>(root: &[&'a str], module: &[&'a str], path: &[&'a str]) -> Option<Vec<&'a str>> {
    match path {
        ["crate", rest @ ..] => rest.strip_prefix(root).map(<[_]>::to_vec),
        ["super", rest @ ..] => resolve(root, module.split_last()?.1, rest),
        _ => Some([module, path].concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(directory: &str, files: &[(&str, &str)]) -> usize {
        let source =
            |&(name, code): &(&str, &str)| (format!("{directory}/{name}.rs"), code.to_owned());
        cyclic_imports(directory, &files.iter().map(source).collect()).len()
    }

    #[test]
    fn a_cycle_between_folders_is_found() {
        let files = [
            ("a/mod", ""),
            ("a/x", "use crate::{other, volumes::{b::{f as g, h},\n}};"),
            ("b", "super::a::y::run()"),
        ];
        assert_eq!(count("c/src/volumes", &files), 2);
        assert_eq!(count("c/src/volumes", &[files[0], files[1], ("b", "")]), 0);
    }

    #[test]
    fn a_whole_crate_can_be_checked() {
        let files = [
            ("lib", "crate::a::f"),
            ("a", "crate::b::g"),
            ("b", "crate::a::f"),
        ];
        assert_eq!(count("c/src", &files), 2);
        assert_eq!(count("c/src", &[files[0], files[1], ("b", "")]), 0);
    }
}
