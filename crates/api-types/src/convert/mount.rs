//! Converts mounts to and from the stored type.

use std::path::{Component, Path, PathBuf};

use shoal_types::spec::{Bind, LOCAL_DRIVER, Mount, MountKind, Tmpfs, VolumeMount, is_plugin};

use super::{
    error::{Result, SpecError},
    fields::{only_empty, signed},
    reference::image_reference,
};
use crate::wire;

/// The maximum length of a volume driver's name: a repository name and a tag.
const DRIVER_NAME_LIMIT: usize = 384;

/// Converts a mount. `base` is the path of the field that contains the mount.
pub fn mount(base: &str, mut mount: wire::Mount) -> Result<Mount> {
    if mount.kind.is_empty() {
        // An empty type means `bind`, which is the zero value of SwarmKit's enum.
        "bind".clone_into(&mut mount.kind);
    }
    let field = |name: &str| format!("{base}.{name}");
    if !mount.target.starts_with('/') {
        let message = if mount.target.is_empty() {
            "invalid mount target, must not be empty".to_owned()
        } else {
            format!(
                "invalid mount target, must be an absolute path: {}",
                mount.target
            )
        };
        return Err(SpecError::invalid(field("Target"), message));
    }
    // The mount's consistency is ignored, as in Docker, because all of its values mean the same on Linux.
    let foreign = |given: bool, name: &str| {
        if given {
            let message = format!("must not be set for a mount of type {:?}", mount.kind);
            return Err(SpecError::invalid(field(name), message));
        }
        Ok(())
    };
    for (kind, name, is_given) in [
        ("bind", "BindOptions", mount.bind_options.is_some()),
        ("volume", "VolumeOptions", mount.volume_options.is_some()),
        ("tmpfs", "TmpfsOptions", mount.tmpfs_options.is_some()),
        ("image", "ImageOptions", mount.image_options.is_some()),
    ] {
        foreign(is_given && mount.kind != kind, name)?;
    }
    let kind = match mount.kind.as_str() {
        "bind" => bind(mount.source, mount.bind_options.unwrap_or_default(), base)?,
        "volume" => volume(mount.source, mount.volume_options.unwrap_or_default(), base)?,
        "image" => image(mount.source, mount.image_options.unwrap_or_default(), base)?,
        "tmpfs" => {
            foreign(!mount.source.is_empty(), "Source")?;
            tmpfs(mount.tmpfs_options.unwrap_or_default(), base)?
        }
        "npipe" | "cluster" => {
            let message = format!("Shoal has no mounts of type {}", mount.kind);
            return Err(SpecError::unsupported(field("Type"), message));
        }
        other => {
            let message = format!("invalid MountType: {other:?}: use bind, volume, tmpfs or image");
            return Err(SpecError::invalid(field("Type"), message));
        }
    };
    Ok(Mount {
        kind,
        target: PathBuf::from(mount.target),
        read_only: mount.read_only,
    })
}

fn bind(source: String, options: wire::BindOptions, base: &str) -> Result<MountKind> {
    let field = |name: &str| format!("{base}.{name}");
    if !source.starts_with('/') {
        let message = format!("invalid mount source, must be an absolute path: {source}");
        return Err(SpecError::invalid(field("Source"), message));
    }
    let known = [
        "", "private", "rprivate", "shared", "rshared", "slave", "rslave",
    ];
    if !known.contains(&options.propagation.as_str()) {
        let message = format!(
            "invalid MountPropagation: {:?}: use one of {}",
            options.propagation,
            known[1..].join(", ")
        );
        return Err(SpecError::invalid(
            field("BindOptions.Propagation"),
            message,
        ));
    }
    // Read-only bind mounts are always recursive, so `ReadOnlyForceRecursive` does not need to be stored.
    only_empty(
        &options.read_only_non_recursive,
        &field("BindOptions.ReadOnlyNonRecursive"),
        "a service cannot keep the submounts of a read-only bind writable; mount them separately",
    )?;
    Ok(MountKind::Bind(Bind {
        source: PathBuf::from(source),
        propagation: options.propagation,
        non_recursive: options.non_recursive,
        create_mountpoint: options.create_mountpoint,
    }))
}

fn volume(name: String, options: wire::VolumeOptions, base: &str) -> Result<MountKind> {
    let field = |name: &str| format!("{base}.VolumeOptions.{name}");
    if name.starts_with('/') {
        let message = format!("invalid volume mount source, must not be an absolute path: {name}");
        let error = SpecError::invalid(format!("{base}.Source"), message);
        return Err(error.with_code(wire::ErrorCode::AbsoluteVolumeName));
    }
    within(&options.subpath, "volume", &field("Subpath"))?;
    let driver = options.driver_config.unwrap_or_default();
    if !is_plugin(&driver.name) {
        VolumeMount::of(&driver.options).map_err(|error| {
            SpecError::invalid(field("DriverConfig.Options"), error.to_string())
        })?;
    } else if driver.name.len() > DRIVER_NAME_LIMIT || !driver.name.bytes().all(is_in_driver_name) {
        let message = format!(
            "invalid volume driver name: use up to {DRIVER_NAME_LIMIT} letters, digits and the characters _.-:/"
        );
        return Err(SpecError::invalid(field("DriverConfig.Name"), message));
    }
    let volume = MountKind::Volume {
        name,
        no_copy: options.no_copy,
        labels: options.labels,
        driver_options: driver.options,
        subpath: options.subpath,
    };
    Ok(volume.with_driver(&driver.name))
}

fn is_in_driver_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_.-:/".contains(&byte)
}

fn image(image: String, options: wire::ImageOptions, base: &str) -> Result<MountKind> {
    let is_id = image.len() == 64 && image.bytes().all(|b| b.is_ascii_hexdigit());
    if !is_id && !image.contains("{{") && image_reference(&image).is_err() {
        let message = format!("invalid mount source, must be an image: {image:?}");
        return Err(SpecError::invalid(format!("{base}.Source"), message));
    }
    let field = format!("{base}.ImageOptions.Subpath");
    within(&options.subpath, "image", &field)?;
    Ok(MountKind::Image {
        image,
        subpath: options.subpath,
    })
}

/// Refuses a path that could escape its parent directory.
fn within(path: &str, what: &str, field: &str) -> Result<()> {
    let mut parts = Path::new(path).components();
    if parts.all(|part| matches!(part, Component::Normal(_))) {
        return Ok(());
    }
    let message = format!("must be a relative path within the {what}: {path}");
    Err(SpecError::invalid(field, message))
}

fn tmpfs(options: wire::TmpfsOptions, base: &str) -> Result<MountKind> {
    let field = |name: &str| format!("{base}.TmpfsOptions.{name}");
    let words = options
        .options
        .iter()
        .map(|pair| tmpfs_option(&field("Options"), &pair.join("=")));
    let words = words.collect::<Result<_>>()?;
    let size_bytes = u64::try_from(options.size_bytes)
        .map_err(|_| SpecError::invalid(field("SizeBytes"), "size must not be negative"))?;
    Ok(MountKind::Tmpfs(Tmpfs {
        size_bytes,
        mode: options.mode,
        options: words,
    }))
}

/// Checks one tmpfs option.
pub fn tmpfs_option(field: &str, option: &str) -> Result<String> {
    const FLAGS: &str = "exec noexec suid nosuid dev nodev atime noatime diratime nodiratime relatime norelatime \
                         strictatime nostrictatime async defaults private rprivate slave rslave shared rshared noswap";
    let is_good = match option.split_once('=') {
        None => FLAGS.split(' ').any(|flag| flag == option),
        Some(("uid" | "gid", number)) => number.parse::<u32>().is_ok(),
        Some(("size" | "nr_inodes" | "nr_blocks", amount)) => {
            let number = amount.strip_suffix(|unit| "kKmMgGtT%".contains(unit));
            number.unwrap_or(amount).parse::<u64>().is_ok()
        }
        Some(("mpol", policy)) => policy
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ":-=".contains(c)),
        Some(_) => false,
    };
    if is_good {
        return Ok(option.to_owned());
    }
    let message = format!("invalid tmpfs option {option:?}: see tmpfs(5) and mount(8)");
    Err(SpecError::invalid(field, message))
}

pub(super) fn mount_out(mount: &Mount) -> wire::Mount {
    let base = wire::Mount {
        target: mount.target.to_string_lossy().into_owned(),
        read_only: mount.read_only,
        ..wire::Mount::default()
    };
    match &mount.kind {
        MountKind::Bind(bind) => {
            let options = wire::BindOptions {
                propagation: bind.propagation.clone(),
                non_recursive: bind.non_recursive,
                create_mountpoint: bind.create_mountpoint,
                ..wire::BindOptions::default()
            };
            wire::Mount {
                kind: "bind".into(),
                source: bind.source.to_string_lossy().into_owned(),
                bind_options: Some(options).filter(|o| *o != wire::BindOptions::default()),
                ..base
            }
        }
        MountKind::Volume {
            name,
            no_copy,
            labels,
            driver_options,
            subpath,
        }
        | MountKind::PluginVolume {
            name,
            no_copy,
            labels,
            driver_options,
            subpath,
            ..
        } => {
            let plugin = mount.kind.plugin();
            let driver = wire::DriverConfig {
                name: plugin.unwrap_or(LOCAL_DRIVER).into(),
                options: driver_options.clone(),
            };
            let options = wire::VolumeOptions {
                no_copy: *no_copy,
                labels: labels.clone(),
                driver_config: (plugin.is_some() || !driver_options.is_empty()).then_some(driver),
                subpath: subpath.clone(),
            };
            wire::Mount {
                kind: "volume".into(),
                source: name.clone(),
                volume_options: Some(options).filter(|o| *o != wire::VolumeOptions::default()),
                ..base
            }
        }
        MountKind::Image { image, subpath } => {
            let options = wire::ImageOptions {
                subpath: subpath.clone(),
            };
            wire::Mount {
                kind: "image".into(),
                source: image.clone(),
                image_options: Some(options).filter(|o| *o != wire::ImageOptions::default()),
                ..base
            }
        }
        MountKind::Tmpfs(tmpfs) => {
            let options = wire::TmpfsOptions {
                size_bytes: signed(tmpfs.size_bytes),
                mode: tmpfs.mode,
                options: tmpfs
                    .options
                    .iter()
                    .map(|word| word.splitn(2, '=').map(str::to_owned).collect())
                    .collect(),
            };
            wire::Mount {
                kind: "tmpfs".into(),
                tmpfs_options: Some(options).filter(|o| *o != wire::TmpfsOptions::default()),
                ..base
            }
        }
    }
}
