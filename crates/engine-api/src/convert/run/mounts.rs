//! A container's mounts, in each of the forms that Docker's clients send.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use shoal_api_types::convert::{Result, SpecError, mount, tmpfs_option};
use shoal_engine::{NewMount, VolumesFrom, clean_path};
use shoal_types::spec::{Bind, MountKind, Tmpfs};

use crate::wire;

pub(super) fn mounts(host: &wire::HostConfig) -> Result<Vec<NewMount>> {
    let mut mounts = Vec::new();
    for text in host.binds.iter().flatten() {
        let mut mount = bind(text)?;
        mount.kind = mount.kind.with_driver(&host.volume_driver);
        mounts.push(mount);
    }
    for (n, given) in host.mounts.iter().enumerate() {
        let (field, mut given) = (format!("HostConfig.Mounts[{n}]"), given.clone());
        // `writable_submounts` reads this option.
        if let Some(options) = &mut given.bind_options
            && std::mem::take(&mut options.read_only_non_recursive)
            && options.read_only_force_recursive
        {
            let message = "mount options conflict: set only one of ReadOnlyNonRecursive and ReadOnlyForceRecursive";
            return Err(SpecError::invalid(format!("{field}.BindOptions"), message));
        }
        let made = mount(&field, given)?;
        if let MountKind::Volume { name, subpath, .. }
        | MountKind::PluginVolume { name, subpath, .. } = &made.kind
            && name.is_empty()
            && !subpath.is_empty()
        {
            let message = "must not set Subpath when using anonymous volumes: name the volume";
            return Err(SpecError::invalid(format!("{field}.Source"), message));
        }
        mounts.push(NewMount {
            kind: made.kind,
            target: made.target,
            read_only: made.read_only,
        });
    }
    for (target, options) in &host.tmpfs {
        mounts.push(tmpfs(target, options)?);
    }
    Ok(mounts)
}

/// The targets of binds with `bind-recursive=writable`.
pub(super) fn writable_submounts(host: &wire::HostConfig) -> Vec<PathBuf> {
    let target = |mount: &wire::Mount| {
        let is_writable = mount.bind_options.as_ref()?.read_only_non_recursive;
        is_writable.then(|| clean_path(Path::new(&mount.target)))
    };
    host.mounts.iter().filter_map(target).collect()
}

/// The options after the last colon of `--volume` and `--volumes-from`.
#[derive(Default)]
struct Mode<'a> {
    access: Option<&'a str>,
    copy: Option<&'a str>,
    propagation: Option<&'a str>,
}

impl<'a> Mode<'a> {
    /// Returns `None` for unknown options and for options that contradict each other.
    fn parse(text: &'a str) -> Option<Self> {
        let (mut mode, mut label, mut consistency) = (Self::default(), None, None);
        for option in text.split(',') {
            let group = match option {
                "" | "rbind" => continue,
                "ro" | "rw" => &mut mode.access,
                "nocopy" => &mut mode.copy,
                "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                    &mut mode.propagation
                }
                "z" | "Z" => &mut label,
                "consistent" | "cached" | "delegated" => &mut consistency,
                _ => return None,
            };
            if *group.get_or_insert(option) != option {
                return None;
            }
        }
        Some(mode)
    }

    fn is_read_only(&self) -> bool {
        self.access == Some("ro")
    }
}

/// Parses `SOURCE:TARGET[:OPTIONS]`. A source that is not a path is a volume name.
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
    let options = parts.next().unwrap_or_default();
    let mode = Mode::parse(options).ok_or_else(|| {
        invalid(&format!(
            "invalid mode: {options}; use ro or rw, z or Z, nocopy, and one propagation such as rshared"
        ))
    })?;
    let kind = if source.starts_with('/') {
        if mode.copy.is_some() {
            return Err(invalid(
                "invalid mount config: nocopy applies to volumes only; remove it",
            ));
        }
        MountKind::Bind(Bind {
            source: source.into(),
            propagation: mode.propagation.unwrap_or_default().to_owned(),
            non_recursive: false,
            create_mountpoint: true,
        })
    } else {
        if mode.propagation.is_some() {
            return Err(invalid(
                "invalid mount config: propagation applies to binds only; remove it",
            ));
        }
        MountKind::Volume {
            name: source.to_owned(),
            no_copy: mode.copy.is_some(),
            labels: BTreeMap::new(),
            driver_options: BTreeMap::new(),
            subpath: String::new(),
        }
    };
    Ok(NewMount {
        kind,
        target: target.into(),
        read_only: mode.is_read_only(),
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

/// Parses a size in the syntax of tmpfs(5). It does not use `units::size`, because the kernel
/// decides which other forms are valid.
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
    let all = host.volumes_from.iter().flatten();
    all.map(|text| {
        let (container, options) = text.split_once(':').unwrap_or((text, ""));
        let mode = Mode::parse(options);
        let mode = mode.filter(|mode| mode.copy.is_none() && mode.propagation.is_none());
        let mode = mode.ok_or_else(|| {
            let message = format!("invalid mode: {options}; use ro or rw");
            SpecError::invalid("HostConfig.VolumesFrom", message)
        })?;
        Ok(VolumesFrom {
            container: container.to_owned(),
            read_only: mode.is_read_only(),
            mounts: None,
        })
    })
    .collect()
}
