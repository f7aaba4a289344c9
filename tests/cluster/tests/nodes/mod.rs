//! Installing, configuring, joining and upgrading nodes.

mod add;
mod add_slow;
mod address_changes;
mod balance;
mod daemon_settings;
mod directories;
mod joining;
mod joining_slow;
mod machines_slow;
mod many_agents_slow;
mod nat;
mod nat_slow;
mod packages;
mod reboot_slow;
mod refusals;
mod release_downloads;
pub(crate) mod released;
mod replace_slow;
mod retire;
mod retire_slow;
mod swarm_options;
