//! The durable record of the projects that have left this Docker host, or are leaving it.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
    thread,
    time::Instant,
};

use shoal_fs::Durability;

use super::SILENCE;
use crate::{
    error::{CliError, Result},
    migrate::{phase::State, protocol::Entry},
};

const DIRECTORY: &str = "/var/lib/shoal-migrate";
const FILE: &str = "/var/lib/shoal-migrate/journal.json";

pub(super) struct Journal {
    /// Locked, so that one migration runs at a time.
    directory: File,
    pub(super) entries: Vec<Entry>,
}

impl Journal {
    pub(super) fn open() -> Result<Self> {
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(DIRECTORY);
        let directory = created
            .and_then(|()| File::open("/var/lib")?.sync_all())
            .and_then(|()| File::open(DIRECTORY))
            .map_err(CliError::file(DIRECTORY))?;

        // The helper of a killed client needs some time to restart its projects.
        let deadline = Instant::now() + 2 * SILENCE;
        while directory.try_lock().is_err() {
            if Instant::now() > deadline {
                return Err(CliError::message(
                    "another shoal migrate is running on this host",
                ));
            }
            thread::sleep(std::time::Duration::from_millis(100));
        }

        let entries = match fs::read(FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => serde_json::from_slice(&read.map_err(CliError::file(FILE))?)
                .map_err(|_| CliError::message(format!("{FILE} is damaged")))?,
        };
        Ok(Self { directory, entries })
    }

    pub(super) fn set(&mut self, projects: &[String], state: State) -> Result {
        let mut entries = self.entries.clone();
        for entry in &mut entries {
            if projects.contains(&entry.project) {
                entry.state = Some(state);
            }
        }
        self.replace(entries)
    }

    pub(super) fn replace(&mut self, entries: Vec<Entry>) -> Result {
        let json = serde_json::to_vec(&entries).map_err(io::Error::from);
        let written =
            json.and_then(|json| shoal_fs::replace(Path::new(FILE), &json, Durability::Intact));
        written.map_err(CliError::file(FILE))?;

        self.entries = entries;
        self.directory.sync_all().map_err(CliError::file(FILE))
    }
}
