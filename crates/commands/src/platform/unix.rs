//! Linux and macOS.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use tokio::process::Command;

pub(crate) fn home_directory() -> Option<PathBuf> {
    std::env::var_os("HOME").map(PathBuf::from)
}

/// Creates a directory and its missing parents, accessible only to the user.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Creates a new file, accessible only to the user.
pub(crate) fn create_private_file(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(0o600).open(path)
}

/// Returns a private directory for SSH control sockets. It ignores `$TMPDIR`, because a socket's path is limited to 104 bytes.
pub(crate) fn ssh_control_directory() -> Option<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let path = PathBuf::from(format!("/tmp/shoal-ssh-{user}"));
    create_private_directory(&path).ok()?;
    // Another user may have created it first.
    let metadata = fs::symlink_metadata(&path).ok()?;
    let is_private = metadata.uid() == user && metadata.mode() & 0o777 == 0o700;
    (metadata.is_dir() && is_private).then_some(path)
}

/// Starts the command in its own process group, which does not receive Ctrl-C.
pub(crate) fn ignore_terminal_signals(command: &mut Command) {
    command.process_group(0);
}
