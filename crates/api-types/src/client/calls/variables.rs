//! The stored variables of a stack.

use crate::{
    client::{Call, Client},
    wire,
};

impl Client {
    pub fn variables(&self, stack: &str) -> Call<Vec<wire::Variable>> {
        let call = self.get(&["swarm", "variables"]);
        call.query("stack", stack).decode()
    }

    /// Returns the variables that `update` would result in. The IDs of new values are temporary.
    pub fn check_variables(
        &self,
        stack: &str,
        update: &wire::VariableUpdate,
    ) -> Call<Vec<wire::Variable>> {
        let call = self.post(&["swarm", "variables", "check"]);
        call.query("stack", stack).json(update).decode()
    }

    /// Applies all changes or none, and returns the stack's variables. It updates no service.
    pub fn update_variables(
        &self,
        stack: &str,
        update: &wire::VariableUpdate,
    ) -> Call<Vec<wire::Variable>> {
        let call = self.post(&["swarm", "variables", "update"]);
        call.query("stack", stack).json(update).decode()
    }
}
