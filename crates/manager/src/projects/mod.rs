//! The leader's side of projects: their deployments, restore points, forks, updates and removal.

pub mod activity;
pub mod checks;
pub mod deployments;
pub mod follow;
mod following;
pub mod forge;
pub mod forks;
pub mod holds;
pub mod lease;
pub mod logins;
pub mod migrate;
pub mod points;
pub mod settle;
mod stack_record;
pub mod stacks;
#[cfg(test)]
mod tests;
pub mod updates;
