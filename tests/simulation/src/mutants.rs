//! Deliberate bugs in the code around the real decisions, which the checks must detect.

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// `apply` accepts a plan that is based on an outdated spec.
    StalePlan,
    /// `apply` accepts a user's write with a stale version.
    LostUpdate,
    /// A plan's tasks are created twice.
    PlanTwice,
    /// Nodes are marked down after half the timeout.
    HalfSilence,
    /// Agents accept assignments of an older generation.
    OlderGeneration,
    /// A container is stopped before it is removed from load balancing.
    StopBeforeRemoval,
    /// A replacement starts before its predecessor has stopped.
    StartAtOnce,
    /// Unflushed entries count as durable, and flushes are delayed.
    CountUnflushed,
    /// A write is acknowledged before it is replicated.
    AckEarly,
    /// Reports are acknowledged although they could not be committed.
    ForgetReports,
    /// An agent that lost its records does not remove orphaned containers.
    NoSweep,
    /// An agent does not resend its reports after a session breaks.
    NoResend,
    /// A manager serves reads without confirming its leadership.
    StaleRead,
    /// The leader's planner does not see that nodes change.
    BlindToNodes,
    /// A move does not copy the volume's last write.
    SkipLastWrite,
    /// Pruning also removes the images that services need.
    PruneEverything,
    /// A task stops although a router reports open requests to it.
    IgnoreOpenRequests,
    /// Services that share data are placed independently.
    NoGroups,
    /// Agents do not tell a restored manager which of its tasks have ended.
    NoReportAfterRestore,
    /// A restored manager ignores the nodes' newer copies of volumes.
    NoCopiesAfterRestore,
}

impl Mutant {
    pub const ALL: [Self; 20] = [
        Self::StalePlan,
        Self::LostUpdate,
        Self::PlanTwice,
        Self::HalfSilence,
        Self::OlderGeneration,
        Self::StopBeforeRemoval,
        Self::StartAtOnce,
        Self::CountUnflushed,
        Self::AckEarly,
        Self::ForgetReports,
        Self::NoSweep,
        Self::NoResend,
        Self::StaleRead,
        Self::BlindToNodes,
        Self::SkipLastWrite,
        Self::PruneEverything,
        Self::IgnoreOpenRequests,
        Self::NoGroups,
        Self::NoReportAfterRestore,
        Self::NoCopiesAfterRestore,
    ];
}
