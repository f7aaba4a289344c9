//! The parts of an installed plugin that clients read (moby `api/types/plugin.go`).

use super::common::object;

object! {
    Plugin {
        config: PluginConfig = "Config";
        enabled: bool = "Enabled";
        id: String = "Id";
        name: String = "Name";
        reference: String = "PluginReference";
    }

    PluginConfig {
        description: String = "Description";
    }

    /// An access to the host that the user must grant before the installation.
    PluginPrivilege {
        name: String = "Name";
        description: String = "Description";
        value: Vec<String> = "Value";
    }
}
