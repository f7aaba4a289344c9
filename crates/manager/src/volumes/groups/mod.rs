//! Groups: Compose services that run on one node, because they share data or were linked by name.
//!
//! Each planning pass takes these steps:
//!
//! 1. `sets::members` derives the groups from the stored specs.
//! 2. `copies::survey` finds the nodes that have a group's volumes and host paths.
//! 3. `decide` chooses the home, and the next move towards it. `room` checks the node's capacity.
//! 4. `records` stores the result, so that the orchestrator replaces tasks on other nodes.
//! 5. `site` places each new task.
//!
//! A deployment creates its services one by one. `forecast` therefore runs steps 1 to 3 on all new
//! specs first, and the client writes the chosen node into each spec as a preference.
//!
//! The leader never chooses between the copies of a split volume. It reports the split instead.

mod decide;
mod demands;
pub(super) mod forecast;
mod records;
mod room;
mod site;

pub use self::forecast::GroupForecast;
pub(crate) use self::forecast::Outlook;
pub(crate) use self::{
    decide::{Decision, GroupPlanner, Progress},
    forecast::{empty_volumes, forecast},
    records::{home_records, volume_records},
    site::{mounts_former_data, writes_path_alone},
};
pub use super::sets::host_paths::bound_data_paths;
pub(crate) use super::{
    copies::stray_files::stray_files,
    sets::{
        host_paths::is_data,
        members::{ServiceGroup, membership},
    },
};
