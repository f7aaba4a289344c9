//! Recognises the paths of a node that are written with a directory of the client's machine.

use super::{environment::Environment, node::Node, pwd, report::Report};

pub(super) const NAME: &str = "HOME";

/// Returns the `device` of every volume in a file.
pub(super) fn devices(root: &Node) -> Vec<String> {
    let volumes = root.get("volumes").map(Node::entries).unwrap_or_default();
    let devices = volumes
        .iter()
        .filter_map(|volume| volume.value.get("driver_opts")?.get("device"));
    devices
        .map(|device| device.as_text().unwrap_or_default().to_owned())
        .collect()
}

/// Records the sources that came from `$HOME`, and the devices that came from it or from `$PWD`.
/// The arguments have the [`pwd::mounts`] and the [`devices`] of `root` before its interpolation.
pub(super) fn record(
    mounts: &[String],
    written_devices: &[String],
    root: &Node,
    environment: &Environment,
    report: &mut Report,
) {
    // Returns the whole path, and its part after the variable.
    let split = |name: &str, written: &str, expanded: &str| {
        let derived = if name == NAME {
            &report.home_variables
        } else {
            &report.pwd_variables
        };
        let value = environment.get(name).unwrap_or_default();
        let words = written
            .strip_prefix('$')?
            .split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let position = words
            .filter(|word| !word.is_empty())
            .position(|word| word == name || derived.contains(word))?;
        // Every path starts with an empty value, even if a default was used instead.
        if value.is_empty() && (position > 0 || written.contains(":-")) {
            return None;
        }

        let rest = expanded.strip_prefix(&value)?.split(':').next()?;
        (rest.is_empty() || rest.starts_with('/'))
            .then(|| (format!("{value}{rest}"), rest.to_owned()))
    };

    for (written, expanded) in mounts.iter().zip(pwd::mounts(root)) {
        report.home_sources.extend(split(NAME, written, &expanded));
    }
    for (written, expanded) in written_devices.iter().zip(devices(root)) {
        let found = [NAME, pwd::NAME]
            .into_iter()
            .find_map(|name| split(name, written, &expanded));
        report.client_devices.extend(found);
    }
}
