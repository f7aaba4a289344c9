//! The scheduler: filters select the eligible nodes, and a rank selects the best one.
//!
//! The same index and request give the same node. A task without a node carries the reason, in Swarm's words. A
//! placement reads only the nodes that it considers.

mod filter;
mod hardware;
mod index;
mod placer;
pub(crate) mod share;
mod spread;

pub(crate) use filter::Request;
pub(crate) use hardware::{architecture, cdi_devices, has_devices, platform_names, runs_image};
pub(crate) use index::{NodeIndex, host_ports, is_broken, is_failed_move, takes_new_tasks};
pub(crate) use placer::Placer;
pub(crate) use shoal_types::spec::Constraint;
pub(crate) use spread::Spread;

pub use self::spread::is_healthy;
