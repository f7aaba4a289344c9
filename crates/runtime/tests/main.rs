//! Tests of containers on the real kernel. They share one binary to save link time.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod adoption;
mod environment;
mod exec;
mod hostile_images;
mod isolation;
mod kept_layers;
mod lifecycle;
mod limits;
mod logs;
mod namespaces;
mod orphans;
mod roots;
mod sandbox;
mod sessions;
mod streams;
mod support;
mod survival;
