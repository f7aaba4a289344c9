//! The `plugin` commands. Each runs to completion even if its client disconnects, except for the download of an installation.

use std::{fs::DirBuilder, os::unix::fs::DirBuilderExt, path::PathBuf, sync::Arc, time::Duration};

use shoal_image::{ProgressSink, RemotePlugin};
use shoal_types::ContainerId;
use tokio::task::AbortHandle;
use tracing::warn;

use super::{
    config::{Config, Privilege},
    process,
    store::{Installed, Plugin},
};
use crate::{
    engine::Engine,
    error::EngineError,
    json_file::failed,
    spawn::{blocking, to_completion},
};

/// A change of an installed plugin.
pub enum PluginCommand {
    /// `None` selects the default timeout.
    Enable { timeout: Option<Duration> },
    /// With `force`, volumes of the plugin may exist.
    Disable { force: bool },
    /// With `force`, the plugin may also be enabled.
    Remove { force: bool },
    /// Applies `KEY=VALUE` settings, either all or none.
    Set(Vec<String>),
}

/// The directory of an unfinished installation, which is deleted on drop.
struct Unfinished(Option<PathBuf>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(directory) = self.0.take() {
            // If this fails, the next start deletes the directory.
            std::thread::spawn(move || shoal_runtime::remove_tree(&directory));
        }
    }
}

impl Engine {
    /// Returns the installed plugins, sorted by name.
    pub fn plugins(&self) -> Vec<Plugin> {
        let mut all = self.inner.plugins.all();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all.iter().map(|plugin| plugin.get()).collect()
    }

    /// Finds a plugin by name, ID or unique prefix of an ID.
    pub fn plugin(&self, key: &str) -> Result<Plugin, EngineError> {
        Ok(self.inner.plugins.find(key)?.get())
    }

    /// Installs a plugin as `name`, which includes a tag. The plugin is disabled.
    pub async fn install_plugin(
        &self,
        name: String,
        remote: &RemotePlugin,
        granted: &[Privilege],
        progress: &ProgressSink,
    ) -> Result<(), EngineError> {
        if self.is_in_memory() {
            let text =
                "cannot install plugins: this daemon runs tasks in memory only (--null-runtime)";
            return Err(EngineError::Invalid(text.to_owned()));
        }
        self.inner.plugins.check_unused(&name)?;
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
        let mut unfinished = Unfinished(Some(directory.clone()));
        let lower = remote.unpack(&directory, progress).await;
        let lower = lower.map_err(EngineError::failed)?;
        let plugin = Plugin {
            settings: config.default_settings(),
            config,
            enabled: false,
            id,
            name,
            reference: remote.reference.to_string(),
        };
        let inner = self.inner.clone();
        blocking(move || {
            let added = inner.plugins.add(plugin, lower);
            unfinished.0.take_if(|_| added.is_ok());
            drop(unfinished);
            added
        })
        .await
    }

    /// Executes a command, and returns the plugin as it is afterwards.
    pub async fn change_plugin(
        &self,
        key: &str,
        command: PluginCommand,
    ) -> Result<Plugin, EngineError> {
        let (engine, installed) = (self.clone(), self.inner.plugins.find(key)?);
        to_completion(Box::pin(async move {
            let mut task = installed.control.lock().await;
            // The previous holder of the lock may have removed the plugin.
            engine.inner.plugins.find(installed.id.as_str())?;
            engine
                .run_plugin_command(&installed, &mut task, command)
                .await?;
            Ok(installed.get())
        }))
        .await
    }

    async fn run_plugin_command(
        &self,
        installed: &Arc<Installed>,
        task: &mut Option<AbortHandle>,
        command: PluginCommand,
    ) -> Result<(), EngineError> {
        let (tools, name) = (&self.inner.tools, &installed.name);
        let mut plugin = installed.get();
        let conflict =
            |problem: &str| Err(EngineError::Conflict(format!("plugin {name} {problem}")));
        match (command, plugin.enabled) {
            (PluginCommand::Enable { .. }, true) => conflict("is already enabled"),
            (PluginCommand::Disable { .. }, false) => conflict("is already disabled"),
            (PluginCommand::Set(_) | PluginCommand::Remove { force: false }, true) => {
                conflict("is enabled; disable it first")
            }
            (PluginCommand::Set(settings), false) => {
                for text in &settings {
                    let applied = plugin.config.set(&mut plugin.settings, text);
                    applied.map_err(EngineError::invalid)?;
                }
                save(installed, plugin).await
            }
            (PluginCommand::Enable { timeout }, false) => {
                let timeout = timeout.unwrap_or(process::START_TIMEOUT);
                plugin.enabled = true;
                let enabled = match process::start(tools, installed, timeout).await {
                    Ok(()) => save(installed, plugin).await,
                    Err(error) => Err(error),
                };
                if let Err(error) = enabled {
                    process::stop(tools, installed).await?;
                    return Err(EngineError::Failed(format!(
                        "failed to enable plugin {name}: {error}"
                    )));
                }
                *task = Some(self.supervise_plugin(installed));
                Ok(())
            }
            (PluginCommand::Disable { force }, true) => {
                self.disable_plugin(installed, task, force).await
            }
            (PluginCommand::Remove { force }, _) => {
                self.disable_plugin(installed, task, force).await?;
                let deleted = tools.runtime.delete(installed.id.as_str()).await;
                deleted.map_err(EngineError::failed)?;
                let (inner, installed) = (self.inner.clone(), installed.clone());
                let removed = blocking(move || inner.plugins.remove(&installed)).await;
                removed.map_err(EngineError::failed)
            }
        }
    }

    async fn disable_plugin(
        &self,
        installed: &Arc<Installed>,
        task: &mut Option<AbortHandle>,
        force: bool,
    ) -> Result<(), EngineError> {
        let name = &installed.name;
        if !force {
            let volumes = self.list_volumes().await?;
            if let Some(volume) = volumes.iter().find(|volume| volume.driver() == name) {
                return Err(EngineError::Conflict(format!(
                    "plugin {name} is in use by volume {}; remove its volumes, or use --force",
                    volume.name
                )));
            }
        }
        let mut plugin = installed.get();
        if std::mem::take(&mut plugin.enabled) {
            save(installed, plugin).await?;
        }
        self.volumes().drivers().unregister(name);
        if let Some(task) = task.take() {
            task.abort();
        }
        process::stop(&self.inner.tools, installed).await
    }

    /// Offers a plugin as a volume driver, and keeps it running.
    fn supervise_plugin(&self, installed: &Arc<Installed>) -> AbortHandle {
        self.volumes()
            .drivers()
            .register(process::driver(installed));
        let task = process::supervise(self.inner.tools.clone(), installed.clone());
        self.inner.workers.lock().spawn(task)
    }

    /// Adopts or starts the enabled plugins, and stops any other that an interrupted command left running.
    pub(crate) fn resume_plugins(&self) {
        for installed in self.inner.plugins.all() {
            if let Ok(mut task) = installed.control.try_lock()
                && installed.get().enabled
            {
                *task = Some(self.supervise_plugin(&installed));
                continue;
            }
            let tools = self.inner.tools.clone();
            self.inner.workers.lock().spawn(async move {
                let task = installed.control.lock().await;
                if task.is_none()
                    && let Err(error) = process::stop(&tools, &installed).await
                {
                    warn!(plugin.name = installed.name, %error, "failed to stop a disabled plugin");
                }
            });
        }
    }
}

async fn save(installed: &Arc<Installed>, plugin: Plugin) -> Result<(), EngineError> {
    let installed = installed.clone();
    blocking(move || installed.save(plugin))
        .await
        .map_err(EngineError::failed)
}
