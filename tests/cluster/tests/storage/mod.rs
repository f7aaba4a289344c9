//! Backups, recovery, snapshots, replicas and failover.

mod oracle_slow;
mod protect;
