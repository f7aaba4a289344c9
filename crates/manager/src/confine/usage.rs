//! Finds the exceptions with which a token could deploy a stack's services as they are.

use std::collections::BTreeSet;

use shoal_types::Allow;

use super::Confinement;
use crate::State;

impl Confinement<'_> {
    /// Returns `None` if only an administrator could deploy one of the services.
    pub fn missing_for_stack(self, state: &State) -> Option<BTreeSet<Allow>> {
        let mut missing = BTreeSet::new();
        for service in state
            .services_in_stack(self.stack)
            .filter(|own| !own.spec.is_one_off())
        {
            match self.exhaustively(|token| token.service(state, &service.spec)) {
                Ok(()) => {}
                Err(refusal) if refusal.missing.is_empty() => return None,
                Err(refusal) => missing.extend(refusal.missing),
            }
        }
        Some(missing)
    }
}
