//! The storage engines behind snapshots, replicas and backups: loop devices, btrfs and restic.
//!
//! This crate works on paths and repositories. Its callers decide when and where it runs.

pub mod btrfs;
mod capabilities;
mod ioctl;
mod loop_device;
pub mod restic;
pub mod stream;
