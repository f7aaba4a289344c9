//! Container networks, published ports and DNS.

pub(crate) mod address_families;
mod attachable;
mod bridges;
mod dns;
mod dns_slow;
mod encrypted;
mod flows;
mod flows_slow;
mod lan;
mod lan_programs;
mod mesh;
mod options;
mod ports;
