//! The maintenance mode of stacks, and the responses of their services. Docker lacks these objects.

use std::collections::BTreeMap;

use super::{common::object, time::Time};

object! {
    MaintenanceSpec {
        /// Plain text for the page.
        message: String = "Message";
        /// The addresses and CIDR ranges of the clients that still reach the services.
        allow: Vec<String> = "Allow";
    }

    /// A stack whose routes answer with the maintenance page.
    Maintenance {
        stack: String = "Stack";
        since: Time = "Since";
        message: String = "Message";
        allow: Vec<String> = "Allow";
    }

    MaintenanceChanged {
        /// The stack was in maintenance before the request.
        was_on: bool = "WasOn";
        urls: Vec<String> = "URLs";
        /// The router nodes that are not down, but have not confirmed the change in time.
        unconfirmed: Vec<String> = "Unconfirmed";
        /// What the change does not cover, such as published ports and nodes that are down.
        warnings: Vec<String> = "Warnings";
    }

    /// The responses of a service in the last minute.
    #[derive(Copy)]
    Traffic {
        requests: u64 = "Requests";
        /// The part of `Requests` with a status of 500 or above.
        errors: u64 = "Errors";
        /// The median time until the response head, estimated from a histogram that ends at 10 s.
        p50_ms: f32 = "P50Milliseconds";
        p95_ms: f32 = "P95Milliseconds";
        p99_ms: f32 = "P99Milliseconds";
    }

    /// The routers' counters for the services of one stack.
    StackResponses {
        /// A task of an earlier version was still running before the counters were read.
        has_old_tasks: bool = "HasOldTasks";
        maintenance: bool = "Maintenance";
        /// The routed services that should have a running task, but have none.
        unavailable: Vec<String> = "Unavailable";
        routers: Vec<RouterResponses> = "Routers";
        /// The responses that the routers have reported in the last minute, by service name.
        last_minute: BTreeMap<String, ResponseCounts> = "LastMinute" omitempty;
    }

    RouterResponses {
        /// The ID of the node.
        id: String = "ID";
        hostname: String = "Hostname";
        /// By service name. It is empty if the router did not answer.
        services: BTreeMap<String, ResponseCounts> = "Services";
    }

    /// Counters that start at zero with the node's daemon.
    #[derive(Copy, Eq)]
    ResponseCounts {
        requests: u64 = "Requests";
        /// The part of `Requests` with a status of 500 or above.
        errors: u64 = "Errors";
        /// Further requests, whose client left before the response.
        abandoned: u64 = "Abandoned" omitempty;
    }
}
