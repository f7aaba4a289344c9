//! The endpoints of sampled usage. Docker lacks them.

use shoal_types::wire::Period;

use crate::{
    client::call::{Call, Client},
    wire,
};

impl Client {
    pub fn container_history(&self, id: &str, period: Period) -> Call<wire::UsageHistory> {
        self.usage_history(&["containers", id, "history"], period)
    }

    /// Returns the sum over the service's tasks, including ended ones whose containers still exist.
    pub fn service_history(&self, id: &str, period: Period) -> Call<wire::UsageHistory> {
        self.usage_history(&["services", id, "history"], period)
    }

    pub fn service_usage(&self, id: &str) -> Call<wire::ServiceUsage> {
        self.get(&["services", id, "usage"]).decode()
    }

    fn usage_history(&self, path: &[&str], period: Period) -> Call<wire::UsageHistory> {
        let period = match period {
            Period::Hour => "hour",
            Period::Day => "day",
        };
        self.get(path).query("period", period).decode()
    }
}
