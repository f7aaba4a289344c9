//! The failover of a volume. Docker has no equivalent.

use super::{common::object, time::Time, volume::VolumeNode};

object! {
    /// The effect of promoting a replica.
    VolumeFailover {
        /// The volumes that fail over together.
        volumes: Vec<String> = "Volumes";
        from: VolumeNode = "From";
        to: VolumeNode = "To";
        /// Later writes are only on the former home.
        data_at: Time = "DataAt";
        /// The tasks on the former home are stopped or isolated before the new ones start.
        fenced: bool = "Fenced";
        /// Describes the data of the same tasks that has no replica.
        left_behind: Vec<String> = "LeftBehind";
    }
}
