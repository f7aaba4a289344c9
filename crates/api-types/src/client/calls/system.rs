//! The endpoints that describe a daemon, and `login`.

use crate::{
    client::{
        call::{Call, Client},
        options::EventOptions,
        stream::JsonStream,
    },
    wire,
};

impl Client {
    pub fn version(&self) -> Call<wire::VersionInfo> {
        self.get(&["version"]).decode()
    }

    pub fn info(&self) -> Call<wire::Info> {
        self.get(&["info"]).decode()
    }

    /// Compares the node's kernel state with its desired state. Docker lacks this endpoint.
    pub fn doctor(&self) -> Call<wire::Diagnosis> {
        self.get(&["doctor"]).decode()
    }

    pub fn disk_usage(&self) -> Call<wire::DiskUsage> {
        self.get(&["system", "df"]).decode()
    }

    pub fn events(&self, options: &EventOptions) -> Call<JsonStream<wire::Event>> {
        let call = self.get(&["events"]).query("since", &options.since);
        call.query("until", &options.until)
            .query("after", &options.after)
            .filters(&options.filters)
            .lines()
    }

    pub fn login(&self, credentials: &wire::RegistryAuth) -> Call<wire::LoggedIn> {
        self.post(&["auth"]).json(credentials).decode()
    }
}
