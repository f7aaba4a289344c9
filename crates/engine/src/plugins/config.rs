//! A plugin's `config.json`, the privileges that it needs and the settings that users may change. The types have the JSON form
//! of Docker's API.

use serde::{Deserialize, Serialize};

/// The maximum length of one `KEY=VALUE` setting.
const SETTING_LIMIT: usize = 32 << 10;

/// The interfaces that the engine uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Volume,
    Log,
}

impl Kind {
    /// The name in the handshake. In lowercase, it is the name in the configuration and in filters.
    pub fn name(self) -> &'static str {
        match self {
            Self::Volume => "VolumeDriver",
            Self::Log => "LogDriver",
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("malformed plugin configuration")]
    Parse(#[from] shoal_go_json::ReadError),
    #[error(
        "only volume and log plugins are supported, and this plugin implements {0:?}. A network plugin would bypass the \
         encryption and the isolation of forks, and the roles of tokens replace authorization plugins"
    )]
    Kind(Vec<String>),
    #[error("invalid plugin configuration: {0}")]
    Invalid(&'static str),
    #[error("invalid setting: use KEY=VALUE with at most {SETTING_LIMIT} bytes and no NUL")]
    Syntax,
    #[error("setting {0:?} not found in the plugin configuration")]
    UnknownSetting(String),
    #[error("{0:?} is not settable")]
    NotSettable(String),
    #[error("setting {0:?} must be an absolute path")]
    RelativePath(String),
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Config {
    pub(super) args: Variable<Vec<String>>,
    description: String,
    documentation: String,
    pub(super) entrypoint: Vec<String>,
    env: Vec<Variable<Option<String>>>,
    pub(super) interface: Interface,
    pub(super) ipc_host: bool,
    pub(super) linux: Linux,
    mounts: Vec<Mount>,
    pub(super) network: Network,
    pub(super) pid_host: bool,
    /// The directory below which the plugin mounts volumes and often keeps its state.
    pub(super) propagated_mount: String,
    pub(super) work_dir: String,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Variable<T> {
    description: String,
    name: String,
    settable: Vec<String>,
    value: T,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Interface {
    /// The name of the socket in the plugin's `/run/docker/plugins`.
    pub(super) socket: String,
    types: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Linux {
    pub(super) allow_all_devices: bool,
    pub(super) capabilities: Vec<String>,
    devices: Vec<Device>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Network {
    pub(super) r#type: String,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Device {
    description: String,
    name: String,
    pub(super) path: Option<String>,
    settable: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Mount {
    description: String,
    pub(super) destination: String,
    name: String,
    pub(super) options: Vec<String>,
    settable: Vec<String>,
    pub(super) source: Option<String>,
    pub(super) r#type: String,
}

/// The current values of the settable parts of the configuration.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Settings {
    pub(super) args: Vec<String>,
    pub(super) devices: Vec<Device>,
    pub(super) env: Vec<String>,
    pub(super) mounts: Vec<Mount>,
}

/// An access to the host that the user must grant before the installation.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Privilege {
    pub(super) name: String,
    description: String,
    pub(super) value: Vec<String>,
}

impl Config {
    /// Parses the configuration, and rejects a plugin that cannot work on this node.
    pub fn parse(json: &[u8]) -> Result<Self, ConfigError> {
        let config: Self = shoal_go_json::from_slice(json)?;
        let Interface { socket, types } = &config.interface;
        if config.kinds().is_empty() {
            return Err(ConfigError::Kind(types.clone()));
        }
        let is_supported = |mount: &Mount| ["", "none", "bind", "tmpfs"].contains(&&*mount.r#type);
        let is_relative = |path: &str| !path.is_empty() && !path.starts_with('/');
        let mut sources = config
            .mounts
            .iter()
            .filter(|mount| mount.r#type != "tmpfs")
            .filter_map(|mount| mount.source.as_deref());
        let problem = if socket.is_empty() || socket.contains('/') {
            "interface.socket must be a file name"
        } else if config.entrypoint.is_empty() {
            "entrypoint must not be empty"
        } else if !config.mounts.iter().all(is_supported) {
            "the type of a mount must be bind or tmpfs"
        } else if sources.any(is_relative) || is_relative(&config.propagated_mount) {
            "propagatedMount and the source of a mount must be absolute paths"
        } else {
            return Ok(config);
        };
        Err(ConfigError::Invalid(problem))
    }

    pub fn kinds(&self) -> Vec<Kind> {
        let mut kinds = vec![Kind::Volume, Kind::Log];
        kinds.retain(|kind| {
            let name = format!("docker.{}/1.0", kind.name().to_lowercase());
            self.interface.types.contains(&name)
        });
        kinds
    }

    pub fn privileges(&self) -> Vec<Privilege> {
        let mut all = Vec::new();
        let mut add = |name: &str, description: &str, value: &[String]| {
            all.extend((!value.is_empty()).then(|| Privilege {
                name: name.to_owned(),
                description: description.to_owned(),
                value: value.to_vec(),
            }));
        };
        let yes = ["true".to_owned()];
        if self.network.r#type == "host" {
            add("network", "use the host's network", &["host".to_owned()]);
        }
        if self.ipc_host {
            add("host ipc namespace", "use the host's IPC namespace", &yes);
        }
        if self.pid_host {
            add("host pid namespace", "see the host's processes", &yes);
        }
        for mount in &self.mounts {
            add("mount", "mount a path of the host", mount.source.as_slice());
        }
        for device in &self.linux.devices {
            add("device", "use a device of the host", device.path.as_slice());
        }
        if self.linux.allow_all_devices {
            add("allow-all-devices", "use all devices of the host", &yes);
        }
        add(
            "capabilities",
            "have more capabilities",
            &self.linux.capabilities,
        );
        all
    }

    pub(super) fn default_settings(&self) -> Settings {
        let variable = |variable: &Variable<Option<String>>| {
            Some(format!("{}={}", variable.name, variable.value.as_ref()?))
        };
        Settings {
            args: self.args.value.clone(),
            devices: self.linux.devices.clone(),
            env: self.env.iter().filter_map(variable).collect(),
            mounts: self.mounts.clone(),
        }
    }

    /// Returns this version's settings, with the values that the user has set for the `old` one, where those are still settable.
    pub(super) fn inherited_settings(&self, old: &Self, settings: &Settings) -> Settings {
        let (defaults, mut new) = (
            old.assignments(&old.default_settings()),
            self.default_settings(),
        );
        for text in old.assignments(settings) {
            if !defaults.contains(&text) {
                // The new version no longer has a setting that it refuses.
                let _ = self.set(&mut new, &text);
            }
        }
        new
    }

    /// Returns `settings` in the form that [`Self::set`] takes.
    fn assignments(&self, settings: &Settings) -> Vec<String> {
        let mounts = settings.mounts.iter().map(|own| (&own.name, &own.source));
        let devices = settings.devices.iter().map(|own| (&own.name, &own.path));
        let paths = (mounts.chain(devices))
            .filter_map(|(name, path)| Some(format!("{name}={}", path.as_ref()?)));
        let args = format!("{}={}", self.args.name, settings.args.join(" "));
        paths.chain(settings.env.clone()).chain([args]).collect()
    }

    /// Applies `NAME=VALUE` or `NAME.FIELD=VALUE`. Errors omit the value, which may be a password.
    pub(super) fn set(&self, settings: &mut Settings, text: &str) -> Result<(), ConfigError> {
        let parts = text.split_once('=').filter(|(key, _)| !key.is_empty());
        let parts = parts.filter(|_| text.len() <= SETTING_LIMIT && !text.contains('\0'));
        let (key, value) = parts.ok_or(ConfigError::Syntax)?;
        let (name, requested) = key.rsplit_once('.').unwrap_or((key, ""));
        // Each kind of setting has one field that can be set.
        let check = |field: &str, settable: &[String]| {
            if !["", field].contains(&requested) || !settable.iter().any(|known| known == field) {
                return Err(ConfigError::NotSettable(key.to_owned()));
            }
            if field != "value" && !value.is_empty() && !value.starts_with('/') {
                return Err(ConfigError::RelativePath(key.to_owned()));
            }
            Ok(())
        };
        if let Some(variable) = self.env.iter().find(|variable| variable.name == name) {
            check("value", &variable.settable)?;
            let prefix = format!("{name}=");
            settings.env.retain(|line| !line.starts_with(&prefix));
            settings.env.push(prefix + value);
        } else if let Some(mount) = settings.mounts.iter_mut().find(|mount| mount.name == name) {
            check("source", &mount.settable)?;
            mount.source = Some(value.to_owned());
        } else if let Some(device) = settings
            .devices
            .iter_mut()
            .find(|device| device.name == name)
        {
            check("path", &device.settable)?;
            device.path = Some(value.to_owned());
        } else if self.args.name == name {
            check("value", &self.args.settable)?;
            settings.args = value.split_whitespace().map(str::to_owned).collect();
        } else {
            return Err(ConfigError::UnknownSetting(name.to_owned()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(changes: &[(&str, Value)]) -> Result<Config, ConfigError> {
        let mut config = json!({
            "interface": {"socket": "a.sock", "types": ["docker.volumedriver/1.0"]},
            "entrypoint": ["serve"], "workdir": "/data", "network": {"type": "host"},
            "linux": {"capabilities": ["CAP_SYS_ADMIN"], "devices": [{"name": "fuse", "path": "/dev/fuse", "settable": ["path"]}]},
            "args": {"name": "args", "value": null, "settable": ["value"]},
            "env": [{"name": "DEBUG", "value": "0", "settable": ["value"]}, {"name": "FIXED", "value": "1"}, {"name": "UNSET"}],
            "mounts": [{"name": "state", "source": "/var/state", "destination": "/state", "type": "bind", "settable": ["source"]}],
        });
        for (key, value) in changes {
            config[key] = value.clone();
        }
        Config::parse(config.to_string().as_bytes())
    }

    #[test]
    fn every_access_to_the_host_is_a_privilege() {
        let config = parse(&[("pidhost", json!(true))]).unwrap();
        assert_eq!(config.work_dir, "/data");
        let shown =
            |privilege: &Privilege| format!("{}: {}", privilege.name, privilege.value.join(" "));
        let expected = [
            "network: host",
            "host pid namespace: true",
            "mount: /var/state",
            "device: /dev/fuse",
            "capabilities: CAP_SYS_ADMIN",
        ];
        assert_eq!(
            config.privileges().iter().map(shown).collect::<Vec<_>>(),
            expected
        );
    }

    #[test]
    fn a_plugin_that_cannot_work_is_refused() {
        let network = json!({"socket": "a.sock", "types": ["docker.networkdriver/1.0"]});
        assert!(matches!(
            parse(&[("interface", network)]),
            Err(ConfigError::Kind(_))
        ));
        for change in [
            (
                "interface",
                json!({"socket": "../../shoal.sock", "types": ["docker.logdriver/1.0"]}),
            ),
            ("entrypoint", json!([])),
            ("mounts", json!([{"type": "proc", "destination": "/proc"}])),
            (
                "mounts",
                json!([{"type": "bind", "source": "etc", "destination": "/etc"}]),
            ),
        ] {
            assert!(matches!(parse(&[change]), Err(ConfigError::Invalid(_))));
        }
    }

    #[test]
    fn an_upgrade_keeps_what_the_user_has_set_and_takes_the_other_defaults() {
        let old = parse(&[]).unwrap();
        let mut settings = old.default_settings();
        for text in ["DEBUG=1", "state=/srv"] {
            old.set(&mut settings, text).unwrap();
        }

        let env = json!([{"name": "DEBUG", "value": "0", "settable": ["value"]}, {"name": "FIXED", "value": "2", "settable": ["value"]}]);
        let settings = parse(&[("env", env)])
            .unwrap()
            .inherited_settings(&old, &settings);
        assert_eq!(settings.env, ["FIXED=2", "DEBUG=1"]);
        assert_eq!(settings.mounts[0].source.as_deref(), Some("/srv"));
    }

    #[test]
    fn only_settable_fields_can_be_set() {
        let config = parse(&[]).unwrap();
        let mut settings = config.default_settings();
        for text in [
            "DEBUG=a=b.c",
            "state.source=/srv",
            "fuse=/dev/other",
            "args=-v  --x",
        ] {
            config.set(&mut settings, text).unwrap();
        }
        for text in [
            "FIXED=secret",
            "state.destination=/secret",
            "state=secret",
            "other=secret",
            "secret",
            "=secret",
        ] {
            let error = config.set(&mut settings, text).unwrap_err();
            assert!(!error.to_string().contains("secret"), "{error}");
        }
        assert_eq!(settings.env, ["FIXED=1", "DEBUG=a=b.c"]);
        assert_eq!(settings.args, ["-v", "--x"]);
        assert_eq!(settings.mounts[0].source.as_deref(), Some("/srv"));
        assert_eq!(settings.devices[0].path.as_deref(), Some("/dev/other"));
    }
}
