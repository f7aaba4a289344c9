//! Backups, recovery, snapshots, replicas and failover.

mod images;
mod images_slow;
mod oracle_slow;
mod protect;
mod restore;
mod restore_slow;
