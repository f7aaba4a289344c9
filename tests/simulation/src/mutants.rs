//! Mistakes that can be switched on, each in the shell around the real code, to see that they are
//! noticed.

/// One mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// `apply` takes a plan that was made on an older spec.
    StalePlan,
    /// `apply` takes a user's write on an older version.
    LostUpdate,
    /// A plan's new tasks are made a second time.
    PlanTwice,
    /// Nodes are given up after half the silence.
    HalfSilence,
    /// Agents take any set, also an older one.
    OlderGeneration,
    /// A container is stopped before it has left the balancing.
    StopBeforeRemoval,
    /// A successor starts without waiting for the end of the one before.
    StartAtOnce,
    /// What is not on disk yet counts, and nobody hurries to get it there.
    CountUnflushed,
    /// A write is acknowledged when the leader has it.
    AckEarly,
    /// Reports are acknowledged although they could not be committed.
    ForgetReports,
    /// An agent that lost its records does not sweep away what forgotten tasks left.
    NoSweep,
    /// An agent forgets what it has sent when a session breaks.
    NoResend,
    /// A manager answers reads without asking the others.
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
