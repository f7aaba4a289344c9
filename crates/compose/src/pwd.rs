//! Recognises the bind mounts that are written with `$PWD`. Unlike other absolute paths, they mean
//! a path on the client's machine.

use std::path::Path;

use super::{absolute, environment::Environment, node::Node, report::Report};

pub(super) const NAME: &str = "PWD";

/// Returns the short syntax or the `source` of every mount in a file.
pub(super) fn mounts(root: &Node) -> Vec<String> {
    let services = root.get("services").map(Node::entries).unwrap_or_default();
    let lists = services
        .iter()
        .filter_map(|service| service.value.get("volumes"));
    let mounts = lists.flat_map(|list| list.as_list().unwrap_or_default());
    mounts
        .map(|mount| {
            mount
                .get("source")
                .unwrap_or(mount)
                .as_text()
                .unwrap_or_default()
                .to_owned()
        })
        .collect()
}

/// Records the sources that came from `$PWD`. `written` has the [`mounts`] of `root` before its
/// interpolation.
pub(super) fn record(
    written: &[String],
    root: &Node,
    environment: &Environment,
    report: &mut Report,
) {
    let Some(pwd) = environment.get(NAME) else {
        return;
    };
    // The project's directory has no links in it, but the shell's PWD may.
    let real = Path::new(&pwd).canonicalize().ok().filter(|_| cfg!(unix));
    let real = real.unwrap_or_else(|| pwd.clone().into());

    for (written, expanded) in written.iter().zip(mounts(root)) {
        let mut words = written.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        if written.starts_with('$')
            && words.any(|word| word == NAME || report.pwd_variables.contains(word))
            && let Some(rest) = expanded.strip_prefix(&pwd)
            && let Some(rest) = rest.split(':').next()
            && (rest.is_empty() || rest.starts_with(['/', '\\']))
        {
            let path = absolute(&real, &format!(".{rest}"));
            let path = path.to_string_lossy().into_owned();
            report.pwd_sources.insert(format!("{pwd}{rest}"), path);
        }
    }
}

/// Returns the variables that an env file derives from the variable `from`.
pub(super) fn variables(text: &str, from: &str) -> impl Iterator<Item = String> {
    let lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    lines
        .filter_map(|line| line.split_once('='))
        .filter(move |(_, value)| value.replace("${", "$").contains(&format!("${from}")))
        .filter_map(|(name, _)| Some(name.split_whitespace().last()?.to_owned()))
}
