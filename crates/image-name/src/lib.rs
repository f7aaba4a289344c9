//! The names of images: references such as `busybox:latest`, and content digests.
//!
//! The command line and the image store both parse them, so this crate depends on no other crate of the workspace.

pub mod digest;
pub mod reference;
