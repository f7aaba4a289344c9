//! Tokens, remote access, the audit log and the swarm's keys.

mod audit;
mod autolock;
pub(crate) mod deploy_tokens;
mod dial_stdio;
mod discover;
mod discover_slow;
mod metadata;
mod node_certificates;
mod passwords;
mod remote;
mod root_rotation;
mod team;
mod tokens;
mod workers;
