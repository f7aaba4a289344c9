//! Volumes whose top-level directories are mounted separately.

use std::fs;

use super::{Volume, VolumeError, Volumes, make_dir};
use crate::{
    blueprint::VolumeUse,
    json_file::{failed, sync_parent},
};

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
    /// Returns whether the volume has nothing except empty top-level directories.
    pub fn has_only_empty_parts(&self) -> bool {
        let is_empty = |part: fs::DirEntry| {
            fs::read_dir(part.path()).is_ok_and(|mut entries| entries.next().is_none())
        };
        fs::read_dir(&self.mountpoint)
            .is_ok_and(|mut parts| parts.all(|part| part.is_ok_and(is_empty)))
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

        assert!(old.has_only_empty_parts());
        fs::write(old.mountpoint.join("row"), "1").unwrap();

        let new = volumes.provide_part(&wanted, &[old.name]).unwrap();
        assert!(volumes.was_taken_over("old") && !old.mountpoint.is_symlink());
        volumes.remove("old", Vec::new).unwrap();

        assert!(new.mountpoint.join("data/row").exists());
        assert!(!new.has_only_empty_parts());
    }
}
