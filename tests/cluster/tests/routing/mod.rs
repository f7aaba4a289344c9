//! The HTTP router and its certificates.

pub(crate) mod acme;
mod acme_slow;
mod clients_slow;
mod commands;
mod health;
mod lifecycle;
mod load;
mod load_balancers;
mod load_slow;
mod options;
mod processes;
mod processes_slow;
mod sso_slow;
