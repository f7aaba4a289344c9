//! Compares the loads of nodes of different sizes.

use shoal_types::{object::Node, wire::MachineUsage};

/// Sizes are rounded to this, because equal servers report slightly different amounts of memory.
const MEMORY_UNIT: u64 = 512 << 20;
/// The factor of a disk with ample free space.
pub(crate) const ROOMY_DISK: u64 = 16;

/// The number of tasks or volumes on a node, and the node's weight.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Share {
    pub(crate) count: u64,
    pub(crate) weight: u64,
}

impl Share {
    /// Returns the count per weight, after `added` more have arrived.
    pub(crate) fn load(self, added: u64) -> u64 {
        (self.count + added).saturating_mul(1 << 32) / self.weight.max(1)
    }

    /// Returns whether `target` would still have a clearly lower load after taking `moved`. Each
    /// such move lowers the higher of the two loads, so any series of them ends.
    pub(crate) fn should_give(self, target: Self, moved: u64) -> bool {
        target.load(moved) < self.load(0) - self.load(0) / 16
    }

    pub(crate) fn total(shares: impl Iterator<Item = Self>) -> Self {
        shares.fold(Self::default(), |sum, share| Self {
            count: sum.count + share.count,
            weight: sum.weight + share.weight,
        })
    }
}

/// Memory limits the number of projects before CPU time does.
pub(crate) fn size(node: &Node) -> u64 {
    node.description
        .resources
        .memory_bytes
        .div_ceil(MEMORY_UNIT)
        .clamp(1, 1 << 20)
}

/// Returns the factor by which a node's free disk space scales its share of the volumes.
pub(crate) fn disk_factor(machine: &MachineUsage) -> u64 {
    let free = machine
        .disk_total_bytes
        .saturating_sub(machine.disk_used_bytes);
    let Some(percent) = free
        .saturating_mul(100)
        .checked_div(machine.disk_total_bytes)
    else {
        return ROOMY_DISK;
    };

    match (percent, free >> 30) {
        (40.., 10..) => ROOMY_DISK,
        (20.., 5..) => ROOMY_DISK / 2,
        (10.., 2..) => ROOMY_DISK / 4,
        _ => 0,
    }
}
