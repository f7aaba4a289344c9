//! Logs, events, metrics, alerts, diagnostics and the web page.

mod alerts;
mod alerts_slow;
mod doctor;
mod doctor_containers_slow;
mod log_drivers;
mod log_plugins_slow;
mod logs;
mod metrics;
mod problems;
mod project_usage;
mod removed_tasks;
mod requests;
mod sick_nodes;
mod task_events_slow;
mod usage;
mod web_browser_slow;
pub(crate) mod web_server;
