//! Whole nodes and clusters, driven as a user would. One program for all: linking dozens takes minutes.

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
mod routing;
mod services;
mod volumes;
