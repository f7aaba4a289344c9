//! Backups, recovery, snapshots, replicas and failover.

mod backups;
mod images;
mod images_slow;
mod installer;
mod oracle_slow;
mod protect;
mod restore;
mod restore_slow;
