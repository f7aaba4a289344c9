//! Backups, recovery, snapshots, replicas and failover.

mod backups;
mod backups_slow;
mod crash_site;
mod crashes_slow;
mod failover;
mod fencing_slow;
mod group_failover;
mod groups;
mod image_faults;
mod images;
mod installer;
mod installer_slow;
mod journal;
mod maintenance_slow;
mod oracle;
mod protect;
mod protect_status;
mod recover_faults_slow;
mod recover_slow;
mod replicas;
mod restic;
mod restic_slow;
mod restore;
mod restore_faults;
mod rounds;
mod soak_slow;
