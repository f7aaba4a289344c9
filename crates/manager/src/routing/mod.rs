//! The managers' decisions for routes: the routers' assignments, and when idle services sleep and wake.

mod assignment;
mod idle;
mod maintenance;
mod readiness;
mod release;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    assignment::router_assignment,
    maintenance::end_orphaned_maintenance,
    readiness::{is_running, keeps_unready, silent_tasks},
    release::Releases,
};
pub use self::{idle::IdleServices, maintenance::maintenance_of, readiness::RunningTasks};
