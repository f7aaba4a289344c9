//! The endpoints of routes and the router. Docker lacks them.

use crate::{
    client::{
        call::{Call, Client},
        editable::Editable,
        options::Filters,
        stream::ByteStream,
    },
    wire,
};

impl Client {
    /// The filters are `host`, `service` and `stack`.
    pub fn routes(&self, filters: &Filters) -> Call<Vec<wire::Route>> {
        self.get(&["swarm", "routes"]).filters(filters).decode()
    }

    /// Asks the leader to order the failed certificate of `host` again, if its limits allow that.
    pub fn retry_certificate(&self, host: &str) -> Call<()> {
        self.post(&["swarm", "routes", "retry"]).query("host", host)
    }

    /// Returns when the routers have the change. It replaces an earlier message and address list.
    pub fn start_maintenance(
        &self,
        stack: &str,
        spec: &wire::MaintenanceSpec,
    ) -> Call<wire::MaintenanceChanged> {
        self.post(&["swarm", "stacks", stack, "maintenance"])
            .json(spec)
            .decode()
    }

    pub fn end_maintenance(&self, stack: &str) -> Call<wire::MaintenanceChanged> {
        self.delete(&["swarm", "stacks", stack, "maintenance"])
            .decode()
    }

    /// Reads the current counters of all routers.
    pub fn stack_responses(&self, stack: &str) -> Call<wire::StackResponses> {
        self.get(&["swarm", "stacks", stack, "responses"]).decode()
    }

    /// Returns the requests of a stack's `services`, or of all. The times are as in a log search.
    pub fn stack_requests(
        &self,
        stack: &str,
        services: &[String],
        since: &str,
        until: &str,
    ) -> Call<wire::ProjectRequests> {
        let mut call = self.get(&["swarm", "stacks", stack, "requests"]);
        for service in services {
            call = call.query("service", service);
        }
        call.query("since", since).query("until", until).decode()
    }

    /// Returns the usage of `stack`, or of all stacks that the caller may read if that is empty.
    pub fn stack_usage(&self, stack: &str, since: &str, until: &str) -> Call<wire::UsageReport> {
        let call = self.get(&["swarm", "usage"]).query("stack", stack);
        call.query("since", since).query("until", until).decode()
    }

    /// Observes the services of a project, and compares them with what they did before.
    pub fn check_stack(&self, stack: &str, request: &wire::ChecksRequest) -> Call<wire::Checks> {
        // Only a request that gives up facts enters the audit log.
        let route = if request.learn && !request.accept.is_empty() {
            "acceptance"
        } else {
            "checks"
        };
        self.post(&["swarm", "stacks", stack, route])
            .json(request)
            .decode()
    }

    pub fn router(&self) -> Call<wire::Router> {
        self.get(&["swarm", "router"]).decode()
    }

    /// Streams the access log of `node`, or of the daemon's own node if `node` is empty.
    pub fn router_logs(&self, node: &str, tail: &str, follow: bool) -> Call<ByteStream> {
        let call = self.get(&["swarm", "router", "logs"]).query("node", node);
        call.query("tail", tail).flag("follow", follow).bytes()
    }

    pub fn edit_router(&self) -> Call<Editable<wire::Router>> {
        self.router().editable()
    }

    pub fn update_router(&self, router: &Editable<wire::Router>) -> Call<wire::RouterUpdated> {
        let path = ["swarm", "router", "update"];
        self.update(&path, router.version, &router.modified_spec())
            .decode()
    }
}
