//! Runs the `restic` program on one repository.
//!
//! restic exits with 0 after some failures, so each operation also checks its result. Dropping an
//! operation's future kills the program.

mod backups;
mod cache;
mod create;
mod failure;
mod links;
mod locks;
mod program;
mod run;
mod sandbox;
mod supplement;
mod target;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use shoal_types::wire::backup::{Failure, FailureKind, Location, Progress, Repository};
use tokio::{sync::watch, time::Instant};

use self::cache::CACHE;

pub use self::{
    backups::Tags,
    program::is_available,
    target::{prepare, withdraw},
};
use self::{
    failure::local,
    program::{HOW_TO_UPGRADE, OLDEST_RELEASE, release},
    run::Call,
};

/// The path of a volume in its backups.
const DATA: &str = "/data";

/// A repository, with a temporary directory for restic's cache of encrypted files.
pub struct Restic {
    /// The directories of the cgroups that restic joins.
    pub cgroups: Vec<PathBuf>,
    /// The proxy variables for restic's environment. They may contain passwords.
    pub proxies: Vec<(&'static str, String)>,
    /// Receives the byte counts of backups and restores.
    pub progress: watch::Sender<Progress>,
    repository: Repository,
    program: PathBuf,
    scratch: PathBuf,
    /// The IDs of the processes that may have a lock: those that run, and those that were killed.
    lock_owners: Mutex<BTreeSet<u32>>,
}

impl Drop for Restic {
    fn drop(&mut self) {
        if self.spawn_unlock() {
            return;
        }

        if let Err(error) = fs::remove_dir_all(&self.scratch) {
            tracing::warn!(path = %self.scratch.display(), %error, "failed to remove restic's cache");
        }
    }
}

impl Restic {
    /// Checks the program's release, and creates the temporary directory in `parent`. Needs root.
    pub async fn open(repository: &Repository, parent: &Path) -> Result<Self, Failure> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        /// The last program whose release was accepted, with its modification time.
        static CHECKED: Mutex<Option<(PathBuf, std::time::SystemTime)>> = Mutex::new(None);
        let program = program::find()?;

        // REST servers limit the depth of a path, and give parts such as `data` their own meaning.
        let mut repository = repository.clone();
        if repository.target.location() == Ok(Location::Rest) {
            repository.path = repository.path.replace('/', "-");
        }

        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let scratch = parent.join(format!(".restic-{}-{number}", std::process::id()));
        let root = scratch.join("root");
        let created = tokio::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(root)
            .await;
        created.map_err(|error| local("create restic's cache", &error))?;
        let restic = Self {
            cgroups: Vec::new(),
            proxies: Vec::new(),
            progress: watch::Sender::new(Progress::default()),
            repository,
            program,
            scratch,
            lock_owners: Mutex::default(),
        };

        let modified = restic.program.metadata().and_then(|file| file.modified());
        let file = modified.ok().map(|time| (restic.program.clone(), time));
        if file.is_some() && *CHECKED.lock() == file {
            return Ok(restic);
        }

        let version = restic.run(&Call::reading(&["version"])).await?;
        if release(&version.text) < Some(OLDEST_RELEASE) {
            let path = restic.program.display();
            let message = format!(
                "{path} is too old; {HOW_TO_UPGRADE}, or install restic 0.14 or later on the node"
            );
            return Err(Failure::new(FailureKind::Program, message));
        }

        *CHECKED.lock() = file;
        Ok(restic)
    }

    /// Tests reading and writing: the command creates a lock, and removes it again.
    pub async fn probe(&self) -> Result<(), Failure> {
        #[derive(serde::Deserialize)]
        struct Key {
            id: String,
            current: bool,
        }

        // `backup init` tests a target with the repository `probe`, which has no backups.
        if self.repository.path != "probe"
            && CACHE.lock().is_writable(&self.repository, Instant::now())
        {
            return Ok(());
        }

        let output = self
            .run_locking(&Call::writing(&["key", "list", "--json"]))
            .await?;
        if output.errors.contains(failure::LOCK_STAYS) {
            return Err(failure::explain(&self.repository, &output.errors));
        }

        let keys: Vec<Key> = serde_json::from_str(&output.text).unwrap_or_default();
        if let Some(key) = keys.iter().find(|key| key.current) {
            CACHE.lock().set_key(&self.repository, &key.id);
        }
        Ok(())
    }

    pub async fn prune(&self) -> Result<(), Failure> {
        let output = self.run_locking(&Call::writing(&["prune"])).await?;
        if output.errors.contains("unable to remove") {
            return Err(failure::explain(&self.repository, &output.errors));
        }
        Ok(())
    }

    /// Checks the structure, and reads part `part` of `parts` of the data.
    pub async fn check(&self, part: u8, parts: u8) -> Result<(), Failure> {
        let subset = format!("--read-data-subset={part}/{parts}");
        self.run_locking(&Call::writing(&["check", &subset]))
            .await
            .map(drop)
    }
}

/// Returns whether `text` is safe as a part of a path, a URL or a tag.
fn is_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.chars().all(is_allowed)
}
