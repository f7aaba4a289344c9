//! The calls that differ between operating systems. The client also builds for macOS and Windows, so no other module of this
//! crate uses `nix`, `rustix` or `std::os` outside its tests.

#[cfg(target_os = "linux")]
mod splice;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(target_os = "linux")]
pub(crate) use splice::{enlarge_pipe, splice_stdio};
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;
