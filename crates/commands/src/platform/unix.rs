//! Linux and macOS.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, DirBuilder, File, Metadata},
    io::{self, PipeWriter},
    os::{
        fd::AsFd,
        unix::{
            ffi::{OsStrExt, OsStringExt},
            fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt},
        },
    },
    path::{Path, PathBuf},
};

use rustix::termios::{self, OptionalActions};
use tokio::{
    net::unix::pipe,
    process::Command,
    signal::unix::{SignalKind, signal},
};

pub(crate) use nix::sys::signal::Signal as SignalName;
pub(crate) use rustix::termios::Termios as TerminalMode;
pub(crate) use tokio::signal::unix::Signal;

/// The signals to forward to a container. SIGWINCH is excluded: a terminal is resized separately, and some servers treat it as a request to
/// exit.
pub(crate) const FORWARDED_SIGNALS: &[SignalName] = &[
    SignalName::SIGALRM,
    SignalName::SIGCONT,
    SignalName::SIGHUP,
    SignalName::SIGINT,
    SignalName::SIGQUIT,
    SignalName::SIGTERM,
    SignalName::SIGTSTP,
    SignalName::SIGUSR1,
    SignalName::SIGUSR2,
];

/// The signals with which a user asks this process to exit.
pub(crate) const INTERRUPT_SIGNALS: &[SignalName] = &[SignalName::SIGINT, SignalName::SIGTERM];

/// The common signals whose default action ends this process.
pub(crate) const FATAL_SIGNALS: &[SignalName] = &[
    SignalName::SIGHUP,
    SignalName::SIGINT,
    SignalName::SIGQUIT,
    SignalName::SIGTERM,
];

/// Replaces the default action of a signal.
pub(crate) fn catch_signal(name: SignalName) -> io::Result<Signal> {
    signal(SignalKind::from_raw(name as i32))
}

/// Reports changes of the terminal's size.
pub(crate) fn window_changes() -> Option<Signal> {
    signal(SignalKind::window_change()).ok()
}

/// Returns the rows and columns of a terminal.
pub(crate) fn window_size(stream: impl AsFd) -> Option<[u16; 2]> {
    let size = termios::tcgetwinsize(stream).ok()?;
    Some([size.ws_row, size.ws_col])
}

/// Puts the terminal in raw mode, and returns the previous mode.
pub(crate) fn make_terminal_raw() -> io::Result<TerminalMode> {
    let before = termios::tcgetattr(io::stdin())?;
    let mut raw = before.clone();
    raw.make_raw();
    termios::tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
    Ok(before)
}

pub(crate) fn restore_terminal(mode: &TerminalMode) -> io::Result<()> {
    Ok(termios::tcsetattr(io::stdin(), OptionalActions::Now, mode)?)
}

/// Opens a standard stream without buffering. Its I/O runs on a blocking thread, so slow output does not block input.
pub(crate) fn duplicate(stream: impl AsFd) -> io::Result<tokio::fs::File> {
    Ok(File::from(stream.as_fd().try_clone_to_owned()?).into())
}

pub(crate) fn async_writer(writer: PipeWriter) -> io::Result<pipe::Sender> {
    pipe::Sender::from_owned_fd(writer.into())
}

pub(crate) fn host_name() -> Option<OsString> {
    nix::unistd::gethostname().ok()
}

/// Converts a path with `/` as the separator.
pub(crate) fn path_from_bytes(bytes: &[u8]) -> PathBuf {
    OsStr::from_bytes(bytes).into()
}

/// Returns a path with `/` as the separator.
pub(crate) fn path_to_bytes(path: PathBuf) -> Vec<u8> {
    path.into_os_string().into_vec()
}

/// Returns the device and inode of a file that has more than one name.
pub(crate) fn hard_link_id(metadata: &Metadata) -> Option<(u64, u64)> {
    (metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()))
}

pub(crate) fn is_socket(metadata: &Metadata) -> bool {
    metadata.file_type().is_socket()
}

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
