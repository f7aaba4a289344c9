//! The search of the cluster's logs.

use futures_util::{FutureExt as _, future};

use crate::{
    client::{Call, Client, JsonStream, LogSearch},
    wire,
};

impl Client {
    /// Unlike other streams, this one uses the shared connection, so that its first line takes
    /// one round trip. Its last entry shows whether it is complete.
    pub fn search_logs(&self, search: &LogSearch) -> Call<JsonStream<wire::LogEntry>> {
        let mut call = self.get(&["swarm", "logs"]).query("stack", &search.stack);
        for service in &search.services {
            call = call.query("service", service);
        }

        let tail = search.tail.map(|lines| lines.to_string());
        let context = search.context.map(|lines| lines.to_string());
        call.query("service-id", &search.service_id)
            .query("task", &search.task)
            .query("replica", &search.replica)
            .query("since", &search.since)
            .query("until", &search.until)
            .query("tail", tail.unwrap_or_default())
            .query("grep", &search.grep)
            .query("context", context.unwrap_or_default())
            .flag("ignore-case", search.ignore_case)
            .flag("follow", search.follow)
            .read_with(|response| future::ok(JsonStream::new(response)).boxed())
    }
}
