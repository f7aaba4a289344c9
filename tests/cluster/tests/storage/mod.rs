//! Backups, recovery, snapshots, replicas and failover.

mod backups;
mod backups_slow;
mod crash_site;
mod crashes_slow;
mod failover;
mod failover_slow;
mod fencing_slow;
mod groups_slow;
mod images;
mod images_slow;
mod installer;
mod installer_slow;
mod journal;
mod maintenance_slow;
mod oracle_slow;
mod protect;
mod protect_slow;
mod recover_faults_slow;
mod recover_slow;
mod replicas_slow;
mod restic;
mod restic_slow;
mod restore;
mod restore_slow;
mod rounds;
mod soak_slow;
