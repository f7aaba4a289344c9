//! Creates and removes the bundle and state directories of containers and sandboxes.

use std::fs;
use std::io::ErrorKind::{AlreadyExists, NotFound};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode, RenameFlags, renameat_with};

use crate::cgroup::Cgroup;
use crate::child::ETC;
use crate::errors::{PathError, at, chain, ignore};
use crate::paths::ContainerPaths;
use crate::plan::{Layer, Plan};
use crate::process_info;
use crate::protocol::Failure;
use crate::state::Stream;

/// How long dying processes may keep a cgroup busy.
pub(super) const CGROUP_TIMEOUT: Duration = Duration::from_millis(500);

/// Creates the container's state directory, from `data` if that was prepared. Returns whether the directory is new, and
/// whether it was prepared. If it was, it lacks only [`write_etc`], and otherwise [`fill_state`].
pub(super) fn make_state(
    plan: &Plan,
    own: &ContainerPaths,
    data: Option<SandboxData>,
) -> Result<(bool, bool), Failure> {
    if !plan.rootfs.layers_dir.is_dir() {
        let failed = step("open layers directory", &plan.rootfs.layers_dir);
        return Err(failed(NotFound.into()));
    }
    if data.is_some_and(|data| data.assign_to(own)) {
        return Ok((true, true));
    }
    Ok((ensure_state(own)?, false))
}

/// Creates the state directory if it is missing, and returns whether it is new.
fn ensure_state(own: &ContainerPaths) -> Result<bool, Failure> {
    match mkdir(&own.state, 0o710) {
        Err(error) if error.kind() == AlreadyExists => Ok(false),
        made => made.map(|()| true).map_err(step("create", &own.state)),
    }
}

/// Creates the contents of a state directory, or renews them unless it was just `made`.
pub(super) fn fill_state(plan: &Plan, own: &ContainerPaths, made: bool) -> Result<(), Failure> {
    if !made {
        remove_etc(own)?;
        renew_layer(own, plan.layer)?;
    }
    make_directories(own)?;
    write_etc(plan, own)
}

/// Removes the `/etc` files of an earlier start, which may have any size and mode.
fn remove_etc(own: &ContainerPaths) -> Result<(), Failure> {
    let files = ETC.map(|name| fs::remove_file(own.state.join(name)));
    let legacy = fs::remove_dir_all(own.legacy_etc());
    for removed in files.into_iter().chain([legacy]) {
        ignore(NotFound, removed).map_err(step("remove the /etc files in", &own.state))?;
    }
    Ok(())
}

/// Prepares an existing writable layer for reuse. A volatile layer is never flushed to disk, so it is discarded after a reboot.
/// Its overlay work directory is always replaced, because the kernel refuses to mount a volatile work directory twice.
fn renew_layer(own: &ContainerPaths, layer: Layer) -> Result<(), Failure> {
    let of_this_boot =
        || fs::read_to_string(own.boot()).is_ok_and(|boot| boot == process_info::boot_id());
    let is_whole = layer == Layer::Kept || of_this_boot();
    let contents = (!is_whole).then(|| [own.upper(), own.copy()]);
    for directory in contents.into_iter().flatten().chain([own.work()]) {
        crate::remove_tree(&directory).map_err(step("remove", &directory))?;
    }
    if layer == Layer::Kept {
        // This marker tells the container's process to check that the layer is not mounted elsewhere.
        ignore(AlreadyExists, mkdir(&own.trial(), 0o700)).map_err(step("create", &own.trial()))?;
    }
    Ok(())
}

/// Runs `work` on the layer of a container that is not running and may not exist yet. On failure, any newly created
/// state is removed.
pub(crate) fn with_layer<T>(
    own: &ContainerPaths,
    work: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let made = ensure_state(own)?;
    let done = renew_layer(own, Layer::Kept)
        .and_then(|()| make_directories(own))
        .and_then(|()| work());
    if made && done.is_err() {
        let _ = crate::remove_tree(&own.state);
    }
    done
}

/// Resets a state directory that was prepared by a sandbox which has since exited, so that the container can be created without
/// a sandbox.
pub(super) fn renew_state(own: &ContainerPaths) -> Result<(), Failure> {
    // Removing the boot file makes `renew_layer` discard the layer's contents.
    fs::remove_file(own.boot()).map_err(step("remove", &own.boot()))?;
    renew_layer(own, Layer::Volatile)?;
    make_directories(own)
}

/// Creates the contents of a container's state directory.
fn make_directories(own: &ContainerPaths) -> Result<(), Failure> {
    for directory in [own.upper(), own.work()] {
        ignore(AlreadyExists, mkdir(&directory, 0o755)).map_err(step("create", &directory))?;
    }
    fs::write(own.boot(), process_info::boot_id()).map_err(step("write", &own.boot()))
}

/// Writes the container's `/etc` files, which may already be mounted. Each file must be empty or missing, because this function
/// does not truncate it. Truncating would make ext4 flush the file on close (`auto_da_alloc`, ext4(5)).
pub(super) fn write_etc(plan: &Plan, own: &ContainerPaths) -> Result<(), Failure> {
    let etc = &plan.etc;
    for (name, content) in ETC
        .iter()
        .zip([&etc.hostname, &etc.hosts, &etc.resolv_conf])
    {
        let path = own.state.join(name);
        let file = fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path);
        file.and_then(|mut file| file.write_all(content))
            .map_err(step("write", &path))?;
    }
    Ok(())
}

/// The state directory that a sandbox prepares for its container. Removed on drop, unless a container has taken it.
pub(super) struct SandboxData(Option<ContainerPaths>);

impl SandboxData {
    pub(super) fn make(paths: &ContainerPaths) -> Result<Self, Failure> {
        mkdir(&paths.state, 0o710).map_err(step("create", &paths.state))?;
        let data = Self(Some(paths.clone()));
        make_directories(paths)?;
        for name in ETC {
            let path = paths.state.join(name);
            fs::write(&path, "").map_err(step("create", &path))?;
        }
        Ok(data)
    }

    /// Moves the directory to the container. Returns `false` if the container already has one.
    fn assign_to(mut self, own: &ContainerPaths) -> bool {
        let rename = |data: &mut ContainerPaths| {
            renameat_with(CWD, &data.state, CWD, &own.state, RenameFlags::NOREPLACE).is_ok()
        };
        self.0.take_if(rename).is_some()
    }
}

impl Drop for SandboxData {
    fn drop(&mut self) {
        if let Some(paths) = &self.0 {
            let _ = crate::remove_tree(&paths.state);
        }
    }
}

/// Creates the directory of a container or sandbox, with the FIFOs of its process.
pub(super) fn make_bundle(own: &ContainerPaths) -> Result<(), Failure> {
    let parent = own.bundle.parent().filter(|parent| !parent.exists());
    if let Some(parent) = parent {
        // The exec root directory was emptied while the supervisor ran. Recreate its structure, so that the next supervisor
        // finds new containers.
        make_private(parent).map_err(|error| Failure::Step(chain(&error)))?;
    }
    for directory in [&own.bundle, &own.rootfs()] {
        mkdir(directory, 0o700).map_err(step("create", directory))?;
    }
    let fifos = [
        own.fifo(Stream::Stdout),
        own.fifo(Stream::Stderr),
        own.input(),
        own.start_fifo(),
        own.report_fifo(),
    ];
    for path in &fifos {
        rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o600), 0)
            .map_err(|errno| step("create", path)(errno.into()))?;
    }
    Ok(())
}

/// Removes the bundle and the cgroups of a container whose processes have exited. Continues after
/// errors.
pub(super) fn remove(paths: &ContainerPaths, cgroup: &Cgroup) -> Vec<String> {
    let mut errors = Vec::new();
    if let Err(error) = cgroup.remove_with_keeper(CGROUP_TIMEOUT) {
        errors.push(chain(&error));
    }
    if let Err(error) = ignore(NotFound, fs::remove_dir_all(&paths.bundle)) {
        errors.push(chain(&at("remove", &paths.bundle)(error)));
    }
    errors
}

fn mkdir(path: &Path, mode: u32) -> io::Result<()> {
    fs::DirBuilder::new().mode(mode).create(path)
}

pub(super) fn step(what: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::Step(format!("failed to {what} {}: {error}", path.display()))
}

pub(super) fn make_private(path: &Path) -> Result<(), PathError> {
    if let Some(parent) = path.parent() {
        make_directory(parent, 0o711)?;
    }
    make_directory(path, 0o700)
}

pub(super) fn make_directory(path: &Path, mode: u32) -> Result<(), PathError> {
    let mut builder = fs::DirBuilder::new();
    let made = builder.recursive(true).mode(mode).create(path);
    made.map_err(at("create", path))
}
