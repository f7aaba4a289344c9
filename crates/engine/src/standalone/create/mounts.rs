//! The mounts of a new container.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path, PathBuf},
};

use shoal_image::Image;
use shoal_types::{
    ContainerId,
    spec::{MountKind, is_plugin},
    text::error_chain,
};

use super::request::{NewContainer, VolumesFrom};
use crate::{
    blueprint::{MountPoint, MountSource, VolumeUse},
    container::make,
    engine::Engine,
    error::EngineError,
    image_config::image_config,
    volumes::ANONYMOUS_LABEL,
};

impl VolumesFrom {
    /// Returns the borrower's copy of a mount. A tmpfs cannot be shared.
    fn borrow(&self, mut mount: MountPoint) -> Option<MountPoint> {
        mount.read_only |= self.read_only;
        match &mut mount.source {
            MountSource::Tmpfs(_) => return None,
            MountSource::Volume(volume) => volume.no_copy = true,
            MountSource::Bind(_) | MountSource::Image(_) => {}
        }
        Some(mount)
    }
}

impl Engine {
    /// Resolves the mounts. At one target, an explicit mount wins over a borrowed one, and both win over an anonymous volume.
    pub(super) fn mounts(
        &self,
        new: &mut NewContainer,
        image: &Image,
    ) -> Result<Vec<MountPoint>, EngineError> {
        let mut mounts: BTreeMap<PathBuf, MountPoint> = BTreeMap::new();
        let mut own = BTreeSet::new();
        for mount in &new.mounts {
            let target = clean_path(&mount.target);
            if !own.insert(target.clone()) {
                let text = format!("Duplicate mount point: {}", target.display());
                return Err(EngineError::Invalid(text));
            }
            let mount = MountPoint {
                source: self.source(&mount.kind)?,
                target: target.clone(),
                read_only: mount.read_only,
            };
            mounts.insert(target, mount);
        }
        // Of two containers with the same target, the last one wins.
        for from in new.volumes_from.iter().rev() {
            let (theirs, writable_submounts) = if let Some(theirs) = &from.mounts {
                (theirs.clone(), Vec::new())
            } else {
                let other = self.entry(&from.container)?.desired();
                let other = &other.blueprint;
                (other.mounts.clone(), other.host.writable_submounts.clone())
            };
            for mount in theirs.into_iter().filter_map(|mount| from.borrow(mount)) {
                let target = clean_path(&mount.target);
                if mounts.contains_key(&target) {
                    continue;
                }
                if !from.read_only && writable_submounts.contains(&target) {
                    new.host.writable_submounts.push(target.clone());
                }
                mounts.insert(target, mount);
            }
        }
        let config = image_config(Some(image));
        let of_image = config.volumes().iter().flatten().map(PathBuf::from);
        let of_image = of_image.filter(|target| target.is_absolute());
        let targets: Vec<PathBuf> = new.volumes.iter().cloned().chain(of_image).collect();
        for target in targets.iter().map(|target| clean_path(target)) {
            mounts.entry(target.clone()).or_insert_with(|| MountPoint {
                source: MountSource::Volume(VolumeUse {
                    driver: Some(new.volume_driver.clone())
                        .filter(|driver| is_plugin(driver))
                        .unwrap_or_default(),
                    ..anonymous(VolumeUse::default())
                }),
                target,
                read_only: false,
            });
        }
        let mut mounts: Vec<MountPoint> = mounts.into_values().collect();
        // Outer mounts precede inner ones.
        mounts.sort_by_key(|mount| mount.target.components().count());
        Ok(mounts)
    }

    fn source(&self, kind: &MountKind) -> Result<MountSource, EngineError> {
        let tools = &self.inner.tools;
        let mut source = MountSource::of(kind);
        match &mut source {
            MountSource::Bind(bind) => {
                bind.source = clean_path(&bind.source);
                bind.propagation = make::propagation(bind, &tools.volumes).into();
            }
            MountSource::Image(used) => {
                let found = tools.images.get(&used.image).map_err(|error| {
                    let error = error_chain(&error);
                    EngineError::Invalid(format!("{error}: pull the image before mounting it"))
                })?;
                // The name may refer to another image later.
                used.image = found.id.to_string();
            }
            MountSource::Volume(used) if used.name.is_empty() => *used = anonymous(used.clone()),
            MountSource::Volume(_) | MountSource::Tmpfs(_) => {}
        }
        Ok(source)
    }
}

/// Makes `used` a new anonymous volume.
fn anonymous(mut used: VolumeUse) -> VolumeUse {
    used.name = ContainerId::from_random(rand::random()).to_string();
    used.anonymous = true;
    used.labels.entry(ANONYMOUS_LABEL.to_owned()).or_default();
    used
}

/// Removes `.`, `..` and extra slashes from a path without reading the file system.
pub fn clean_path(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            clean.pop();
        } else {
            clean.push(component);
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned() {
        for (path, clean) in [
            ("", ""),
            ("/", "/"),
            ("/a/", "/a"),
            ("//a/./b/../c", "/a/c"),
            ("/a/../..", "/"),
        ] {
            assert_eq!(clean_path(Path::new(path)).to_str(), Some(clean));
        }
    }
}
