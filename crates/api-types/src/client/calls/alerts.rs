//! The endpoints of alerts. Docker lacks them.

use crate::{
    client::call::{Call, Client},
    wire,
};

impl Client {
    pub fn alerts(&self) -> Call<Vec<wire::Alert>> {
        self.get(&["swarm", "alerts"]).decode()
    }

    pub fn create_alert(&self, spec: &wire::AlertSpec) -> Call<wire::Created> {
        let call = self.post(&["swarm", "alerts", "create"]);
        call.json(spec).decode()
    }

    pub fn remove_alert(&self, name: &str) -> Call<()> {
        self.delete(&["swarm", "alerts", name])
    }

    /// Makes the leader send a test message, and waits for the receiver's response.
    pub fn test_alert(&self, name: &str) -> Call<()> {
        self.post(&["swarm", "alerts", name, "test"])
    }
}
