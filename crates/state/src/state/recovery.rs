//! Queries on the recovery that created the cluster.

use shoal_types::object::Recovery;

use super::State;

impl State {
    /// Returns the recovery, if the cluster's objects come from a backup.
    pub fn recovery(&self) -> Option<&Recovery> {
        self.cluster()?.extensions.recovery.as_deref()
    }

    /// See [`Recovery::is_drill`].
    pub fn is_drill(&self) -> bool {
        self.recovery().is_some_and(|recovery| recovery.is_drill)
    }

    /// See [`Recovery::is_importing`].
    pub fn is_importing(&self) -> bool {
        self.recovery()
            .is_some_and(|recovery| recovery.is_importing)
    }
}
