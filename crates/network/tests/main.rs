//! Tests of the datapath on isolated hosts. They share one binary to save link time.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod bridge;
mod bridge_lifecycle;
mod common;
mod connect;
mod firewall;
mod flows;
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
