//! Installs, creates, upgrades and pushes the files of a plugin. A transfer ends when its client disconnects.

use std::{
    fs::{DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use shoal_image::{ProgressSink, PushError, Pushed, RegistryAuth, RemotePlugin};
use shoal_types::ContainerId;
use tokio::io::AsyncRead;

use super::{
    config::{Config, Privilege},
    store::Plugin,
};
use crate::{
    engine::Engine,
    error::EngineError,
    files::pack_layer,
    json_file::failed,
    spawn::{blocking, to_completion},
};

/// The directory of an unfinished installation, which is deleted on drop.
struct Unfinished {
    id: ContainerId,
    directory: PathBuf,
    is_kept: bool,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.is_kept {
            let directory = std::mem::take(&mut self.directory);
            // If this fails, the next start deletes the directory.
            std::thread::spawn(move || shoal_runtime::remove_tree(&directory));
        }
    }
}

/// Parses the configuration of `remote`, and fails if it needs more than the user has `granted`.
fn permitted(remote: &RemotePlugin, granted: &[Privilege]) -> Result<Config, EngineError> {
    let config = Config::parse(&remote.config).map_err(EngineError::invalid)?;
    for Privilege { name, value, .. } in config.privileges() {
        let covers = |given: &Privilege| {
            given.name == name && value.iter().all(|item| given.value.contains(item))
        };
        if !granted.iter().any(covers) {
            let text = format!("incorrect privileges: the plugin also needs {name} {value:?}");
            return Err(EngineError::Invalid(text));
        }
    }
    Ok(config)
}

fn pack(layer: &Path, file: &mut File) -> io::Result<()> {
    pack_layer(layer, file, None)
}

impl Engine {
    /// Installs a plugin as `name`, which includes a tag. The plugin is disabled.
    pub async fn install_plugin(
        &self,
        name: String,
        remote: &RemotePlugin,
        granted: &[Privilege],
        progress: &ProgressSink,
    ) -> Result<(), EngineError> {
        let config = permitted(remote, granted)?;
        let new = self.begin_plugin(&name)?;
        let lower = remote.unpack(&new.directory, "", progress).await;
        let lower = lower.map_err(EngineError::failed)?;
        self.add_plugin(new, (name, remote.reference.to_string()), config, lower)
            .await
    }

    /// Like [`Self::install_plugin`], from an archive of `config.json` and `rootfs`.
    pub async fn create_plugin(
        &self,
        name: String,
        archive: impl AsyncRead + Send + Unpin + 'static,
    ) -> Result<(), EngineError> {
        const LAYER: &str = "0";
        let new = self.begin_plugin(&name)?;
        let config = self
            .images()
            .unpack_plugin(archive, new.directory.join(LAYER))
            .await;
        let config =
            Config::parse(&config.map_err(EngineError::invalid)?).map_err(EngineError::invalid)?;
        self.add_plugin(new, (name, String::new()), config, vec![LAYER.to_owned()])
            .await
    }

    fn begin_plugin(&self, name: &str) -> Result<Unfinished, EngineError> {
        if self.is_in_memory() {
            let text =
                "cannot install plugins: this daemon runs tasks in memory only (--null-runtime)";
            return Err(EngineError::Invalid(text.to_owned()));
        }
        self.inner.plugins.check_unused(name)?;

        let id = ContainerId::generate(rand::random);
        let directory = self.inner.plugins.directory_of(&id);
        // Only root may enter the directory, because layers contain set-user-ID programs.
        let created = crate::on_disk(|| {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&directory)
        });
        created
            .map_err(failed("create", &directory))
            .map_err(EngineError::failed)?;
        Ok(Unfinished {
            id,
            directory,
            is_kept: false,
        })
    }

    async fn add_plugin(
        &self,
        mut new: Unfinished,
        (name, reference): (String, String),
        config: Config,
        lower: Vec<String>,
    ) -> Result<(), EngineError> {
        let plugin = Plugin {
            settings: config.default_settings(),
            config,
            enabled: false,
            id: new.id,
            name,
            reference,
        };
        let inner = self.inner.clone();
        blocking(move || {
            let added = inner.plugins.add(plugin, lower);
            new.is_kept = added.is_ok();
            drop(new);
            added
        })
        .await
    }

    /// Replaces the files of a disabled plugin. It keeps its ID, settings and data. The record changes last, so a failure leaves
    /// the old version.
    pub async fn upgrade_plugin(
        &self,
        key: &str,
        remote: &RemotePlugin,
        granted: &[Privilege],
        progress: &ProgressSink,
    ) -> Result<(), EngineError> {
        let (installed, config) = (self.inner.plugins.find(key)?, permitted(remote, granted)?);
        let control = installed.control.clone().lock_owned().await;
        // The previous holder of the lock may have removed the plugin.
        let old = self.inner.plugins.find(installed.id.as_str())?.get();
        let conflict = |problem: &str| {
            Err(EngineError::Conflict(format!(
                "plugin {} {problem}",
                old.name
            )))
        };
        if old.enabled {
            return conflict("is enabled; disable it first");
        }
        if let Some(kind) = old
            .config
            .kinds()
            .iter()
            .find(|own| !config.kinds().contains(own))
        {
            return conflict(&format!(
                "is a {}, but {} is not",
                kind.name(),
                remote.reference
            ));
        }

        let prefix = format!("{}-", rand::random::<u32>());
        let lower = remote.unpack(&installed.directory, &prefix, progress).await;
        let plugin = Plugin {
            settings: config.inherited_settings(&old.config, &old.settings),
            config,
            reference: remote.reference.to_string(),
            ..old
        };
        let lower = lower.map_err(EngineError::failed);
        to_completion(Box::pin(blocking(move || {
            let saved =
                lower.and_then(|lower| installed.save(plugin, lower).map_err(EngineError::failed));
            installed.remove_unused_layers();
            drop(control);
            saved
        })))
        .await
    }

    /// Pushes a plugin under its name, without the user's settings and its data. The outer error is about the plugin.
    pub async fn push_plugin(
        &self,
        key: &str,
        auth: Option<RegistryAuth>,
        progress: ProgressSink,
    ) -> Result<Result<Pushed, PushError>, EngineError> {
        let installed = self.inner.plugins.find(key)?;
        let config = serde_json::to_value(installed.get().config).map_err(EngineError::failed)?;
        let layers = installed.lower().into_iter().rev();
        let layers = layers.map(|name| installed.directory.join(name)).collect();
        Ok(self
            .images()
            .push_plugin(&installed.name, config, (layers, pack), auth, progress)
            .await)
    }
}
