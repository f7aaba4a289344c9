//! The endpoints of installed plugins.

use crate::{
    client::{
        call::{Call, Client},
        options::Filters,
        stream::JsonStream,
    },
    wire,
};

impl Client {
    pub fn plugins(&self, filters: &Filters) -> Call<Vec<wire::Plugin>> {
        self.get(&["plugins"]).filters(filters).decode()
    }

    pub fn plugin(&self, plugin: &str) -> Call<wire::Plugin> {
        self.get(&["plugins", plugin, "json"]).decode()
    }

    pub fn plugin_privileges(&self, remote: &str) -> Call<Vec<wire::PluginPrivilege>> {
        self.get(&["plugins", "privileges"])
            .query("remote", remote)
            .decode()
    }

    pub fn pull_plugin(
        &self,
        remote: &str,
        name: &str,
        granted: &[wire::PluginPrivilege],
    ) -> Call<JsonStream<wire::Progress>> {
        let call = self.post(&["plugins", "pull"]).query("remote", remote);
        call.query("name", name).json(&granted).lines()
    }

    /// Attach an archive of `config.json` and `rootfs` with [`Call::tar`].
    pub fn create_plugin(&self, name: &str) -> Call<()> {
        self.post(&["plugins", "create"]).query("name", name)
    }

    pub fn push_plugin(&self, plugin: &str) -> Call<JsonStream<wire::Progress>> {
        self.post(&["plugins", plugin, "push"]).lines()
    }

    pub fn upgrade_plugin(
        &self,
        plugin: &str,
        remote: &str,
        granted: &[wire::PluginPrivilege],
    ) -> Call<JsonStream<wire::Progress>> {
        let call = self.post(&["plugins", plugin, "upgrade"]);
        call.query("remote", remote).json(&granted).lines()
    }

    /// A `timeout` of 0 seconds selects the daemon's default.
    pub fn enable_plugin(&self, plugin: &str, timeout: u32) -> Call<()> {
        self.post(&["plugins", plugin, "enable"])
            .query("timeout", timeout.to_string())
    }

    pub fn disable_plugin(&self, plugin: &str, force: bool) -> Call<()> {
        self.post(&["plugins", plugin, "disable"])
            .flag("force", force)
    }

    pub fn set_plugin(&self, plugin: &str, settings: &[String]) -> Call<()> {
        self.post(&["plugins", plugin, "set"]).json(&settings)
    }

    pub fn remove_plugin(&self, plugin: &str, force: bool) -> Call<()> {
        self.delete(&["plugins", plugin]).flag("force", force)
    }
}
