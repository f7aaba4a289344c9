//! Crashes, partitions, exhausted resources and recovery.

mod clocks_slow;
pub(crate) mod container_crashes;
mod durability;
mod durability_slow;
mod exhaustion;
pub(crate) mod failover;
mod failover_slow;
mod harness;
mod linearizable;
mod node_loss;
mod outages;
mod overload_slow;
mod recovery;
mod recovery_slow;
mod service_crashes;
mod slow_disk_slow;
mod soak_slow;
mod under_load;
mod waiting_slow;
mod year_slow;
