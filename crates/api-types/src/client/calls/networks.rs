//! The endpoints of networks.

use crate::{
    client::{
        call::{Call, Client},
        options::Filters,
    },
    wire,
};

impl Client {
    pub fn networks(&self, filters: &Filters) -> Call<Vec<wire::NetworkInspect>> {
        self.get(&["networks"]).filters(filters).decode()
    }

    pub fn network(&self, network: &str) -> Call<wire::NetworkInspect> {
        self.get(&["networks", network]).decode()
    }

    pub fn create_network(&self, request: &wire::NetworkCreate) -> Call<wire::NetworkCreated> {
        self.post(&["networks", "create"]).json(request).decode()
    }

    pub fn connect_network(&self, network: &str, request: &wire::NetworkConnect) -> Call<()> {
        self.post(&["networks", network, "connect"]).json(request)
    }

    pub fn disconnect_network(&self, network: &str, request: &wire::NetworkDisconnect) -> Call<()> {
        self.post(&["networks", network, "disconnect"])
            .json(request)
    }

    pub fn remove_network(&self, network: &str) -> Call<()> {
        self.delete(&["networks", network])
    }

    pub fn prune_networks(&self, filters: &Filters) -> Call<wire::NetworksPruned> {
        self.post(&["networks", "prune"]).filters(filters).decode()
    }
}
