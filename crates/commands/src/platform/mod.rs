//! The calls that differ between operating systems. The client also builds for macOS and Windows, so no other module of this
//! crate uses `nix`, `rustix` or `std::os` outside its tests.

mod file_info;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

pub(crate) use file_info::FileInfo;
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;
