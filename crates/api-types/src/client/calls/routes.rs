//! The endpoints of routes and the router. Docker lacks them.

use crate::{
    client::{
        call::{Call, Client},
        options::Filters,
    },
    wire,
};

impl Client {
    /// The filters are `host`, `service` and `stack`.
    pub fn routes(&self, filters: &Filters) -> Call<Vec<wire::Route>> {
        self.get(&["swarm", "routes"]).filters(filters).decode()
    }

    pub fn router(&self) -> Call<wire::Router> {
        self.get(&["swarm", "router"]).decode()
    }

    pub fn update_router(&self, version: wire::Version, spec: &wire::RouterSpec) -> Call<()> {
        self.update(&["swarm", "router", "update"], version, spec)
    }
}
