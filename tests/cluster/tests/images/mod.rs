//! Images and registries.

mod cluster_images;
mod commands;
mod malicious;
mod registry;
mod registry_credentials;
mod transfer;
