//! The calls that differ between operating systems. The client also builds for macOS and Windows, so no other module of this
//! crate uses `nix`, `rustix` or `std::os` outside its tests.

mod unix;

pub(crate) use unix::*;
