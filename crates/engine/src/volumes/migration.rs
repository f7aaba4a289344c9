//! Both ends of a pass that `shoal migrate` relays from a Docker host into a volume.

use std::{collections::BTreeMap, fs, io, path::Path};

use shoal_types::{spec::STACK_LABEL, text::error_chain};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use super::{
    VolumeError, check_name,
    transfer::{self, Channel, Hasher, TransferError},
};
use crate::{engine::Engine, error::EngineError, json_file::failed, spawn::blocking};

/// The label of a volume that a migration has created. Its value identifies the Docker host.
const ORIGIN_LABEL: &str = "shoal.migration";

/// The destination of a pass.
#[derive(Debug, Clone)]
pub struct MigrationPass {
    pub volume: String,
    /// A top-level directory of the volume, or empty for all of it.
    pub part: String,
    pub origin: String,
    pub stack: String,
    pub is_final: bool,
}

impl Engine {
    /// Fails if the pass would overwrite other data than that of an earlier pass. Returns the free
    /// bytes of the disk, and whether the volume exists.
    pub fn check_migration(&self, pass: &MigrationPass) -> Result<(u64, bool), EngineError> {
        check_name(&pass.volume).map_err(EngineError::invalid)?;
        if !pass.part.is_empty() {
            check_name(&pass.part).map_err(EngineError::invalid)?;
        }
        let exists = self.check_unused(pass).map_err(|error| match error {
            VolumeError::Occupied { name } => EngineError::Conflict(format!(
                "volume {name} already exists in the cluster, and is never overwritten"
            )),
            error => EngineError::failed(error),
        })?;

        let directory = self.volumes().dir();
        let disk = rustix::fs::statvfs(directory)
            .map_err(|errno| EngineError::failed(failed("read", directory)(errno.into())))?;
        Ok((disk.f_bavail.saturating_mul(disk.f_frsize), exists))
    }

    /// Receives a pass that [`Self::check_migration`] has accepted, and reports its result on
    /// `stream`. It cancels an earlier pass to the same place, whose client is gone.
    pub async fn receive_migration(
        &self,
        pass: MigrationPass,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) {
        let place = format!("{}/{}", pass.volume, pass.part);
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        {
            let mut passes = self.volumes().migrations.lock();
            passes.retain(|_, other| !other.is_cancelled());
            if let Some(earlier) = passes.insert(place.clone(), cancelled.clone()) {
                earlier.cancel();
            }
        }

        let (engine, mut channel) = (self.clone(), Channel::new(stream, cancelled));
        blocking(move || {
            let _exclusive = engine.volumes().operations.lock(&place);
            let result = engine.receive_pass(&pass, &mut channel);
            channel.finish(&result);
        })
        .await;
    }

    fn receive_pass(
        &self,
        pass: &MigrationPass,
        channel: &mut Channel,
    ) -> Result<(), TransferError> {
        let mut labels = BTreeMap::from([(ORIGIN_LABEL.to_owned(), pass.origin.clone())]);
        if !pass.stack.is_empty() {
            labels.insert(STACK_LABEL.to_owned(), pass.stack.clone());
        }
        let volumes = self.volumes();
        let volume = volumes.ensure(&pass.volume, &labels, &BTreeMap::new(), None)?;
        self.check_unused(pass)?;
        let root = volume.mountpoint.join(&pass.part);
        fs::create_dir_all(&root)
            .map_err(|error| VolumeError::from(failed("create", &root)(error)))?;

        let key: [u8; 16] = rand::random();
        channel.send(&key)?;
        channel.flush()?;
        channel.hasher = Hasher::keyed(key);
        transfer::receive(channel, &root, pass.is_final)?;

        volumes.notify(&pass.volume);
        self.check_unused(pass)?;
        Ok(())
    }

    /// Returns whether the volume exists.
    fn check_unused(&self, pass: &MigrationPass) -> Result<bool, VolumeError> {
        let volume = match self.volumes().get(&pass.volume) {
            Err(VolumeError::NotFound { .. }) => return Ok(false),
            found => found?,
        };
        if volume.labels.get(ORIGIN_LABEL) != Some(&pass.origin)
            || volume.epoch != 0
            || self.volumes().has_task_data(&volume.name)
            || self.runs_with_volume(&volume.name)
        {
            return Err(VolumeError::Occupied { name: volume.name });
        }
        Ok(true)
    }
}

/// Sends the directory or file at `path` through the standard input and output.
pub fn send_migration(path: &Path, is_final: bool) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let _entered = runtime.enter();
    let [input, output] = [rustix::stdio::stdin(), rustix::stdio::stdout()].map(|stream| {
        let owned = stream.try_clone_to_owned();
        owned.map(|owned| tokio::fs::File::from_std(owned.into()))
    });
    let mut channel = Channel::new(tokio::io::join(input?, output?), CancellationToken::new());

    let path = fs::canonicalize(path)?;
    let sent = channel.receive::<[u8; 16]>().and_then(|key| {
        channel.hasher = Hasher::keyed(key);
        if path.is_dir() {
            transfer::send(&mut channel, &path, is_final, || Ok(()))
        } else {
            transfer::send_file(&mut channel, &path, is_final)
        }
    });
    sent.map_err(|error| io::Error::other(error_chain(&error)))
}
