//! The endpoints of the team and its logins. Docker lacks them.

use crate::{
    client::call::{Call, Client},
    wire,
};

impl Client {
    pub fn team(&self) -> Call<wire::Team> {
        self.get(&["swarm", "team"]).decode()
    }

    pub fn set_page(&self, spec: &wire::PageSpec) -> Call<()> {
        self.post(&["swarm", "team", "page"]).json(spec)
    }

    pub fn remove_page(&self) -> Call<()> {
        self.delete(&["swarm", "team", "page"])
    }

    pub fn set_provider(&self, spec: &wire::ProviderSpec) -> Call<()> {
        self.post(&["swarm", "team", "provider"]).json(spec)
    }

    pub fn remove_provider(&self) -> Call<()> {
        self.delete(&["swarm", "team", "provider"])
    }

    /// The optional parameters are `replace` and `user`.
    pub fn add_member(&self, spec: &wire::MemberSpec) -> Call<wire::MemberChange> {
        self.post(&["swarm", "members", "create"])
            .json(spec)
            .decode()
    }

    /// Like [`Self::add_member`] with `replace`, but changes nothing.
    pub fn check_member(&self, spec: &wire::MemberSpec) -> Call<wire::MemberChange> {
        self.post(&["swarm", "members", "check"])
            .json(spec)
            .decode()
    }

    pub fn remove_member(&self, name: &str) -> Call<wire::MemberChange> {
        self.delete(&["swarm", "members", name]).decode()
    }

    /// Like [`Self::remove_member`], but changes nothing.
    pub fn member_removal(&self, name: &str) -> Call<wire::MemberChange> {
        self.get(&["swarm", "members", name, "removal"]).decode()
    }

    pub fn create_login(&self) -> Call<wire::LoginCreated> {
        self.post(&["swarm", "login"]).decode()
    }

    /// Ends the login that the client uses.
    pub fn end_login(&self) -> Call<()> {
        self.delete(&["swarm", "login"])
    }
}
