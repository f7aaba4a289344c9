//! A container's mounts, in each of the forms that Docker's clients send.

use std::path::PathBuf;

use shoal_engine::{NewMount, VolumesFrom};
use shoal_types::spec::{Bind, MountKind, Tmpfs};

use crate::{
    convert::{Result, SpecError, mount, tmpfs_option},
    wire,
};

pub(super) fn mounts(
    config: &wire::ContainerConfig,
    host: &wire::HostConfig,
) -> Result<Vec<NewMount>> {
    let mut mounts = Vec::new();
    for text in host.binds.iter().flatten() {
        mounts.push(bind(text)?);
    }
    for (n, given) in host.mounts.iter().enumerate() {
        let made = mount(&format!("HostConfig.Mounts[{n}]"), given.clone())?;
        mounts.push(NewMount {
            kind: made.kind,
            target: made.target,
            read_only: made.read_only,
        });
    }
    for (target, options) in &host.tmpfs {
        mounts.push(tmpfs(target, options)?);
    }
    for target in config
        .volumes
        .iter()
        .flat_map(std::collections::BTreeMap::keys)
    {
        let target = PathBuf::from(target);
        // What is mounted there by name needs none of its own.
        if mounts.iter().any(|mount| mount.target == target) {
            continue;
        }
        mounts.push(NewMount {
            kind: volume(String::new(), false),
            target,
            read_only: false,
        });
    }
    Ok(mounts)
}

fn volume(name: String, no_copy: bool) -> MountKind {
    MountKind::Volume {
        name,
        no_copy,
        labels: std::collections::BTreeMap::new(),
        driver_options: std::collections::BTreeMap::new(),
        subpath: String::new(),
    }
}

/// `SOURCE:TARGET[:OPTIONS]`; a source that is no path names a volume.
fn bind(text: &str) -> Result<NewMount> {
    const FIELD: &str = "HostConfig.Binds";
    let invalid = |why: &str| {
        let message = format!("invalid volume specification: '{text}': {why}");
        SpecError::invalid(FIELD, message)
    };
    let mut parts = text.splitn(3, ':');
    let (source, target) = match (parts.next(), parts.next()) {
        (Some(source), Some(target)) => (source, target),
        (Some(target), None) => ("", target),
        _ => return Err(invalid("it is empty")),
    };
    if !target.starts_with('/') || target == "/" {
        return Err(invalid(
            "invalid mount config: the target must be an absolute path other than /",
        ));
    }
    let (mut read_only, mut no_copy, mut propagation) = (false, false, String::new());
    for option in parts.next().unwrap_or_default().split(',') {
        match option {
            "" | "rw" | "z" | "Z" | "consistent" | "cached" | "delegated" | "rbind" => {}
            "ro" => read_only = true,
            "nocopy" => no_copy = true,
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                option.clone_into(&mut propagation);
            }
            other => {
                return Err(invalid(&format!(
                    "invalid mode: {other}; there are ro, rw, nocopy, z, Z, and propagations such as rshared"
                )));
            }
        }
    }
    let kind = if source.starts_with('/') {
        MountKind::Bind(Bind {
            source: source.into(),
            propagation,
            non_recursive: false,
            create_mountpoint: true,
        })
    } else {
        volume(source.to_owned(), no_copy)
    };
    Ok(NewMount {
        kind,
        target: target.into(),
        read_only,
    })
}

fn tmpfs(target: &str, options: &str) -> Result<NewMount> {
    let field = format!("HostConfig.Tmpfs.{target}");
    let mut made = Tmpfs {
        size_bytes: 0,
        mode: 0,
        options: Vec::new(),
    };
    let mut read_only = false;
    for option in options.split(',') {
        match option.split_once('=') {
            Some(("size", size)) if let Some(bytes @ 1..) = bytes(size) => made.size_bytes = bytes,
            Some(("mode", mode)) if let Ok(mode) = u32::from_str_radix(mode, 8) => made.mode = mode,
            None if option.is_empty() => {}
            None if matches!(option, "ro" | "rw") => read_only = option == "ro",
            _ => made.options.push(tmpfs_option(&field, option)?),
        }
    }
    Ok(NewMount {
        kind: MountKind::Tmpfs(made),
        target: target.into(),
        read_only,
    })
}

/// As tmpfs(5) has it.
fn bytes(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let factor = match &text[digits.len()..] {
        "" => 1,
        "k" | "K" => 1 << 10,
        "m" | "M" => 1 << 20,
        "g" | "G" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

pub(super) fn volumes_from(host: &wire::HostConfig) -> Result<Vec<VolumesFrom>> {
    let all = host.volumes_from.as_deref().unwrap_or_default().iter();
    all.map(|text| {
        let (container, mode) = text.split_once(':').unwrap_or((text, ""));
        let read_only = match mode {
            "" => None,
            "ro" => Some(true),
            "rw" | "z" | "Z" => Some(false),
            other => {
                let message = format!("invalid mode: {other}");
                return Err(SpecError::invalid("HostConfig.VolumesFrom", message));
            }
        };
        Ok(VolumesFrom {
            container: container.to_owned(),
            read_only,
        })
    })
    .collect()
}
