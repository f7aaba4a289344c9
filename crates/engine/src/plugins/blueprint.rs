//! Translates an installed plugin into the blueprint of its container.

use std::path::PathBuf;

use shoal_types::spec::{Bind, ContainerSpec, LogDriver, Resources, SeccompMode, Tmpfs};

use super::{
    config::{Kind, Mount},
    store::Installed,
};
use crate::{
    blueprint::{
        Blueprint, DeviceAccess, DeviceMapping, Explicit, HostOptions, MountPoint, MountSource,
        NetworkMode, Share,
    },
    container::runtimes::OWN,
    log_drivers::PIPES_IN_PLUGIN,
};

const PROPAGATIONS: [&str; 6] = [
    "private", "rprivate", "slave", "rslave", "shared", "rshared",
];

/// As in Docker, a plugin runs as root, without a seccomp or AppArmor profile.
pub(super) fn blueprint(installed: &Installed) -> Blueprint {
    let plugin = installed.get();
    let (config, settings) = (plugin.config, plugin.settings);
    let takes_logs = config.kinds().contains(&Kind::Log);
    let mut spec = ContainerSpec::new(plugin.name.as_str());
    spec.command = [config.entrypoint, settings.args].concat();
    spec.env = settings.env;
    spec.dir = config.work_dir;
    spec.cap_add = config.linux.capabilities;
    spec.init = Some(false);
    spec.privileges.seccomp = SeccompMode::Unconfined;

    let mut mounts = vec![own_directory(
        installed.sockets.clone(),
        "/run/docker/plugins",
    )];
    if takes_logs {
        mounts.push(MountPoint {
            read_only: true,
            ..own_directory(installed.pipes.clone(), PIPES_IN_PLUGIN)
        });
    }
    if !config.propagated_mount.is_empty() {
        let source = installed.directory.join("propagated-mount");
        mounts.push(own_directory(source, &config.propagated_mount));
    }
    mounts.extend(settings.mounts.iter().filter_map(mount));
    // Outer mounts precede inner ones.
    mounts.sort_by_key(|mount| mount.target.components().count());

    let paths = settings
        .devices
        .into_iter()
        .filter_map(|device| device.path);
    let devices = paths
        .filter(|path| !path.is_empty())
        .map(|path| DeviceMapping {
            on_host: PathBuf::from(&path),
            in_container: path.into(),
            access: "rwm".to_owned(),
        });
    let all_devices = config.linux.allow_all_devices.then(|| DeviceAccess {
        kind: 'a',
        major: None,
        minor: None,
        access: "rwm".to_owned(),
    });
    let share = |is_host| if is_host { Share::Host } else { Share::Own };
    let host = HostOptions {
        devices: devices.collect(),
        device_rules: all_devices.into_iter().collect(),
        pid: share(config.pid_host),
        ipc: share(config.ipc_host),
        host_userns: true,
        apparmor: "unconfined".to_owned(),
        runtime: OWN[0].to_owned(),
        explicit: Explicit {
            seccomp: true,
            no_new_privileges: true,
        },
        ..HostOptions::default()
    };
    let log_options = [("max-size", "10m"), ("max-file", "2")];
    Blueprint {
        id: plugin.id,
        name: plugin.id.short().to_owned(),
        spec,
        mounts,
        host,
        limits: Resources::default(),
        reservations: Resources::default(),
        log: Some(LogDriver {
            name: "json-file".to_owned(),
            options: log_options
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        }),
        network: if config.network.r#type == "host" {
            NetworkMode::Host
        } else {
            NetworkMode::None
        },
        keeps_layer: true,
    }
}

/// Binds a directory that the engine creates for the plugin. The bind is private, because the engine takes each volume's mount
/// from the plugin's namespace.
fn own_directory(source: PathBuf, target: &str) -> MountPoint {
    let bind = Bind {
        source,
        propagation: "rprivate".to_owned(),
        non_recursive: true,
        create_mountpoint: true,
    };
    MountPoint {
        source: MountSource::Bind(bind),
        target: target.into(),
        read_only: false,
    }
}

/// Returns `None` for an optional bind mount whose source is not set.
fn mount(mount: &Mount) -> Option<MountPoint> {
    let has = |option: &str| mount.options.iter().any(|given| given == option);
    let source = if mount.r#type == "tmpfs" {
        MountSource::Tmpfs(Tmpfs {
            size_bytes: 0,
            mode: 0,
            options: mount.options.clone(),
        })
    } else {
        let propagation = PROPAGATIONS.into_iter().find(|option| has(option));
        MountSource::Bind(Bind {
            source: mount
                .source
                .as_ref()
                .filter(|path| !path.is_empty())?
                .into(),
            propagation: propagation.unwrap_or_default().to_owned(),
            non_recursive: !has("rbind"),
            create_mountpoint: false,
        })
    };
    Some(MountPoint {
        source,
        target: PathBuf::from(&mount.destination),
        read_only: has("ro"),
    })
}
