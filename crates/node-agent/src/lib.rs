//! The agent of a node: receives complete assignment sets from a manager, and reconciles the node's
//! networks and tasks with them.
//!
//! The agent never decides where a task runs. Every step of a task is idempotent and belongs to the task's worker.
//! Containers and networks outlive the agent, and the next agent takes them over. The engine owns the containers and knows
//! nothing of tasks; the agent translates between the two.

mod admission;
mod agent;
mod backups;
mod description;
#[doc(hidden)]
pub mod for_simulation;

mod gpus;
mod images;
mod lease;
mod measure;
mod network;
mod observe;
mod outbox;
mod pass;
mod purge;
mod recovery;
mod reply;
mod restart;
mod router;
mod saved;
mod session;
mod task;
mod task_logs;
mod usage;
mod volumes;

/// The types of the desired networks.
pub use shoal_engine::datapath;

pub use agent::{Agent, AgentConfig, Diagnosis};
pub use backups::list_backups;
pub use description::describe;
pub use reply::Serve;
pub use router::stop_router;
