//! The datapath, on hosts of the tests' own. One program for all: linking dozens takes minutes.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod bridge;
mod bridge_lifecycle;
mod common;
mod connect;
mod firewall;
mod host_access;
mod ipv6;
mod names;
mod nodes;
mod overlay;
mod ports;
mod reconcile;
mod reject_rules;
mod subnet6;
mod traffic;
