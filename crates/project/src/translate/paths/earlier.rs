//! Finds out how earlier deployments mounted the project's paths, so that no data is left behind.

use std::{collections::BTreeSet, path::Path};

use shoal_api_types::wire::{Map, Mount, ServiceSpec, VolumeOptions};
use shoal_types::project_files::{PATH_LABEL, UPDATE_LABEL};

use super::{
    guess::Local,
    source::{NodePath, Source, below},
};
use crate::model::spec::mounts;

/// Marks shipped files that the Compose file mounts writable.
pub(crate) const WRITABLE_LABEL: &str = "shoal.path.writable";

/// The state of the cluster that the handling of a path depends on.
#[derive(Debug, Default)]
pub struct Earlier {
    /// The stack's services.
    pub services: Vec<ServiceSpec>,
    /// The names of the volumes that some node has. `None` if the caller may not list them.
    pub volumes: Option<BTreeSet<String>>,
    /// This machine's ID, if it is the cluster's only node.
    pub local_node: Option<String>,
    /// The sources of the services' bind mounts that this node no longer has.
    pub vanished: BTreeSet<String>,
    /// The project's directory is the cluster's temporary checkout.
    pub is_checkout: bool,
    /// See [`shoal_compose::Report::unchanged_binds`].
    pub unchanged_binds: BTreeSet<String>,
    /// The directories that had only the repository's files when the project was followed.
    pub complete: BTreeSet<String>,
    /// The stack is a fork, which has volumes in place of the paths of a node.
    pub is_fork: bool,
}

impl Earlier {
    pub fn mounts(&self) -> impl Iterator<Item = (&ServiceSpec, &Mount)> {
        self.services
            .iter()
            .flat_map(|spec| mounts(spec).iter().map(move |mount| (spec, mount)))
    }

    fn labels_of(&self, volume: &str) -> impl Iterator<Item = &Map> {
        let mounts = self
            .mounts()
            .filter(move |(_, mount)| mount.source == volume);
        mounts.filter_map(|(_, mount)| Some(&mount.volume_options.as_ref()?.labels))
    }

    /// Returns the paths that the services' volumes replace.
    pub(crate) fn data_paths(&self) -> impl Iterator<Item = &String> {
        let named = self.mounts().filter(|(_, mount)| !mount.source.is_empty());
        named.filter_map(|(_, mount)| mount.volume_options.as_ref()?.labels.get(PATH_LABEL))
    }

    /// Returns whether a service mounts the volume, or a node has it.
    pub(crate) fn knows_volume(&self, name: &str) -> bool {
        self.labels_of(name).next().is_some() || self.volumes.iter().any(|all| all.contains(name))
    }

    /// Returns whether the volume has been created, as far as the caller can tell.
    pub(crate) fn has_volume(&self, name: &str) -> bool {
        self.knows_volume(name) && self.volumes.iter().all(|all| all.contains(name))
    }

    /// Returns a label of the mounts of a volume that has been created.
    pub(crate) fn label_of(&self, volume: &str, key: &str) -> Option<&String> {
        self.labels_of(volume)
            .find_map(|labels| labels.get(key))
            .filter(|_| self.has_volume(volume))
    }

    /// Returns whether the volume is mounted without being prepared for updates.
    pub(crate) fn was_filled_once(&self, volume: &str) -> bool {
        self.label_of(volume, PATH_LABEL).is_some() && self.label_of(volume, UPDATE_LABEL).is_none()
    }

    /// Returns the options of a mount through which replicas may have written to `id`.
    pub(crate) fn written_copy(&self, id: &str) -> Option<&VolumeOptions> {
        let unnamed = self.mounts().filter(|(_, mount)| mount.source.is_empty());
        unnamed
            .filter_map(|(_, mount)| mount.volume_options.as_ref())
            .find(|options| {
                options.labels.contains_key(UPDATE_LABEL)
                    && options
                        .labels
                        .get(PATH_LABEL)
                        .is_some_and(|other| other == id)
            })
    }

    /// Returns the labels of a mount that ships `path`.
    pub(crate) fn shipped(&self, path: &str) -> Option<&Map> {
        let mut all = self.labels_of("");
        all.find(|labels| labels.get(PATH_LABEL).is_some_and(|other| other == path))
    }

    /// Returns the node's path for each source that is, contains or is inside a running bind
    /// mount. The project may have been in another directory then. `host_paths` are the absolute
    /// paths that the Compose files mount.
    pub fn binds(
        &self,
        sources: &[Source],
        host_paths: &BTreeSet<String>,
    ) -> Vec<Option<NodePath>> {
        let binds: Vec<_> = self
            .mounts()
            .filter(|(_, mount)| mount.kind == "bind")
            .collect();
        let own = || {
            binds
                .iter()
                .filter(|(_, mount)| !host_paths.contains(&mount.source))
        };
        let same_mount = |source: &Source| {
            let suffix = source.suffix();
            let found = own().filter(|(spec, mount)| {
                let mut uses = source.uses.iter();
                mount.source.trim_end_matches('/').ends_with(&suffix)
                    && uses.any(|used| {
                        used.target == mount.target
                            && (used.service == spec.name || pin(spec).is_some())
                    })
            });
            let best = found.min_by_key(|(_, mount)| mount.source.len());
            best.map(|(_, mount)| mount.source.clone())
        };
        // The project's former directory also locates the mounts whose target has changed.
        let inside = || {
            sources
                .iter()
                .filter(|source| !source.path.starts_with(".."))
        };
        let strip = |path: &str, source: &Source| {
            Some(
                path.trim_end_matches('/')
                    .strip_suffix(&source.suffix())?
                    .to_owned(),
            )
        };
        let directory = inside().find_map(|source| strip(&same_mount(source)?, source));
        let directory = directory.or_else(|| {
            let mut pinned = own().filter(|(spec, _)| pin(spec).is_some());
            pinned.find_map(|(_, mount)| {
                let mut named = inside().filter(|source| source.path != ".");
                named.find_map(|source| strip(&mount.source, source))
            })
        });

        let locate = |source: &Source| {
            let moved = directory.as_ref().map(|directory| {
                let path = path_clean::clean(format!("{directory}/{}", source.path));
                path.to_string_lossy().replace('\\', "/")
            });
            let path = same_mount(source).or(moved);
            let path = path.unwrap_or_else(|| source.absolute.clone());
            let related = binds.iter().filter(|(spec, mount)| {
                let other = &mount.source;
                let is_nested = below(&path, other).is_some() || below(other, &path).is_some();
                Path::new(other) == Path::new(&path)
                    || (is_nested && pin(spec).is_some() && !host_paths.contains(other))
            });
            let (spec, mount) = related.min_by_key(|(_, mount)| mount.read_only)?;

            // The project's directory was moved together with its data.
            let has_moved = self.vanished.contains(&mount.source) && source.local != Local::Missing;
            let path = if has_moved {
                source.absolute.clone()
            } else {
                path
            };
            Some(NodePath {
                constraint: pin(spec).cloned(),
                is_written: !mount.read_only,
                path,
            })
        };
        sources.iter().map(locate).collect()
    }
}

/// Returns the constraint that keeps a service on the node that has the project's directory.
fn pin(spec: &ServiceSpec) -> Option<&String> {
    let mut constraints = spec.task_template.constraints().iter();
    constraints.find(|constraint| constraint.starts_with("node.id=="))
}
