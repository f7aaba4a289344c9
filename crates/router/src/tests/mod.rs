//! Tests of a running router, with clients and backends on the loopback interface.

mod access;
mod failover;
mod forwarding;
mod harness;
mod limits;
mod listener;
mod protocols;
mod traffic;
