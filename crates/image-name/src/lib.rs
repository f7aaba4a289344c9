//! The names of images and of their inputs: references such as `busybox:latest`, content digests, build contexts and file patterns.
//!
//! The command line and the image store both parse them, so this crate depends on no other crate of the workspace.

pub mod digest;
pub mod dockerfile;
pub mod pattern;
pub mod reference;
