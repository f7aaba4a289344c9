//! The commands that change an installed plugin. Each runs to completion even if its client disconnects.

use std::{sync::Arc, time::Duration};

use shoal_types::spec::names_driver;
use tokio::{sync::watch, task::AbortHandle};
use tracing::warn;

use super::{
    config::Kind,
    process,
    store::{Installed, Plugin},
};
use crate::{
    engine::Engine,
    error::EngineError,
    log_drivers::{LogPlugin, LogPluginReport},
    spawn::{blocking, to_completion},
};

/// A change of an installed plugin.
pub enum PluginCommand {
    /// `None` selects the default timeout.
    Enable { timeout: Option<Duration> },
    /// With `force`, volumes and containers may use the plugin.
    Disable { force: bool },
    /// With `force`, the plugin may also be enabled.
    Remove { force: bool },
    /// Applies `KEY=VALUE` settings, either all or none.
    Set(Vec<String>),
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

    pub fn log_plugins(&self) -> watch::Receiver<LogPluginReport> {
        self.inner.tools.forwarding.plugins().watch()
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
            (PluginCommand::Remove { .. }, _) if names_driver(&tools.log.name, name) => conflict(
                "is the daemon's default log driver; change log-driver in its settings first",
            ),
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
            if let Some(container) = self.inner.tools.forwarding.user_of(name) {
                return Err(EngineError::Conflict(format!(
                    "plugin {name} is in use by container {container}; with --force, its output waits until the plugin is enabled again"
                )));
            }
        }
        let mut plugin = installed.get();
        if std::mem::take(&mut plugin.enabled) {
            save(installed, plugin).await?;
        }
        self.volumes().drivers().unregister(name);
        self.inner.tools.forwarding.plugins().unregister(name);
        if let Some(task) = task.take() {
            task.abort();
        }
        process::stop(&self.inner.tools, installed).await
    }

    /// Offers a plugin as a driver, and keeps it running.
    fn supervise_plugin(&self, installed: &Arc<Installed>) -> AbortHandle {
        for kind in installed.get().config.kinds() {
            let (driver, pipes) = (process::driver(installed), installed.pipes.clone());
            match kind {
                Kind::Volume => self.volumes().drivers().register(driver),
                Kind::Log => self
                    .inner
                    .tools
                    .forwarding
                    .plugins()
                    .register(LogPlugin { driver, pipes }),
            }
        }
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
    blocking(move || installed.save(plugin, installed.lower()))
        .await
        .map_err(EngineError::failed)
}
