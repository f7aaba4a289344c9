//! Tests of images, archives and registries. They share one binary to save link time.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod archives;
mod common;
mod endpoints;
mod full_disk;
mod hello;
mod killed;
mod layers;
mod leases;
mod misbehaving;
mod patches;
mod peers;
mod push;
mod registry;
mod stacks;
