//! Converts the spec's mount options to the arguments of mount(2) and `mount_setattr(2)`.

use std::path::Path;

use oci_spec::runtime::Mount;

use super::error::InvalidSpec;
use super::types::{MountKind, MountPlan};
use crate::sys::mount::{self as attribute, MountAttributes, parse_propagation};

/// The file systems that engine containers may mount. Any other could expose the host's disks or kernel state.
pub(super) const FILESYSTEMS: [&str; 5] = ["proc", "sysfs", "tmpfs", "devpts", "mqueue"];

/// Checks a mount; `allows` says whether its file system may be mounted.
pub(super) fn mount_plan(
    mount: &Mount,
    allows: impl Fn(&str) -> bool,
) -> Result<MountPlan, InvalidSpec> {
    let target = mount.destination().to_string_lossy().into_owned();
    let invalid = |why: &str| InvalidSpec::invalid("mounts", format!("{target}: {why}"));
    if !mount.destination().is_absolute() {
        return Err(invalid("the destination must be an absolute path"));
    }
    if mount.uid_mappings().is_some() || mount.gid_mappings().is_some() {
        return Err(InvalidSpec::unsupported("mounts.uidMappings/gidMappings"));
    }
    let words = MountOptions::parse(mount.options().iter().flatten());
    if words
        .data
        .iter()
        .any(|word| word == "idmap" || word == "ridmap")
    {
        return Err(InvalidSpec::unsupported("mounts.options idmap/ridmap"));
    }
    let kind = mount.typ().as_deref().unwrap_or("");
    let source = mount.source().as_deref();
    let kind = match kind {
        "cgroup" | "cgroup2" => MountKind::Cgroup,
        // A Shoal extension: the OCI spec has no such type.
        "image" => match &words.data[..] {
            [layers] if layers.starts_with("lowerdir=") => MountKind::Image {
                lower: layers["lowerdir=".len()..]
                    .split(':')
                    .map(str::to_owned)
                    .collect(),
                path: words.subpath.clone().unwrap_or_default(),
            },
            _ => {
                return Err(invalid("an image mount takes only the lowerdir option"));
            }
        },
        _ if words.bind || kind == "bind" => {
            let source = source
                .filter(|source| source.is_absolute())
                .ok_or_else(|| invalid("a bind mount needs an absolute source path"))?;
            // As in mount(2), file system options have no effect on a bind mount.
            match words.subpath.clone() {
                Some(path) => MountKind::Within {
                    directory: source.to_path_buf(),
                    path,
                    recursive: words.recursive_bind,
                },
                None => MountKind::Bind {
                    source: source.to_path_buf(),
                    recursive: words.recursive_bind,
                },
            }
        }
        _ if allows(kind) => MountKind::Filesystem {
            kind: kind.to_owned(),
            source: source
                .unwrap_or_else(|| Path::new(kind))
                .to_string_lossy()
                .into_owned(),
            data: [&words.superblock[..], &words.data].concat().join(","),
        },
        other => {
            return Err(InvalidSpec::unsupported(format!(
                "mounts.type {other:?} ({target})"
            )));
        }
    };
    let is_tmpfs = matches!(&kind, MountKind::Filesystem { kind, .. } if kind == "tmpfs");
    if words.tmpfs_copy_up && !is_tmpfs {
        return Err(invalid("the tmpcopyup option requires a tmpfs mount"));
    }
    if words.bind_copy_up && !matches!(kind, MountKind::Bind { .. } | MountKind::Within { .. }) {
        return Err(invalid("the copyup option requires a bind mount"));
    }
    if words.subpath.is_some() && !kind.is_bind() {
        return Err(invalid("the subpath option requires a bind mount"));
    }
    // A recursive option overrides the plain one, whatever their order.
    let (top, recursive) = (words.top, words.recursive);
    let top_only = (top.set | top.clear) & !(recursive.set | recursive.clear);
    Ok(MountPlan {
        target,
        kind,
        attributes: MountAttributes {
            set: top.set & top_only | recursive.set,
            clear: top.clear & top_only | recursive.clear,
            ..top
        },
        recursive_attributes: !recursive.is_empty(),
        top_only,
        copy_up: words.tmpfs_copy_up || words.bind_copy_up,
        remap: words.remap,
    })
}

/// The options that apply to every mount. All others are passed to the file system.
pub const KNOWN_OPTIONS: [&str; 59] = [
    "async",
    "atime",
    "bind",
    "defaults",
    "dev",
    "diratime",
    "dirsync",
    "exec",
    "iversion",
    "lazytime",
    "loud",
    "mand",
    "noatime",
    "nodev",
    "nodiratime",
    "noexec",
    "noiversion",
    "nolazytime",
    "nomand",
    "norelatime",
    "nostrictatime",
    "nosuid",
    "nosymfollow",
    "private",
    "ratime",
    "rbind",
    "rdev",
    "rdiratime",
    "relatime",
    "rexec",
    "rnoatime",
    "rnodev",
    "rnodiratime",
    "rnoexec",
    "rnorelatime",
    "rnostrictatime",
    "rnosuid",
    "rnosymfollow",
    "ro",
    "rprivate",
    "rrelatime",
    "rro",
    "rrw",
    "rshared",
    "rslave",
    "rstrictatime",
    "rsuid",
    "rsymfollow",
    "runbindable",
    "rw",
    "shared",
    "silent",
    "slave",
    "strictatime",
    "suid",
    "symfollow",
    "sync",
    "tmpcopyup",
    "unbindable",
];

/// The options of one mount, grouped by purpose.
#[derive(Default)]
struct MountOptions {
    bind: bool,
    recursive_bind: bool,
    tmpfs_copy_up: bool,
    /// A Shoal extension: the OCI spec has no such option.
    bind_copy_up: bool,
    /// Also a Shoal extension.
    subpath: Option<String>,
    /// Also a Shoal extension; see [`MountPlan::remap`].
    remap: bool,
    /// Attributes of the top mount.
    top: MountAttributes,
    /// Attributes of the top mount and all mounts below it.
    recursive: MountAttributes,
    /// Flags that every file system accepts.
    superblock: Vec<String>,
    data: Vec<String>,
}

impl MountOptions {
    fn parse<'a>(options: impl Iterator<Item = &'a String>) -> Self {
        let mut words = Self::default();
        for option in options {
            words.word(option);
        }
        words
    }

    fn word(&mut self, option: &str) {
        match option {
            "bind" => self.bind = true,
            "rbind" => (self.bind, self.recursive_bind) = (true, true),
            "tmpcopyup" => self.tmpfs_copy_up = true,
            "copyup" => self.bind_copy_up = true,
            "remap" => self.remap = true,
            "defaults" | "z" | "Z" | "nocopy" | "silent" | "loud" | "iversion" | "noiversion"
            | "acl" | "noacl" => {}
            "sync" | "async" | "dirsync" | "lazytime" | "nolazytime" | "mand" | "nomand" => {
                self.superblock.push(option.to_owned());
            }
            // This cancels an earlier `ro`. It does not make a read-only source writable.
            "rw" => self.top.set &= !attribute::RDONLY,
            _ => {
                if let Some(flags) = parse_propagation(option) {
                    self.top.propagation = flags & !libc::MS_REC;
                } else if let Some(change) = attribute_change(option) {
                    apply(&mut self.top, change);
                } else if let Some(change) = option.strip_prefix('r').and_then(attribute_change) {
                    apply(&mut self.recursive, change);
                } else if let Some(path) = option.strip_prefix("subpath=") {
                    self.subpath = Some(path.to_owned());
                } else {
                    self.data.push(option.to_owned());
                }
            }
        }
    }
}

/// The attribute bits that an option controls, and the value that it gives them.
fn attribute_change(option: &str) -> Option<(u64, u64)> {
    let flags = [
        ("ro", "rw", attribute::RDONLY),
        ("nosuid", "suid", attribute::NOSUID),
        ("nodev", "dev", attribute::NODEV),
        ("noexec", "exec", attribute::NOEXEC),
        ("nodiratime", "diratime", attribute::NODIRATIME),
        ("nosymfollow", "symfollow", attribute::NOSYMFOLLOW),
    ];
    match option {
        "atime" | "relatime" | "norelatime" | "nostrictatime" => Some((attribute::ATIME_MASK, 0)),
        "noatime" => Some((attribute::ATIME_MASK, attribute::NOATIME)),
        "strictatime" => Some((attribute::ATIME_MASK, attribute::STRICTATIME)),
        _ => flags.into_iter().find_map(|(on, off, bit)| match option {
            _ if option == on => Some((bit, bit)),
            _ if option == off => Some((bit, 0)),
            _ => None,
        }),
    }
}

fn apply(attributes: &mut MountAttributes, (mask, value): (u64, u64)) {
    attributes.set = attributes.set & !mask | value;
    // The access time mode is a field, which must be cleared whole to be set.
    let cleared = if value == mask { 0 } else { mask };
    attributes.clear = attributes.clear & !mask | cleared;
}

#[cfg(test)]
mod tests {
    use oci_spec::runtime::MountBuilder;

    use super::*;

    fn mount(typ: &str, source: &str, options: &[&str]) -> Mount {
        MountBuilder::default()
            .destination("/data")
            .typ(typ)
            .source(source)
            .options(
                options
                    .iter()
                    .map(|word| (*word).to_owned())
                    .collect::<Vec<_>>(),
            )
            .build()
            .expect("a valid mount")
    }

    fn plan(mount: &Mount) -> Result<MountPlan, InvalidSpec> {
        mount_plan(mount, |kind| FILESYSTEMS.contains(&kind))
    }

    #[test]
    fn generic_mount_flags_are_not_passed_to_the_file_system_as_data() {
        let options = KNOWN_OPTIONS.map(str::to_owned);
        assert!(MountOptions::parse(options.iter()).data.is_empty());
    }

    #[test]
    fn the_runtime_parses_the_options_of_an_image_mount() {
        let options = ["ro", "lowerdir=ro:1", "subpath=a/b"];
        let plan = plan(&mount("image", "x", &options)).unwrap();
        let lower = vec!["ro".to_owned(), "1".to_owned()];
        let path = "a/b".to_owned();
        assert_eq!(plan.kind, MountKind::Image { lower, path });
        assert_eq!(plan.attributes.set, attribute::RDONLY);
    }

    #[test]
    fn the_options_of_a_bind_mount_are_converted_to_kernel_mount_attributes() {
        let plan =
            plan(&mount("bind", "/srv", &["rbind", "ro", "nosuid", "rslave"])).expect("valid");
        assert_eq!(
            plan.kind,
            MountKind::Bind {
                source: "/srv".into(),
                recursive: true
            }
        );
        assert_eq!(plan.attributes.set, attribute::RDONLY | attribute::NOSUID);
        assert_eq!(plan.attributes.propagation, libc::MS_SLAVE);
    }

    #[test]
    fn later_mount_options_override_only_nonrecursive_options() {
        use attribute::{ATIME_MASK, NOATIME, NOSUID, RDONLY};
        for (options, expected) in [
            (&["ro", "rw"][..], (0, 0, false, 0)),
            (
                &["rw", "ro", "mode=755", "lazytime"],
                (RDONLY, 0, false, RDONLY),
            ),
            (&["rro", "rw"], (RDONLY, 0, true, 0)),
            (&["rrw", "ro"], (0, RDONLY, true, 0)),
            (
                &["nosuid", "rnoatime"],
                (NOSUID | NOATIME, ATIME_MASK, true, NOSUID),
            ),
        ] {
            let plan = plan(&mount("bind", "/srv", options)).expect("valid");
            let MountAttributes { set, clear, .. } = plan.attributes;
            let found = (set, clear, plan.recursive_attributes, plan.top_only);
            assert_eq!(found, expected, "{options:?}");
        }
    }

    #[test]
    fn tmpfs_size_and_mode_options_are_passed_to_the_file_system() {
        let plan = plan(&mount(
            "tmpfs",
            "tmpfs",
            &["size=64m", "noexec", "mode=1777"],
        ))
        .expect("valid");
        let expected = MountKind::Filesystem {
            kind: "tmpfs".to_owned(),
            source: "tmpfs".to_owned(),
            data: "size=64m,mode=1777".to_owned(),
        };
        assert_eq!(plan.kind, expected);
    }

    #[test]
    fn unsupported_file_systems_and_invalid_binds_are_refused() {
        let text = |typ, source, options| {
            plan(&mount(typ, source, options))
                .expect_err("refused")
                .to_string()
        };
        assert!(text("ext4", "/dev/vda", &[]).contains("mounts.type \"ext4\""));
        assert!(text("bind", "relative", &["bind"]).contains("absolute source"));
        assert!(text("bind", "/srv", &["bind", "idmap"]).contains("idmap"));
        assert!(text("bind", "/srv", &["bind", "tmpcopyup"]).contains("requires a tmpfs mount"));
        assert!(text("tmpfs", "tmpfs", &["copyup"]).contains("requires a bind mount"));
        assert!(text("tmpfs", "tmpfs", &["subpath=x"]).contains("requires a bind mount"));
    }
}
