//! The kernel interfaces that no safe crate offers. Every `unsafe` block of this crate is below this module.

#![expect(
    unsafe_code,
    reason = "raw system calls that neither nix nor rustix wraps"
)]
#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "C types of the same value in other widths; descriptors and pids are small and positive"
)]

pub(crate) mod bpf;
pub(crate) mod fdpass;
pub(crate) mod memory;
pub(crate) mod mount;
pub(crate) mod process;
pub(crate) mod quota;
pub(crate) mod shared;
pub(crate) mod terminal;

use std::io;

/// Turns the result of a system call into a `Result`.
fn check(result: impl Into<libc::c_long>) -> io::Result<libc::c_long> {
    match result.into() {
        ..0 => Err(io::Error::last_os_error()),
        value => Ok(value),
    }
}
