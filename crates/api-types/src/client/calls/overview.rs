//! The endpoints of the problem list and the overview. Docker lacks them.

use crate::{
    client::call::{Call, Client},
    wire,
};

impl Client {
    /// Returns the problems of `stack`, or all problems if it is empty.
    pub fn problems(&self, stack: &str) -> Call<Vec<wire::Problem>> {
        let call = self.get(&["swarm", "problems"]);
        call.query("stack", stack).decode()
    }

    pub fn overview(&self, query: &wire::OverviewQuery) -> Call<wire::Overview> {
        let tables: Vec<&str> = query.tables.iter().map(|table| table.as_str()).collect();
        let number = |value: u64| match value {
            0 => String::new(),
            _ => value.to_string(),
        };
        self.get(&["swarm", "overview"])
            .query("tables", tables.join(","))
            .query("stack", &query.stack)
            .query("service", &query.service)
            .query("node", &query.node)
            .query("search", &query.search)
            .query("sort", &query.sort)
            .query("offset", number(query.offset))
            .query("limit", number(query.limit))
            .query("after", &query.after)
            .flag("details", query.details)
            .decode()
    }
}
