//! The overlay that is a container's root: its image's layers below a writable one.

use std::fs;
use std::io;
use std::io::ErrorKind::AlreadyExists;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{self as rmount, FsOpenFlags, MountAttrFlags};
use shoal_backoff::Backoff;

use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context};
use super::in_root::attach;
use crate::errors::ignore;
use crate::plan::Layer;
use crate::sys::mount::create_mount;

/// The kernel's length limit for the options of `mount(2)`.
pub(super) const OPTION_PAGE: usize = 4096;

/// How long a layer may take to be unmounted: a slow disk may have much to write.
const RELEASE_TIMEOUT: Duration = Duration::from_mins(2);

/// An overlay that was mounted before its container was known, identified by the device and inode of its directories, the
/// writable one last. These numbers are not reused while it is mounted, even if a directory is removed.
pub(super) struct PremountedOverlay(Vec<(u64, u64)>);

impl PremountedOverlay {
    /// Mounts the layers that a container is expected to use. Returns `None` if they cannot be mounted.
    pub(super) fn ahead(
        lower: &[String],
        view: &RootDirectories,
    ) -> Result<Option<Self>, ChildFailure> {
        let (Ok(directories), [_, ..]) = (directories(lower, view), lower) else {
            return Ok(None);
        };
        if mount(lower, view, Layer::Volatile).is_err() {
            renew(view)?;
            return Ok(None);
        }
        Ok(Some(Self(directories)))
    }

    /// Mounts another overlay over this one, unless it already matches the container.
    pub(super) fn assign_to(
        &self,
        lower: &[String],
        view: &RootDirectories,
        layer: Layer,
    ) -> Result<(), ChildFailure> {
        let wanted = directories(lower, view).unwrap_or_default();
        if self.0 == wanted && layer == Layer::Volatile {
            return Ok(());
        }
        // The container may have its own writable layer, which must be kept.
        if self.0.last() == wanted.last() {
            renew(view)?;
        }
        mount(lower, view, layer)
    }
}

fn directories(lower: &[String], view: &RootDirectories) -> io::Result<Vec<(u64, u64)>> {
    let layers = lower.iter().map(|name| view.layers.join(name));
    let inode = |path: PathBuf| fs::metadata(path).map(|found| (found.dev(), found.ino()));
    layers.chain([view.upper.clone()]).map(inode).collect()
}

/// Recreates the directories that an overlay has written to, because the kernel refuses to reuse
/// them.
fn renew(view: &RootDirectories) -> Result<(), ChildFailure> {
    for directory in [&view.upper, &view.work] {
        crate::remove_tree(directory)
            .and_then(|()| fs::DirBuilder::new().mode(0o755).create(directory))
            .context(format_args!("recreate {}", directory.display()))?;
    }
    Ok(())
}

/// Mounts the overlay: by mount(2), the faster call, until its option page (4096 bytes) overflows, then layer by layer.
pub(super) fn mount(
    lower: &[String],
    view: &RootDirectories,
    layer: Layer,
) -> Result<(), ChildFailure> {
    let what = format_args!("mount overlay of {} layers", lower.len());
    if view.trial.exists() {
        await_release(view)?;
    }
    rustix::process::chdir(&view.layers).context(format_args!(
        "enter layers directory {}",
        view.layers.display()
    ))?;
    let base = view.base.to_string_lossy();
    let lower = || lower.iter().map(String::as_str).chain([base.as_ref()]);
    let (upper, work) = (view.upper.to_string_lossy(), view.work.to_string_lossy());
    let escaped: Vec<String> = lower().map(|name| escape(name, "\\:,")).collect();
    // Without `volatile`, unmounting first flushes all dirty data of the upper directory's file system, whichever process
    // wrote it.
    let volatile = layer == Layer::Volatile;
    let options = format!(
        "{}{},lowerdir={},upperdir={},workdir={}",
        if volatile { "volatile," } else { "" },
        layer_format(),
        escaped.join(":"),
        escape(&upper, "\\,"),
        escape(&work, "\\,")
    );
    if options.len() < OPTION_PAGE {
        let options = std::ffi::CString::new(options)
            .map_err(io::Error::from)
            .context(what)?;
        let flags = rmount::MountFlags::empty();
        return rmount::mount("overlay", &view.root, "overlay", flags, options.as_c_str())
            .context(what);
    }
    let by_parts = || -> io::Result<()> {
        let context = rmount::fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        for name in lower() {
            rmount::fsconfig_set_string(&context, "lowerdir+", name)?;
        }
        rmount::fsconfig_set_string(&context, "upperdir", upper.as_ref())?;
        rmount::fsconfig_set_string(&context, "workdir", work.as_ref())?;
        set_layer_format(&context)?;
        if volatile {
            rmount::fsconfig_set_flag(&context, "volatile")?;
        }
        let mount = create_mount(&context, MountAttrFlags::empty())?;
        attach(mount.as_fd(), CWD, &view.root)
    };
    by_parts().context(what)
}

/// Returns the mount options that select how a layer records changes. If the kernel recorded renames
/// and mode changes without copying, the layer alone could not become an image.
pub(super) fn layer_format() -> &'static str {
    if crate::is_in_user_namespace() {
        // Only the host's root can use `trusted.*` attributes. This option implies the two below.
        "userxattr"
    } else {
        "redirect_dir=off,metacopy=off"
    }
}

/// Adds the options of [`layer_format`] to a file system context.
pub(super) fn set_layer_format(context: &OwnedFd) -> rustix::io::Result<()> {
    let mut options = layer_format().split(',');
    options.try_for_each(|option| match option.split_once('=') {
        Some((key, value)) => rmount::fsconfig_set_string(context, key, value),
        None => rmount::fsconfig_set_flag(context, option),
    })
}

/// Waits until the writable layer is not mounted elsewhere. An earlier container's mount may still be flushing, and the kernel
/// would only warn about a second mount.
fn await_release(view: &RootDirectories) -> Result<(), ChildFailure> {
    let what = "wait until the container's layer is unmounted";
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    // Each check writes to the kernel log.
    let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(250));
    while is_mounted(&view.upper, &view.trial).context(what)? {
        if Instant::now() > deadline {
            let error = io::Error::from_raw_os_error(libc::EBUSY);
            return Err(error).context(what);
        }
        std::thread::sleep(backoff.next_delay());
    }
    fs::remove_dir_all(&view.trial).context(what)
}

/// Whether `upper` is the writable layer of an overlay. The kernel reveals this only when another overlay with `index` uses
/// the directory, so this tries it as the lower layer of a throwaway overlay in `trial`.
fn is_mounted(upper: &Path, trial: &Path) -> io::Result<bool> {
    let (own, work) = (trial.join("upper"), trial.join("work"));
    for directory in [&own, &work] {
        ignore(AlreadyExists, fs::create_dir(directory))?;
    }
    // In a user namespace, the kernel disables `index` before it checks the lower layers, so the
    // directory is tried as the upper one. If it is free, the invalid work directory fails the mount.
    let [lowerdir, upperdir, workdir]: [&Path; 3] = if crate::is_in_user_namespace() {
        [&own, upper, upper]
    } else {
        [upper, &own, &work]
    };
    let mount = || -> rustix::io::Result<()> {
        let context = rmount::fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        let lower = escape(&lowerdir.to_string_lossy(), "\\:");
        rmount::fsconfig_set_string(&context, "lowerdir", lower)?;
        for (name, directory) in [("upperdir", upperdir), ("workdir", workdir)] {
            rmount::fsconfig_set_string(&context, name, directory)?;
        }
        rmount::fsconfig_set_string(&context, "index", "on")?;
        rmount::fsconfig_set_flag(&context, "volatile")?;
        rmount::fsconfig_create(&context)
    };
    let is_mounted = mount() == Err(Errno::BUSY);
    // A work directory that a volatile mount used cannot be reused.
    fs::remove_dir_all(work)?;
    Ok(is_mounted)
}

fn escape(text: &str, special: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if special.contains(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}
