//! The endpoints of access tokens and of the audit log. Docker lacks them.

use crate::{
    client::call::{Call, Client},
    wire,
};

impl Client {
    /// Describes the client's own access.
    pub fn whoami(&self) -> Call<wire::Identity> {
        self.get(&["whoami"]).decode()
    }

    pub fn tokens(&self) -> Call<Vec<wire::Token>> {
        self.get(&["swarm", "tokens"]).decode()
    }

    pub fn create_token(&self, spec: &wire::TokenSpec) -> Call<wire::TokenCreated> {
        let call = self.post(&["swarm", "tokens", "create"]);
        call.json(spec).decode()
    }

    pub fn remove_token(&self, reference: &str) -> Call<()> {
        self.delete(&["swarm", "tokens", reference])
    }

    /// Returns the last `tail` entries of the audit log of `node`, or of the daemon's own node if `node` is empty. The optional
    /// parameters are `since`, `until`, and the filters `object` and `token`.
    pub fn audit(&self, node: &str, tail: u16) -> Call<Vec<wire::AuditEntry>> {
        let call = self.get(&["audit"]).query("node", node);
        call.query("tail", tail.to_string()).decode()
    }

    pub fn api_authority(&self) -> Call<wire::ApiAuthority> {
        self.get(&["swarm", "api-authority"]).decode()
    }
}
