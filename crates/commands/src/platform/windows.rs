//! Windows. The functions are documented in `unix.rs`.

#![expect(
    clippy::unnecessary_wraps,
    reason = "the signatures are the same on every operating system"
)]

use std::{
    ffi::OsString,
    fs::{self, File, Metadata},
    io::{self, PipeWriter},
    os::windows::io::{AsHandle, AsRawHandle, OwnedHandle, RawHandle},
    path::{Path, PathBuf},
};

use tokio::process::Command;

pub(crate) use tokio::signal::windows::CtrlC as Signal;

const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;
/// `ENABLE_PROCESSED_INPUT`, `ENABLE_LINE_INPUT` and `ENABLE_ECHO_INPUT`.
const COOKED_INPUT: u32 = 0x7;
const ENABLE_VIRTUAL_TERMINAL_INPUT: u32 = 0x200;

#[expect(unsafe_code, reason = "the standard library has no console API")]
#[link(name = "kernel32")]
// SAFETY: the functions reject an invalid handle, and the references have the layout of the buffers that they fill.
unsafe extern "system" {
    safe fn GetConsoleMode(console: RawHandle, mode: &mut u32) -> i32;
    safe fn SetConsoleMode(console: RawHandle, mode: u32) -> i32;
    /// `CONSOLE_SCREEN_BUFFER_INFO` has eleven 16-bit fields.
    safe fn GetConsoleScreenBufferInfo(console: RawHandle, info: &mut [u16; 11]) -> i32;
}

/// Ctrl-C is the only signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::upper_case_acronyms, reason = "the name that Unix uses")]
pub(crate) enum SignalName {
    SIGINT = 2,
}

impl SignalName {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::SIGINT => "SIGINT",
        }
    }
}

pub(crate) const FORWARDED_SIGNALS: &[SignalName] = &[SignalName::SIGINT];
pub(crate) const INTERRUPT_SIGNALS: &[SignalName] = FORWARDED_SIGNALS;
pub(crate) const FATAL_SIGNALS: &[SignalName] = FORWARDED_SIGNALS;

pub(crate) fn catch_signal(_name: SignalName) -> io::Result<Signal> {
    tokio::signal::windows::ctrl_c()
}

pub(crate) fn window_changes() -> Option<Signal> {
    None
}

pub(crate) fn window_size(stream: impl AsRawHandle) -> Option<[u16; 2]> {
    let mut info = [0; 11];
    checked(GetConsoleScreenBufferInfo(
        stream.as_raw_handle(),
        &mut info,
    ))
    .ok()?;
    let [.., left, top, right, bottom, _, _] = info;
    Some([bottom.checked_sub(top)? + 1, right.checked_sub(left)? + 1])
}

pub(crate) struct TerminalMode {
    flags: u32,
}

pub(crate) fn make_terminal_raw() -> io::Result<TerminalMode> {
    let (console, mut flags) = (io::stdin().as_raw_handle(), 0);
    checked(GetConsoleMode(console, &mut flags))?;
    let raw = (flags & !COOKED_INPUT) | ENABLE_VIRTUAL_TERMINAL_INPUT;
    checked(SetConsoleMode(console, raw))?;
    Ok(TerminalMode { flags })
}

pub(crate) fn restore_terminal(mode: &TerminalMode) -> io::Result<()> {
    checked(SetConsoleMode(io::stdin().as_raw_handle(), mode.flags))
}

fn checked(status: i32) -> io::Result<()> {
    match status {
        0 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

pub(crate) fn duplicate(stream: impl AsHandle) -> io::Result<tokio::fs::File> {
    Ok(File::from(stream.as_handle().try_clone_to_owned()?).into())
}

pub(crate) fn async_writer(writer: PipeWriter) -> io::Result<tokio::fs::File> {
    Ok(File::from(OwnedHandle::from(writer)).into())
}

pub(crate) fn host_name() -> Option<OsString> {
    std::env::var_os("COMPUTERNAME")
}

pub(crate) fn path_from_bytes(bytes: &[u8]) -> PathBuf {
    String::from_utf8_lossy(bytes).replace('/', "\\").into()
}

pub(crate) fn path_to_bytes(path: PathBuf) -> Vec<u8> {
    path.to_string_lossy().replace('\\', "/").into_bytes()
}

pub(crate) fn hard_link_id(_metadata: &Metadata) -> Option<(u64, u64)> {
    None
}

pub(crate) fn is_socket(_metadata: &Metadata) -> bool {
    false
}

pub(crate) fn home_directory() -> Option<PathBuf> {
    std::env::var_os("USERPROFILE").map(PathBuf::from)
}

/// The directory inherits the permissions of its parent. Those of the user's profile are private.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)
}

pub(crate) fn create_private_file(path: &Path) -> io::Result<File> {
    File::create_new(path)
}

/// OpenSSH for Windows cannot share connections.
pub(crate) fn ssh_control_directory() -> Option<PathBuf> {
    None
}

pub(crate) fn ignore_terminal_signals(command: &mut Command) {
    command.creation_flags(CREATE_NEW_PROCESS_GROUP);
}
