//! Volumes whose top-level directories are mounted separately.

use std::{fs, os::unix::ffi::OsStrExt as _};

use super::{Volume, VolumeError, Volumes, make_dir};
use crate::{
    blueprint::VolumeUse,
    files::shipped::{REPLICA_FILES, Shipped, Writes},
    json_file::{failed, sync_parent},
};

/// Ends the name of a part that has a path of the project. Other parts have no dot in their name.
pub const PROJECT_PART: &str = ".project";

/// What the parts of a volume contain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Parts {
    /// They have no files, apart from those that a deployment has shipped.
    pub are_empty: bool,
    /// All are paths of the project, without a changed shipped file or a database.
    pub allow_overlap: bool,
    /// Those that have files are caches.
    pub are_caches: bool,
}

impl Volumes {
    /// Creates a volume and its subpath, if needed. A new subpath takes over the data of the first
    /// volume in `earlier` that exists. A container that runs on that data is not disturbed.
    pub fn provide_part(
        &self,
        wanted: &VolumeUse,
        earlier: &[String],
    ) -> Result<Volume, VolumeError> {
        let _guard = self.locks.lock(&wanted.name);
        let volume = self.ensure(&wanted.name, &wanted.labels, &wanted.options, None)?;
        let part = volume.mountpoint.join(&wanted.subpath);
        if part.symlink_metadata().is_ok() {
            return Ok(volume);
        }

        let source = earlier.iter().find_map(|name| self.get(name).ok());
        match source
            .map(|source| source.mountpoint)
            .filter(|data| data.exists())
        {
            Some(data) => fs::rename(&data, &part).map_err(failed("move", &data))?,
            None => make_dir(&part, 0o755).map_err(failed("create", &part))?,
        }
        sync_parent(&part)?;
        Ok(volume)
    }

    /// Returns whether [`Self::provide_part`] has taken the volume's data.
    pub fn was_taken_over(&self, name: &str) -> bool {
        self.get(name)
            .is_ok_and(|volume| !volume.mountpoint.exists())
    }
}

impl Volume {
    /// Examines the top-level directories. One that cannot be read counts as written.
    pub fn parts(&self) -> Parts {
        let Ok(entries) =
            fs::read_dir(&self.mountpoint).and_then(Iterator::collect::<Result<Vec<_>, _>>)
        else {
            return Parts::default();
        };

        let mut parts = Parts {
            are_empty: true,
            are_caches: true,
            allow_overlap: !entries.is_empty(),
        };
        for entry in entries {
            let name = entry.file_name();
            if name.as_bytes().ends_with(PROJECT_PART.as_bytes()) {
                let shipped = Shipped::open(&self.mountpoint, name.as_bytes(), REPLICA_FILES);
                let writes = shipped
                    .and_then(|shipped| shipped.writes())
                    .unwrap_or(Writes::State);
                parts.are_empty &= writes == Writes::None;
                parts.are_caches &= writes == Writes::None;
                parts.allow_overlap &= writes != Writes::State;
            } else {
                let is_empty = fs::read_dir(entry.path()).is_ok_and(|mut all| all.next().is_none());
                parts.are_empty &= is_empty;
                parts.are_caches &=
                    is_empty || shoal_types::anonymous::is_cache(&name.to_string_lossy());
                parts.allow_overlap = false;
            }
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_was_taken_over_outlives_its_earlier_volume() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(directory.path().to_owned()).unwrap();
        let wanted = VolumeUse {
            name: "slot".to_owned(),
            subpath: "data".to_owned(),
            ..VolumeUse::default()
        };
        let old = volumes
            .ensure("old", &wanted.labels, &wanted.options, None)
            .unwrap();

        assert!(old.parts().are_empty);
        fs::write(old.mountpoint.join("row"), "1").unwrap();

        let new = volumes.provide_part(&wanted, &[old.name]).unwrap();
        assert!(volumes.was_taken_over("old") && !old.mountpoint.is_symlink());
        volumes.remove("old", Vec::new).unwrap();

        assert!(new.mountpoint.join("data/row").exists());
        assert!(!new.parts().are_empty);
    }
}
