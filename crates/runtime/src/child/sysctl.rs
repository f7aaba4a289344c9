//! Writes a container's sysctls.

use std::fmt;
use std::io;

use super::failure::{ChildFailure, Context};
use super::procfs::Procfs;

/// A file below `/proc/sys` and its value.
type Setting = (String, String);

/// Settings of network interfaces that do not exist yet: networks are attached between creation and start. In a remapped
/// container, also the IPC settings, which only the root of its user namespace may write.
pub(super) struct Deferred<'a> {
    sysctls: Procfs,
    settings: Vec<&'a Setting>,
}

/// Writes the settings, through `opened` if `/proc/sys` is already read-only. Returns those that must wait for the start.
pub(super) fn write(
    settings: &[Setting],
    opened: Option<Procfs>,
    is_remapped: bool,
) -> Result<Option<Deferred<'_>>, ChildFailure> {
    if settings.is_empty() {
        return Ok(None);
    }
    let sysctls = opened.map_or_else(Procfs::sysctls, Ok);
    let sysctls = sysctls.context("open /proc/sys")?;
    let mut deferred = Vec::new();
    for setting @ (path, value) in settings {
        match sysctls.write(path, value) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && interface(path).is_some() => {
                deferred.push(setting);
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && is_remapped => {
                deferred.push(setting);
            }
            result => report(path, result)?,
        }
    }
    Ok((!deferred.is_empty()).then_some(Deferred {
        sysctls,
        settings: deferred,
    }))
}

impl Deferred<'_> {
    pub(super) fn write(self) -> Result<(), ChildFailure> {
        let mut settings = self.settings.iter();
        settings.try_for_each(|(path, value)| report(path, self.sysctls.write(path, value)))
    }
}

/// The attached interface that a setting belongs to.
fn interface(path: &str) -> Option<&str> {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["net", _, "conf" | "neigh", name, _] if !matches!(name, "all" | "default" | "lo") => {
            Some(name)
        }
        _ => None,
    }
}

fn report(path: &str, result: io::Result<()>) -> Result<(), ChildFailure> {
    let what = fmt::from_fn(|f| write!(f, "write sysctl {}", path.replace('/', ".")));
    match result {
        // Clients would mistake the OS error message for a missing program.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let reason = interface(path).map_or_else(
                || "the kernel has no such sysctl for containers".to_owned(),
                |name| format!("the container has no interface {name}, or that interface has no such setting"),
            );
            Err(ChildFailure::new(format!("failed to {what}: {reason}")))
        }
        other => other.context(what),
    }
}
