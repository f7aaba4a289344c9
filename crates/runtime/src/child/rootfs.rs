//! Builds the container's file system: the overlay, mounts, devices, `pivot_root`, then masked and read-only
//! paths.
//!
//! All mounts are in the container's mount namespace and disappear with it. Targets are resolved with
//! `openat2(RESOLVE_IN_ROOT)`, so an image's symbolic links cannot lead out of its root. Sources are cloned as
//! detached mounts (`open_tree`) before the host's root is detached.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{self as rmount, FsOpenFlags, MountAttrFlags, OpenTreeFlags};

use super::devices::{self, Devices};
use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context};
use super::in_root::{attach, attach_to, open_directory, open_in_root, resolve};
use super::sources::{
    Source, clone_source, complete_sources, idmap_sources, own_mount, place, sources,
};
use super::stage::Stage;
use super::user_namespace::UserNamespace;
use super::{copy, init, overlay, target, vfs};
use crate::cgroup::Cgroup;
use crate::paths::ContainerPaths;
use crate::plan::{
    ContainerFile, Layer, MountKind, MountPlan, Namespaces, Plan, Rootfs, STAGED, StorageDriver,
};
use crate::sys::mount::{self as attribute, CLONE, MountAttributes, create_mount, set_attributes};

/// Files of [`crate::EtcFiles`], as they are named in the state directory and in `/etc`.
pub(crate) const ETC: [&str; 3] = ["hostname", "hosts", "resolv.conf"];

/// Creates the base layer below every image if it is missing. It contains the standard mount points; any others are
/// created in the container's writable layer.
pub(crate) fn make_base(base: &Path) -> io::Result<()> {
    fs::create_dir_all(base.join("etc"))?;
    // A base layer from release 0.2.0 or earlier has the marker, but not this link. A failure is ignored: the link exists, or
    // the disk is full, and then the supervisor must start so that containers can be removed.
    let _ = symlink("/proc/mounts", base.join("etc/mtab"));
    // Scripts check this file to detect a container. It is created last.
    let marker = base.join(".dockerenv");
    if !marker.exists() {
        for name in ETC {
            fs::write(base.join("etc").join(name), "")?;
        }
        for top in STAGED {
            fs::create_dir_all(base.join(top.trim_start_matches('/')))?;
        }
        fs::write(&marker, "")?;
    }
    fs::set_permissions(marker, fs::Permissions::from_mode(0o755))
}

/// Builds the root and enters it. A sandbox's mounts are taken from its `stage`, and `groups` are then not needed.
pub(super) fn enter(
    plan: &Plan,
    view: &RootDirectories,
    cgroup: &Cgroup,
    stage: Option<&Stage>,
    users: Option<&UserNamespace>,
) -> Result<(), ChildFailure> {
    let staged = stage.map_or(0, |stage| stage.mounts);
    let mounts = &plan.mounts[staged..];
    let is_bind = |mount: &MountPlan| mount.kind.is_bind();
    let clone_sources = || idmap_sources(mounts, sources(mounts)?, users);
    let mut sources = match stage {
        Some(stage) if mounts.iter().any(is_bind) => stage.on_host(clone_sources)?,
        _ => clone_sources()?,
    };
    let is_unprivileged = crate::is_in_user_namespace();
    let has_defaults = stage.is_none() && devices::are_needed(mounts);
    let prepare_devices = || Devices::prepare(has_defaults, &plan.devices, is_unprivileged);
    let devices = match stage {
        Some(stage) if is_unprivileged && !plan.devices.is_empty() => {
            stage.on_host(prepare_devices)?
        }
        _ => prepare_devices()?,
    };
    let groups = clone_cgroups(mounts, cgroup, &plan.namespaces)?;
    if stage.is_none() {
        make_private()?;
        // This comes after the sources are cloned, so that a bind mount of the data root is not idmapped.
        if let Some(users) = users {
            users.cover([&view.layers, &view.etc, &view.base].map(PathBuf::as_path))?;
        }
    }
    let mut etc = Vec::new();
    for name in ETC {
        let Some(target) = own_etc(plan, name) else {
            continue;
        };
        let mut own = own_mount(&target);
        if plan.readonly_root {
            own.attributes.set = attribute::RDONLY;
        }
        etc.push((clone_source(&view.etc.join(name), false, &own)?, own.target));
    }
    let init = (plan.process.init && !is_taken(plan, init::PATH)).then(init::file);
    let files: Vec<ContainerFile> = plan.files.iter().cloned().chain(init).collect();
    let mut files = super::files::make(&files, &view.files)?.into_iter();
    mount_root(plan, view, stage)?;
    let root = open_directory(&view.root).context("open the root")?;
    complete_sources(mounts, &mut sources, root.as_fd(), view)?;
    if stage.is_some() {
        for top in STAGED {
            let what = format_args!("mount {top}");
            let tree = open_directory(Path::new(top)).context(what)?;
            let target = target::open(root.as_fd(), top, tree.as_fd())?;
            attach_to(tree.as_fd(), target.as_fd()).context(what)?;
        }
    }
    let is_leftover = |path: &Path| is_leftover(path, &plan.rootfs, view);
    let unprotected = mount_all(root.as_fd(), mounts, &sources, &groups, &is_leftover)?;
    for (file, tree) in plan.files.iter().zip(&mut files) {
        mount_file(root.as_fd(), tree.as_fd(), &file.target)?;
    }
    if let Some(init) = files.next() {
        // Process 1 does not run from this file, so the container can start without it, as with a read-only `/sbin`.
        let _ = mount_file(root.as_fd(), init.as_fd(), init::PATH);
    }
    for (source, path) in &etc {
        match target::open_link_into_proc(root.as_fd(), path) {
            Some(link) => source
                .attach_to(link.as_fd())
                .context(format_args!("bind mount on {path}"))?,
            None => place(root.as_fd(), source, path)?,
        }
    }
    devices.add_to(root.as_fd())?;
    super::hooks::run(plan, &view.root)?;
    unprotected.protect()?;
    pivot(&view.root)
}

/// Mounts the image's layers and the writable one, with the container's storage driver.
pub(super) fn mount_root(
    plan: &Plan,
    view: &RootDirectories,
    stage: Option<&Stage>,
) -> Result<(), ChildFailure> {
    let (lower, layer) = (&plan.rootfs.lower, plan.layer);
    match stage.and_then(|stage| stage.overlay.as_ref()) {
        _ if view.is_copied() => vfs::mount(lower, view, layer),
        Some(mounted) => mounted.assign_to(lower, view, layer),
        None => overlay::mount(lower, view, layer),
    }
}

/// Returns the mount target of one of [`ETC`], or `None` if a mount or file of the user replaces
/// it.
pub(super) fn own_etc(plan: &Plan, name: &str) -> Option<String> {
    let target = format!("/etc/{name}");
    (!is_taken(plan, &target)).then_some(target)
}

/// Whether the user mounts something at `target`.
fn is_taken(plan: &Plan, target: &str) -> bool {
    plan.mounts.iter().any(|mount| mount.target == target)
        || plan.files.iter().any(|file| file.target == target)
}

/// Whether a directory is only in the writable layer, as a mount point from an earlier start is.
fn is_leftover(path: &Path, rootfs: &Rootfs, view: &RootDirectories) -> bool {
    let path = path.strip_prefix("/").unwrap_or(path);
    let mut layers = rootfs.lower.iter().map(|name| view.layers.join(name));
    let writable = [view.upper.join(path), view.copy.join(vfs::ROOT).join(path)];
    writable.iter().any(|path| path.is_dir()) && !layers.any(|layer| layer.join(path).is_dir())
}

fn mount_file(root: BorrowedFd<'_>, tree: BorrowedFd<'_>, path: &str) -> Result<(), ChildFailure> {
    let target = target::open(root, path, tree)?;
    attach_to(tree, target.as_fd()).context(format_args!("mount the file {path}"))
}

/// Makes all mounts in this mount namespace private.
pub(super) fn make_private() -> Result<(), ChildFailure> {
    let flags = rmount::MountPropagationFlags::PRIVATE | rmount::MountPropagationFlags::REC;
    rmount::mount_change("/", flags).context("make mounts private")
}

/// Makes a mounted directory the root, and detaches the old root.
pub(super) fn pivot(root: &Path) -> Result<(), ChildFailure> {
    rustix::process::chdir(root).context("enter the root")?;
    // With both arguments "." the old root is stacked on the new one, from where it can be detached (pivot_root(2)).
    rustix::process::pivot_root(".", ".").context("change the root with pivot_root")?;
    rmount::unmount(".", rmount::UnmountFlags::DETACH).context("detach the old root")?;
    rustix::process::chdir("/").context("enter the new root")
}

/// The tmpfs mounts that are to be read-only, but stay writable until mount points and devices have been created in them.
#[must_use]
pub(super) struct DeferredReadOnly(Vec<OwnedFd>);

impl DeferredReadOnly {
    pub(super) fn protect(self) -> Result<(), ChildFailure> {
        let attributes = MountAttributes::READ_ONLY;
        let protect = |tree: &OwnedFd| set_attributes(tree.as_fd(), attributes, false);
        let protected = self.0.iter().try_for_each(protect);
        protected.context("make a tmpfs read-only")
    }
}

/// Mounts in their order. A tmpfs takes the mode of the directory that it covers, unless that `is_leftover`.
pub(super) fn mount_all(
    root: BorrowedFd<'_>,
    mounts: &[MountPlan],
    sources: &[Option<Source>],
    groups: &[(String, OwnedFd)],
    is_leftover: &dyn Fn(&Path) -> bool,
) -> Result<DeferredReadOnly, ChildFailure> {
    let mut unprotected = Vec::new();
    for (mount, source) in mounts.iter().zip(sources) {
        match (&mount.kind, source) {
            (MountKind::Filesystem { kind, source, data }, _) => {
                let is_tmpfs = kind == "tmpfs";
                let mode = is_tmpfs.then(|| covered_mode(root, &mount.target, is_leftover));
                // The last `mode` option counts.
                let data = match mode.flatten() {
                    Some(mode) => format!("mode={mode:o},{data}"),
                    None => data.clone(),
                };
                if mount.is_read_only_tmpfs() {
                    let mut writable = mount.clone();
                    writable.attributes.set &= !attribute::RDONLY;
                    unprotected.push(mount_filesystem(root, &writable, kind, source, &data)?);
                } else {
                    mount_filesystem(root, mount, kind, source, &data)?;
                }
            }
            (MountKind::Cgroup, _) => mount_cgroups(root, mount, groups)?,
            (
                MountKind::Bind { .. } | MountKind::Within { .. } | MountKind::Image { .. },
                source,
            ) => {
                if let Some(source) = source {
                    place(root, source, &mount.target)?;
                }
            }
        }
    }
    Ok(DeferredReadOnly(unprotected))
}

fn covered_mode(
    root: BorrowedFd<'_>,
    target: &str,
    is_leftover: &dyn Fn(&Path) -> bool,
) -> Option<u32> {
    let mode = rustix::fs::fstat(open_in_root(root, target).ok()?)
        .ok()?
        .st_mode;
    (!is_leftover(&resolve(root, target).ok()?)).then_some(mode & 0o7777)
}

/// Creates the mounts of a sandbox's shape on its temporary root.
pub(super) fn mount_staged(
    root: BorrowedFd<'_>,
    mounts: &[MountPlan],
    groups: &[(String, OwnedFd)],
) -> Result<(), ChildFailure> {
    let none: Vec<Option<Source>> = mounts.iter().map(|_| None).collect();
    let unprotected = mount_all(root, mounts, &none, groups, &|_| false)?;
    Devices::prepare(true, &[], crate::is_in_user_namespace())?.add_to(root)?;
    unprotected.protect()
}

/// Bind mounts a host directory below a root.
pub(super) fn show(root: BorrowedFd<'_>, source: &Path, target: &str) -> Result<(), ChildFailure> {
    let source = clone_source(source, false, &own_mount(target))?;
    place(root, &source, target)
}

/// Masks and write-protects paths in the container.
pub(super) fn hide(readonly: &[String], masked: &[String]) -> Result<(), ChildFailure> {
    for path in readonly {
        let what = format_args!("make {path} read-only");
        let flags = CLONE | OpenTreeFlags::AT_RECURSIVE;
        let tree = match rmount::open_tree(CWD, path.as_str(), flags) {
            Err(Errno::NOENT | Errno::NOTDIR) => continue,
            other => other.context(what)?,
        };
        set_attributes(tree.as_fd(), MountAttributes::READ_ONLY, true).context(what)?;
        attach(tree.as_fd(), CWD, path).context(what)?;
    }
    let mut empty = None;
    for path in masked {
        mask(path, &mut empty).context(format_args!("mask {path}"))?;
    }
    Ok(())
}

/// Makes the root itself read-only.
pub(super) fn protect_root() -> Result<(), ChildFailure> {
    let what = "make the root read-only";
    let root = open_directory(Path::new("/")).context(what)?;
    set_attributes(root.as_fd(), MountAttributes::READ_ONLY, false).context(what)
}

/// Covers a file with `/dev/null`, or a directory with an empty read-only tmpfs. All directories share one tmpfs, because
/// creating and destroying one is the slowest step.
fn mask(path: &str, empty: &mut Option<OwnedFd>) -> io::Result<()> {
    let is_dir = match fs::metadata(path) {
        Ok(metadata) => metadata.is_dir(),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => {
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    let clone_flags = CLONE | OpenTreeFlags::AT_EMPTY_PATH;
    if is_dir {
        if let Some(empty) = empty {
            let tree = rmount::open_tree(empty.as_fd(), "", clone_flags)?;
            return attach(tree.as_fd(), CWD, path);
        }
        let context = rmount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        rmount::fsconfig_set_string(&context, "size", "0")?;
        let tree = create_mount(&context, MountAttrFlags::MOUNT_ATTR_RDONLY)?;
        attach(tree.as_fd(), CWD, path)?;
        // Before Linux 6.15, only attached mounts can be cloned.
        *empty = Some(tree);
        Ok(())
    } else {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let null = rustix::fs::open("/dev/null", flags, Mode::empty())?;
        // An image may bring its own /dev, and a link or regular file there must not be used as the
        // mask.
        if rustix::fs::fstat(&null)?.st_rdev != rustix::fs::makedev(1, 3) {
            return Err(io::Error::other("/dev/null is not the null device"));
        }
        let tree = rmount::open_tree(null.as_fd(), "", clone_flags)?;
        attach(tree.as_fd(), CWD, path)
    }
}

/// Mounts a new file system, and returns the mount.
fn mount_filesystem(
    root: BorrowedFd<'_>,
    mount: &MountPlan,
    kind: &str,
    source: &str,
    data: &str,
) -> Result<OwnedFd, ChildFailure> {
    /// The length limit of an fsconfig(2) value. mount(2) accepts a page of options, which an overlay's layers may
    /// need.
    const MAX_VALUE: usize = 255;
    let what = format_args!("mount {kind} on {}", mount.target);
    if kind == "overlay" && data.split(',').any(|option| option.len() > MAX_VALUE) {
        // The root stands in for the mount: it is a directory, too.
        let target = target::open(root, &mount.target, root)?;
        let path = format!("/proc/self/fd/{}", target.as_raw_fd());
        let data = CString::new(data).map_err(io::Error::from).context(what)?;
        let flags = rmount::MountFlags::empty();
        rmount::mount(source, path, kind, flags, data.as_c_str()).context(what)?;
        let tree = open_in_root(root, &mount.target).context(what)?;
        set_attributes(tree.as_fd(), mount.attributes, false).context(what)?;
        return Ok(tree);
    }
    let make = || -> io::Result<OwnedFd> {
        let context = rmount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
        rmount::fsconfig_set_string(&context, "source", source)?;
        for option in data.split(',').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some((key, value)) => rmount::fsconfig_set_string(&context, key, value)?,
                None => rmount::fsconfig_set_flag(&context, option)?,
            }
        }
        create_mount(&context, MountAttrFlags::empty())
    };
    let tree = make().context(what)?;
    let target = target::open(root, &mount.target, tree.as_fd())?;
    if mount.copy_up {
        copy::tree(target.as_fd(), tree.as_fd())
            .context(format_args!("copy the image's files to {}", mount.target))?;
    }
    if !mount.attributes.is_empty() {
        set_attributes(tree.as_fd(), mount.attributes, false).context(what)?;
    }
    attach_to(tree.as_fd(), target.as_fd()).context(what)?;
    Ok(tree)
}

/// The container's own groups as detached mounts, each with the name of its hierarchy ("" for v2 alone).
pub(super) fn clone_cgroups(
    mounts: &[MountPlan],
    cgroup: &Cgroup,
    namespaces: &Namespaces,
) -> Result<Vec<(String, OwnedFd)>, ChildFailure> {
    if !mounts.iter().any(|mount| mount.kind == MountKind::Cgroup) {
        return Ok(Vec::new());
    }
    let clone = |path: &Path| {
        rmount::open_tree(CWD, path, CLONE).context(format_args!("bind cgroup {}", path.display()))
    };
    if cgroup.v1.is_empty() {
        let is_of_host = !namespaces.cgroup && namespaces.joined.is_empty();
        // In the host's cgroup namespace, a process finds its group by the path from the root.
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        let top = |path: &Path| {
            let of_tree = |other: &&Path| device(other) == device(path);
            let top = path.ancestors().take_while(of_tree).last();
            top.map(Path::to_owned)
        };
        let group = cgroup.v2.clone();
        let group = group.map(|path| top(&path).filter(|_| is_of_host).unwrap_or(path));
        let v2 = group.map(|path| Ok((String::new(), clone(&path)?)));
        return v2.into_iter().collect();
    }
    cgroup
        .v1
        .iter()
        .map(|(name, path)| Ok((name.clone(), clone(path)?)))
        .collect()
}

fn mount_cgroups(
    root: BorrowedFd<'_>,
    mount: &MountPlan,
    groups: &[(String, OwnedFd)],
) -> Result<(), ChildFailure> {
    if let [(name, tree)] = groups
        && name.is_empty()
    {
        let what = format_args!("mount cgroup on {}", mount.target);
        set_attributes(tree.as_fd(), mount.attributes, false).context(what)?;
        let target = target::open(root, &mount.target, tree.as_fd())?;
        return attach_to(tree.as_fd(), target.as_fd()).context(what);
    }
    let writable = own_mount(&mount.target);
    // This tmpfs is new and empty, so the paths in it need no checks.
    let top = mount_filesystem(root, &writable, "tmpfs", "tmpfs", "mode=755")?;
    for (name, tree) in groups {
        let name = name.strip_prefix("name=").unwrap_or(name);
        let what = format_args!("mount cgroup on {}/{name}", mount.target);
        rustix::fs::mkdirat(&top, name, Mode::from_raw_mode(0o755)).context(what)?;
        attach(tree.as_fd(), top.as_fd(), name).context(what)?;
        // Programs look for `cpu` where the hierarchy is `cpu,cpuacct`.
        for alias in name.split(',').filter(|alias| *alias != name) {
            let _ = rustix::fs::symlinkat(name, &top, alias);
        }
    }
    let what = format_args!("set the mount options of {}", mount.target);
    set_attributes(top.as_fd(), mount.attributes, true).context(what)
}

/// Mounts a terminal on `/dev/console`. The container's root must have been entered.
pub(super) fn mount_console(terminal: &str) -> Result<(), ChildFailure> {
    let what = "mount /dev/console";
    let tree = rmount::open_tree(CWD, terminal, CLONE).context(what)?;
    let root = open_directory(Path::new("/")).context(what)?;
    mount_file(root.as_fd(), tree.as_fd(), "/dev/console")
}

/// Mounts the root of a container that is not running. The mount is detached and lasts as long as its descriptor. Call it on
/// a dedicated thread, because it moves the thread into a new mount namespace.
///
/// The mount is volatile, so releasing it does not wait for the disk. Data written to it is as durable as any write without
/// an fsync.
pub(crate) fn mount_detached(
    rootfs: &Rootfs,
    storage: StorageDriver,
    paths: &ContainerPaths,
) -> Result<OwnedFd, ChildFailure> {
    // This also unshares the thread's working directory.
    unshare(CloneFlags::CLONE_NEWNS).context("create a mount namespace")?;
    make_private()?;
    let view = RootDirectories {
        // The mount over it is private to this namespace.
        root: paths.upper(),
        ..RootDirectories::of_host(rootfs, storage, paths)
    };
    if view.is_copied() {
        vfs::mount(&rootfs.lower, &view, Layer::Kept)?;
    } else {
        overlay::mount(&rootfs.lower, &view, Layer::Volatile)?;
    }
    rmount::open_tree(CWD, &view.root, CLONE).context("open the container's root")
}
