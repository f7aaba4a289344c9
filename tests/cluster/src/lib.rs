//! The harness of the end-to-end tests: real binaries, each daemon in a network namespace of its own,
//! driven by `shoal` and by the docker CLI.
//!
//! A [`Host`] simulates a machine, with its own network, data directories and cgroups. A
//! [`Cluster`] connects several hosts to a switch, and can cut their network and power. Dropping
//! either one stops its processes and removes its directories. If the test is failing, the daemon's
//! log is kept and its path is printed.
#![expect(
    clippy::print_stderr,
    reason = "a failing test says where its logs are"
)]

mod cluster;
mod command;
mod dns;
mod faults;
mod file_system;
mod git;
mod guarded;
mod host;
mod image;
mod inside;
mod leaks;
mod ledger;
pub mod line;
mod load;
mod lockstep;
mod manual;
mod network;
mod pebble;
mod postgres;
mod process;
mod prometheus;
mod registry;
mod routing;
mod runbook;
mod s3;
mod servers;
mod small_server;
mod unprivileged;
mod wait;
mod webhook;

pub use cluster::{Cluster, NodeLine, Role, TaskLine};
pub use command::Output;
pub use file_system::release_other_mounts;
pub use git::GitServer;
pub use guarded::GuardedRegistry;
pub use host::{Host, binary};
pub use image::{busybox_tar, cache, debian_tar, docker_archive, program_tar};
pub use inside::{addresses, fetch, field, inside, try_inside};
pub use leaks::Inventory;
pub use ledger::{Ledger, Loss};
pub use load::{Answers, Connections, Load};
pub use lockstep::Lockstep;
pub use manual::Manual;
pub use network::Network;
pub use pebble::Pebble;
pub use postgres::Inserts;
pub use process::{is_alive, send, start_time};
pub use prometheus::Prometheus;
pub use registry::{REGISTRY, Registry};
pub use runbook::{Runbook, another_build};
pub use s3::S3;
pub use servers::{Server, Servers};
pub use small_server::Stall;
pub use wait::{DEADLINE, wait_for, wait_up_to};
pub use webhook::{Alertmanager, Received, Webhook};
