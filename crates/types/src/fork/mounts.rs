//! Adapts mounts. A fork has its own volumes, and reads only a few system files of its host.
//!
//! Read-only host paths are copied too, because a socket in them would accept connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path, PathBuf},
};

use super::{Fork, LABEL, Labels, Refusal};
use crate::{
    anonymous::inherited_prefix,
    host_path,
    spec::{Bind, Mount, MountKind, ServiceMode, ServiceSpec},
    template,
};

pub(super) const FIELD: &str = "TaskTemplate.ContainerSpec.Mounts";

/// The name of a copied file or directory in its [volume](Fork::path_volume).
pub const COPY_SUBPATH: &str = "content";

/// The host paths that a fork may read, with everything below them. They have no sockets.
const READABLE: &[&str] = &[
    "/dev/null",
    "/dev/random",
    "/dev/urandom",
    "/dev/zero",
    "/etc/ca-certificates",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib/modules",
    "/usr/bin",
    "/usr/lib/modules",
    "/usr/share/zoneinfo",
];

/// Returns the host paths that a fork of these services needs copies of. None contains another.
pub fn host_paths<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> BTreeSet<PathBuf> {
    let mut all = BTreeSet::new();
    for spec in specs {
        let mounts = spec.task.container.mounts.iter();
        let paths = mounts.filter_map(|mount| path_of(spec, &mount.kind));
        all.extend(paths.filter(|path| is_data(path)));
    }

    let is_outermost = |path: &&PathBuf| !path.ancestors().skip(1).any(|above| all.contains(above));
    all.iter().filter(is_outermost).cloned().collect()
}

impl Fork {
    /// Returns a volume of the fork that `spec` mounts.
    pub fn volume_in(&self, spec: &ServiceSpec) -> Option<String> {
        let mounts = spec.task.container.mounts.iter();
        let named = mounts.filter_map(|mount| match &mount.kind {
            MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. } => {
                Some(resolved(spec, name))
            }
            MountKind::Bind(_) | MountKind::Tmpfs(_) | MountKind::Image { .. } => None,
        });
        named
            .chain(inherited_prefix(&spec.labels))
            .find(|name| self.owns(name))
    }

    /// Adapts a mount of the service `spec`.
    pub(super) fn mount(&self, spec: &ServiceSpec, mount: &mut Mount) -> Result<(), Refusal> {
        if let Some(path) = path_of(spec, &mount.kind) {
            return self.host_mount(path, mount);
        }

        let Mount {
            kind,
            target: _,
            read_only: _,
        } = mount;
        let (name, no_copy, mut labels, mut driver_options, subpath) = match kind.clone() {
            MountKind::Volume {
                name,
                no_copy,
                labels,
                driver_options,
                subpath,
            }
            | MountKind::PluginVolume {
                driver: _,
                name,
                no_copy,
                labels,
                driver_options,
                subpath,
            } => (
                resolved(spec, &name),
                no_copy,
                labels,
                driver_options,
                subpath,
            ),
            // A bind mount has a path.
            MountKind::Bind(_) | MountKind::Tmpfs(_) | MountKind::Image { .. } => return Ok(()),
        };

        let is_empty = self
            .empty
            .iter()
            .any(|entry| self.rename(entry) == self.rename(&name));
        let is_memory = kind.plugin().is_none() && is_tmpfs(&driver_options);
        let has_storage = kind.plugin().is_some() || driver_options.keys().any(|key| key != "size");
        if has_storage && !is_memory && !is_empty {
            let driver = kind
                .plugin()
                .or_else(|| driver_options.get("type").map(String::as_str));
            return Err(uncopyable(&format!(
                "the {} volume {name}",
                driver.unwrap_or("local")
            )));
        }
        if name.contains("{{.Service.ID}}") && !is_empty {
            return Err(uncopyable(&format!("the volume {name}")));
        }

        driver_options.retain(|_, _| is_memory);
        self.relabel(&mut labels);
        if is_empty {
            labels.insert(LABEL.to_owned(), self.source.clone());
        }
        let name = if name.is_empty() {
            name
        } else {
            self.rename(&name)
        };
        *kind = MountKind::Volume {
            name,
            no_copy,
            labels,
            driver_options,
            subpath,
        };
        Ok(())
    }

    fn host_mount(&self, path: PathBuf, mount: &mut Mount) -> Result<(), Refusal> {
        if is_readable(&path) {
            mount.read_only = true;
            mount.kind = MountKind::Bind(Bind {
                source: path,
                propagation: String::new(),
                non_recursive: false,
                create_mountpoint: false,
            });
            return Ok(());
        }

        if !is_data(&path) && !self.empty.iter().any(|entry| path == Path::new(entry)) {
            return Err(uncopyable(&format!(
                "the socket, device or system path {}",
                path.display()
            )));
        }

        let root = self
            .paths
            .iter()
            .find(|root| is_data(&path) && path.starts_with(root))
            .unwrap_or(&path);
        let below = path
            .iter()
            .skip(root.iter().count())
            .map(|part| part.to_string_lossy());
        let top = (!self.restored_paths.contains(root)).then(|| COPY_SUBPATH.into());
        let parts: Vec<_> = top.into_iter().chain(below).collect();
        let mut labels = Labels::from([(LABEL.to_owned(), self.source.clone())]);
        self.relabel(&mut labels);

        mount.kind = MountKind::Volume {
            name: self.path_volume(root),
            no_copy: true,
            labels,
            driver_options: BTreeMap::new(),
            subpath: parts.join("/"),
        };
        Ok(())
    }
}

fn uncopyable(what: &str) -> Refusal {
    let fix = "remove the mount, or replace it with an empty volume by --empty or x-rehearse.empty";
    Refusal::new(FIELD, format_args!("mount {what}"), fix)
}

/// Returns the host path that a mount has in the service's first slot.
pub fn path_of(spec: &ServiceSpec, kind: &MountKind) -> Option<PathBuf> {
    let path = host_path::of_mount(kind)?.to_string_lossy();
    let path = match kind {
        MountKind::Volume { subpath, .. } if !subpath.is_empty() => format!("{path}/{subpath}"),
        _whole => path.into_owned(),
    };
    Some(resolved(spec, &path).replace("{{.Task.Slot}}", "1").into())
}

fn is_data(path: &Path) -> bool {
    is_literal(path) && host_path::is_data(path)
}

/// Returns whether the start of `path` shows where it leads.
fn is_literal(path: &Path) -> bool {
    path.has_root()
        && !path.to_string_lossy().contains("{{")
        && path.components().all(|part| part != Component::ParentDir)
}

/// A template could add the option `bind`, with which the type has no effect.
fn is_tmpfs(options: &Labels) -> bool {
    options.get("type").is_some_and(|kind| kind == "tmpfs")
        && options
            .values()
            .all(|value| !value.contains(['{', '/']) && !value.contains("bind"))
}

/// Replaces the placeholders that would have another value in the fork than in `spec`.
pub fn resolved(spec: &ServiceSpec, text: &str) -> String {
    let is_global = matches!(spec.mode, ServiceMode::Global | ServiceMode::GlobalJob);
    let value = |expression: &str| {
        Ok(match expression {
            ".Service.Name" => spec.name.clone(),
            ".Task.Slot" if is_global => "{{.Node.ID}}".to_owned(),
            _ => match template::label_in(expression) {
                Some(label) => spec.labels.get(label).cloned().unwrap_or_default(),
                None => ["{{", expression, "}}"].concat(),
            },
        })
    };
    template::fill(text, drop, value).unwrap_or_else(|()| text.to_owned())
}

/// Returns whether reading this host path reveals no secret and reaches no socket.
pub(crate) fn is_readable(path: &Path) -> bool {
    is_literal(path) && READABLE.iter().any(|known| path.starts_with(known))
}
