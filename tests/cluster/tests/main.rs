//! End-to-end tests of nodes and clusters. They share one binary, because linking dozens would take
//! minutes.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod access;
mod build;
mod clients;
mod containers;
mod deploy;
mod differential;
mod faults;
mod images;
mod manual;
mod monitoring;
mod networks;
mod nodes;
mod project;
mod routing;
mod services;
mod storage;
mod volumes;
