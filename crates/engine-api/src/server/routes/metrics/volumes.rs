//! The leader's series of volumes, their replicas and their backups.

use shoal_manager::{BackupHealth, ClusterUsage, State};

use super::{
    cluster::seconds,
    text::{
        Exposition,
        Kind::{Counter, Gauge},
    },
};
use crate::{server::routes::volume_protection::VolumeFacts, wire};

pub(super) fn write(state: &State, usage: &ClusterUsage, out: &mut Exposition) {
    let facts = VolumeFacts::new(state, usage);
    let volumes: Vec<wire::SwarmVolume> = state
        .volumes()
        .filter(|v| v.extensions.replication.is_some() || usage.volume(&v.name).is_some())
        .map(|volume| facts.show(&volume.name))
        .collect();
    sizes(&volumes, out);
    replicas(&volumes, out);

    let help = "When the last successful backup started; 0 if there is none.";
    let mut family = out.family("shoal_backup_last_success_timestamp_seconds", Gauge, help);
    for backup in &facts.backups {
        if !matches!(backup.health, BackupHealth::Off) {
            let name = backup.name();
            family.sample(&[("volume", name)], backup.last_at.map_or(0, seconds));
        }
    }
}

fn sizes(volumes: &[wire::SwarmVolume], out: &mut Exposition) {
    let help = "The space that the volume uses on its home.";
    let mut family = out.family("shoal_volume_used_bytes", Gauge, help);
    for volume in volumes {
        if let Some(size) = volume.size {
            family.sample(&[("volume", volume.name.as_str())], size);
        }
    }

    let help = "The space that the volume's image reserves on its home.";
    let mut family = out.family("shoal_volume_image_bytes", Gauge, help);
    for volume in volumes.iter().filter(|volume| volume.image_size > 0) {
        family.sample(&[("volume", volume.name.as_str())], volume.image_size);
    }
}

fn replicas(volumes: &[wire::SwarmVolume], out: &mut Exposition) {
    let mut all = Vec::new();
    for volume in volumes {
        for replica in volume.active_replicas() {
            let labels = [
                ("volume", volume.name.as_str()),
                ("node", replica.node.hostname.as_str()),
                ("node_id", replica.node.id.as_str()),
            ];
            all.push((labels, replica));
        }
    }

    let help = "The age of the replica's data.";
    let mut family = out.family("shoal_volume_replica_lag_seconds", Gauge, help);
    for (labels, replica) in &all {
        if let Some(lag) = replica.lag_seconds {
            family.sample(labels, lag);
        }
    }

    let help = "The bytes that this leader has relayed to the replica.";
    let mut family = out.family("shoal_volume_replica_sent_bytes_total", Counter, help);
    for (labels, replica) in &all {
        family.sample(labels, replica.sent_bytes);
    }
}
