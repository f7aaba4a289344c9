//! Alerts. Docker lacks these objects.

use std::collections::BTreeMap;

use shoal_types::object::Sensitive;

use super::{common::object, time::Time};

object! {
    /// The request that creates an alert.
    AlertSpec {
        name: String = "Name";
        url: Sensitive = "URL";
        /// `json` (the default), `slack`, `discord`, `teams`, `text`, `alertmanager` or `heartbeat`.
        format: String = "Format" omitempty;
        /// Limits the alert to the problems of this stack.
        stack: String = "Stack" omitempty;
        /// The nanoseconds between heartbeats, or between repeated messages to Alertmanager.
        /// The default is a minute.
        interval: i64 = "Interval" omitempty;
        /// Additional request headers, by name.
        headers: BTreeMap<String, Sensitive> = "Headers" omitempty;
        /// Also sends the result of each deployment.
        deployments: bool = "Deployments" omitempty;
    }

    Alert {
        id: String = "ID";
        name: String = "Name";
        created_at: Time = "CreatedAt";
        /// The scheme, host and port of the URL. The rest is never returned.
        receiver: String = "Receiver";
        format: String = "Format";
        stack: String = "Stack" omitempty;
        interval: i64 = "Interval" omitempty;
        /// The names of the additional request headers. Their values are never returned.
        header_names: Vec<String> = "HeaderNames" omitempty;
        deployments: bool = "Deployments" omitempty;
        /// The number of current problems that the alert reports.
        firing: usize = "Firing";
        /// The number of notices that the receiver has not accepted yet.
        pending: usize = "Pending";
        failing_since: Option<Time> = "FailingSince" omitempty;
        /// The error of the last delivery, while deliveries keep failing.
        error: String = "Error" omitempty;
    }
}
