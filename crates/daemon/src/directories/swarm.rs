//! The membership record in the data root's `swarm` directory.

use std::{fs, io, path::PathBuf};

use super::{
    error::DirectoryError,
    files::{remove_tree, write_atomically},
    open::Directories,
};
use crate::record::MemberRecord;

impl Directories {
    fn record_path(&self) -> PathBuf {
        self.data.join("swarm/membership.json")
    }

    /// Reads the membership record. Returns `None` if the node is not in a swarm.
    pub(crate) fn record(&self) -> Result<Option<MemberRecord>, DirectoryError> {
        let path = self.record_path();
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|source| DirectoryError::Damaged { path, source }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DirectoryError::io("read", &path)(error)),
        }
    }

    pub(crate) fn save_record(&self, record: &MemberRecord) -> Result<(), DirectoryError> {
        self.directory("swarm")?;
        write_atomically(&self.record_path(), record)
    }

    /// Fails if the node has certificates or Raft data, but no membership record. Call this only while the node has tasks. A
    /// node without tasks may be joining or leaving, and then the record can be missing for a short time.
    pub(crate) fn check_record_not_lost(&self) -> Result<(), DirectoryError> {
        let path = self.record_path();
        let has_files = self.certificates().exists() || self.data.join("swarm/raft").exists();
        if has_files && !path.exists() {
            return Err(DirectoryError::Missing { path });
        }
        Ok(())
    }

    /// Fails if the node is a manager or has containers, which rules out `--null-runtime`.
    pub(crate) fn check_null_runtime(&self) -> Result<(), DirectoryError> {
        // The runtime keeps each container's log and writable layer here.
        let containers = fs::read_dir(self.data.join("containers/containers"));
        let reason = if self.record()?.is_some_and(|record| record.raft.is_some()) {
            "is a manager"
        } else if containers.is_ok_and(|mut entries| entries.next().is_some()) {
            "has containers"
        } else {
            return Ok(());
        };
        let path = self.data.clone();
        Err(DirectoryError::NullRuntime { path, reason })
    }

    /// Deletes the record, the certificate and the Raft state.
    pub(crate) fn erase_swarm(&self) -> Result<(), DirectoryError> {
        remove_tree(&self.data.join("swarm"))?;
        self.set_unlock_key(None);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::NodeId;

    use super::*;

    #[test]
    fn a_node_with_containers_or_a_manager_refuses_the_null_runtime() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = Directories::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        dirs.check_null_runtime().unwrap();
        let manager = MemberRecord {
            node: NodeId::from_random([1; 17]),
            raft: Some(7),
            listen: None,
            advertise: String::new(),
            data_path: String::new(),
            managers: Vec::new(),
        };
        dirs.save_record(&manager).unwrap();
        let said = dirs.check_null_runtime().unwrap_err().to_string();
        assert!(said.contains("is a manager"), "{said}");
        let worker = MemberRecord {
            raft: None,
            ..manager
        };
        dirs.save_record(&worker).unwrap();
        dirs.check_null_runtime().unwrap();
        fs::create_dir_all(dirs.data.join("containers/containers/a")).unwrap();
        let said = dirs.check_null_runtime().unwrap_err().to_string();
        assert!(said.contains("has containers"), "{said}");
    }

    #[test]
    fn the_record_is_kept_until_the_swarm_is_erased() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = Directories::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        assert_eq!(dirs.record().unwrap(), None);
        let membership = MemberRecord {
            node: NodeId::from_random([1; 17]),
            raft: Some(7),
            listen: None,
            advertise: "eth0".to_owned(),
            data_path: String::new(),
            managers: Vec::new(),
        };
        dirs.save_record(&membership).unwrap();
        assert_eq!(dirs.record().unwrap(), Some(membership));
        fs::write(dirs.record_path(), "{").unwrap();
        assert!(matches!(dirs.record(), Err(DirectoryError::Damaged { .. })));
        dirs.erase_swarm().unwrap();
        dirs.erase_swarm().unwrap();
        assert_eq!(dirs.record().unwrap(), None);
    }

    #[test]
    fn a_part_of_the_swarm_that_is_missing_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = Directories::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        dirs.check_record_not_lost().unwrap();
        dirs.raft_key(false).unwrap();
        dirs.directory("swarm/raft").unwrap();
        let missing = |result: Result<(), DirectoryError>| result.unwrap_err().to_string();
        let said = missing(dirs.check_record_not_lost());
        assert!(said.contains("membership.json is missing"), "{said}");
        let said = missing(dirs.credentials().map(drop));
        assert!(said.contains("certificates is missing"), "{said}");
        dirs.raft_key(true).unwrap();
        fs::remove_file(dir.path().join("d/swarm/raft.key")).unwrap();
        dirs.raft_key(true)
            .expect_err("another key would not open the state");
    }
}
