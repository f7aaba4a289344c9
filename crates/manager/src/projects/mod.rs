//! The leader's side of projects: their deployments, restore points, forks, updates and removal.

pub mod deployments;
pub mod follow;
pub mod forks;
pub mod points;
pub mod stacks;
pub mod updates;
