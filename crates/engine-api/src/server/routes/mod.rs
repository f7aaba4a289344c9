//! The handlers of the API, and the [`table`] that maps requests to them.

mod alerts;
mod audit;
mod build;
mod containers;
mod dry_run;
mod feature_gate;
pub(super) mod images;
mod metrics;
mod named;
mod networks;
mod nodes;
mod overview;
mod plugins;
mod route_labels;
mod route_status;
mod secrets;
mod services;
mod swarm;
mod swarm_input;
mod swarm_router;
mod swarm_volumes;
mod system;
pub(super) mod table;
mod tasks;
mod tokens;
mod usage;
mod volumes;
