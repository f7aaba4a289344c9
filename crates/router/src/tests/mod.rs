//! Tests of a running router, with clients and backends on the loopback interface.

mod access;
mod compression;
mod failover;
mod forward_auth;
mod forwarding;
mod harness;
mod interop;
mod limits;
mod listener;
mod maintenance;
mod options;
mod protocols;
mod traffic;
