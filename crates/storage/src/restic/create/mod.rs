//! Creates repositories, and adds their second password.
//!
//! With the keys that restic writes, each of its later runs takes half a second longer, and a
//! creation takes four seconds. Shoal therefore writes the [first files](keys) itself. restic does
//! so only for a repository that it has begun, and for a target that refuses our requests, such as
//! a bucket that does not exist yet. It also explains why a target does not work at all.

mod directory;
mod http;
mod keys;
mod sftp;

use std::{io, path::Path, time::Duration};

use shoal_types::{
    object::Sensitive,
    text::error_chain,
    wire::backup::{Failure, FailureKind, Location},
};
use tokio::{task::spawn_blocking, time::timeout};

use self::{http::Server, keys::Seed};
use super::{Restic, cache::CACHE, failure, run::Call, target};

const DIRECTORIES: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];
const TIMEOUT: Duration = Duration::from_secs(30);

/// A path in the repository, and its content.
type NewFile = (String, Vec<u8>);

impl Restic {
    /// Creates the repository unless it exists, and ensures that both passwords open it. They must
    /// be too long to guess.
    pub async fn init(&self, second_password: Option<&Sensitive>) -> Result<(), Failure> {
        // A repository is created only if the target itself says that there is none.
        let is_new = match self.run(&Call::reading(&["cat", "config"])).await {
            Ok(_) => false,
            Err(failure) if failure.kind == FailureKind::Missing => true,
            Err(failure) => return Err(failure),
        };
        if !is_new && second_password.is_none() {
            return Ok(());
        }

        let password = &self.repository.password;
        let seed = Seed::new(&password.0);
        let passwords = [password].into_iter().chain(second_password);
        let keys: Vec<_> = passwords.map(|own| seed.key_file(&own.0)).collect();
        let is_ours = |name: &String| keys.iter().any(|key| key.name == *name);

        // Any other key has another master key, which our files must never be mixed with.
        let present = self
            .keys()
            .await
            .inspect_err(|error| self.log_refusal(error));
        let present = present.ok().filter(|names| names.iter().all(is_ours));
        let Some(present) = present.filter(|names| is_new || !names.is_empty()) else {
            return self.init_with_restic(is_new, second_password).await;
        };

        // The configuration comes last, because it marks the repository as complete.
        let missing = keys.iter().filter(|key| !present.contains(&key.name));
        let files = missing.map(|key| (format!("keys/{}", key.name), key.content.clone().into()));
        let config = is_new.then(|| ("config".to_owned(), seed.config()));
        if let Err(error) = self.store(files.chain(config).collect()).await {
            self.log_refusal(&error);
            // restic would take a key of ours for the rest of a damaged repository.
            if is_new && !self.keys().await.is_ok_and(|names| names.is_empty()) {
                return Err(failure::explain(&self.repository, &error_chain(&error)));
            }
            return self.init_with_restic(is_new, second_password).await;
        }

        CACHE.lock().set_key(&self.repository, &keys[0].name);
        self.open_with(second_password.unwrap_or(password)).await
    }

    async fn keys(&self) -> io::Result<Vec<String>> {
        let (target, below) = (&self.repository.target, &self.repository.path);
        let list = async {
            match target.location().map_err(io::Error::other)? {
                Location::Directory(path) => {
                    let repository = Path::new(path).join(below);
                    spawn_blocking(move || directory::keys(&repository)).await?
                }
                Location::Sftp { path, .. } => sftp::keys(self, &format!("{path}/{below}")).await,
                Location::S3 | Location::Rest => Server::new(&self.repository)?.keys().await,
            }
        };
        timeout(TIMEOUT, list).await?
    }

    /// Stores the files in their order.
    async fn store(&self, files: Vec<NewFile>) -> io::Result<()> {
        let (target, below) = (&self.repository.target, &self.repository.path);
        let store = async {
            match target.location().map_err(io::Error::other)? {
                _ if files.is_empty() => Ok(()),
                Location::Directory(path) => {
                    let (marker, to) = (target::marker(path, target), Path::new(path).join(below));
                    spawn_blocking(move || directory::store(&marker, &to, &files)).await?
                }
                Location::Sftp { path, .. } => {
                    sftp::store(self, &format!("{path}/{below}"), &files).await
                }
                Location::S3 | Location::Rest => {
                    let server = Server::new(&self.repository)?;
                    server.create_directories().await?;
                    for (name, content) in &files {
                        server.store(name, content).await?;
                    }
                    Ok(())
                }
            }
        };
        timeout(TIMEOUT, store).await?
    }

    fn log_refusal(&self, error: &io::Error) {
        let (repository, error) = (&self.repository.path, error_chain(error));
        tracing::info!(
            repository,
            error,
            "failed to write a repository's keys without restic"
        );
    }

    async fn open_with(&self, password: &Sensitive) -> Result<(), Failure> {
        let mut open = Call::reading(&["cat", "config", "--password-file=/second-password"]);
        open.second_password = password.clone();
        self.run(&open).await.map(drop)
    }

    async fn init_with_restic(
        &self,
        is_new: bool,
        second_password: Option<&Sensitive>,
    ) -> Result<(), Failure> {
        if is_new {
            self.run(&Call::writing(&["init"])).await?;
        }

        let Some(password) = second_password else {
            return Ok(());
        };
        if !is_new {
            match self.open_with(password).await {
                Err(failure) if failure.kind == FailureKind::WrongKey => {}
                result => return result,
            }
        }

        // restic 0.14 creates a repository beside the key of an interrupted `init`. Whether the
        // result opens then depends on the order in which the target lists the two keys.
        let keys = self.run(&Call::reading(&["list", "keys"])).await?.text;
        if keys.lines().filter(|id| id.len() == 64).count() > 1 {
            return Err(failure::explain(&self.repository, failure::STRAY_KEY));
        }

        CACHE.lock().set_key(&self.repository, &keys);

        let mut add = Call::writing(&["key", "add", "--new-password-file=/second-password"]);
        add.second_password = password.clone();
        self.run_locking(&add).await.map(drop)
    }
}
