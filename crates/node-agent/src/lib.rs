//! The worker half of a node: takes whole assignment sets from a manager and makes the node look like
//! them.
//!
//! What it keeps true: it never decides where a task runs; every step of a task is idempotent and has
//! one owner, the task's worker; networks are brought up to date before tasks are; containers and
//! networks outlive the agent, and a new one takes them over. It owns no container: it translates for the engine, which knows
//! no task.

mod agent;
mod description;
#[doc(hidden)]
pub mod for_simulation;
mod logs;
mod network;
mod restart;
mod saved;
mod session;
mod task;

/// The node's networks as the agent wants them.
pub use shoal_engine::datapath;

pub use agent::{Agent, AgentConfig, Diagnosis, Serve};
pub use description::describe;
pub(crate) use shoal_engine::error_chain;
pub use task::container_id;
