//! The deployments of `shoal deploy` and their leases.

use crate::{
    client::{Call, Client},
    wire,
};

impl Client {
    pub fn deployments(&self, stack: &str) -> Call<wire::Deployments> {
        let call = self.get(&["swarm", "deployments"]);
        call.query("stack", stack).decode()
    }

    /// Makes the leader ask the registries about the images of `stack`.
    pub fn stack_images(&self, stack: &str) -> Call<Vec<wire::ImageStatus>> {
        self.get(&["swarm", "stacks", stack, "images"]).decode()
    }

    pub fn deployment_history(&self, stack: &str) -> Call<wire::DeploymentHistory> {
        let call = self.get(&["swarm", "deployments", "history"]);
        call.query("stack", stack).decode()
    }

    /// Describes the live images of `stack`. Fails if another project cannot take them now.
    pub fn promotion(&self, stack: &str) -> Call<shoal_types::promotion::Promotion> {
        self.get(&["swarm", "stacks", stack, "promotion"]).decode()
    }

    /// Fails with status 409 while another deployment holds the stack's lease.
    pub fn create_lease(&self, spec: &wire::LeaseSpec) -> Call<wire::Created> {
        let call = self.post(&["swarm", "leases", "create"]);
        call.json(spec).decode()
    }

    /// `undoing` is the reason why the holder undoes its deployment, or empty.
    pub fn renew_lease(&self, id: &str, undoing: &str) -> Call<wire::LeaseRenewed> {
        let call = self.post(&["swarm", "leases", id, "renew"]);
        call.query("undoing", undoing).decode()
    }

    /// Requests that the running or unfinished deployment of `stack` is undone. It does not wait.
    pub fn cancel_deployment(&self, stack: &str, request: &wire::CancelRequest) -> Call<()> {
        self.post(&["swarm", "stacks", stack, "cancel"])
            .json(request)
    }

    pub fn abort_tasks(&self, stack: &str, request: &wire::AbortRequest) -> Call<()> {
        self.post(&["swarm", "stacks", stack, "abort"])
            .json(request)
    }

    pub fn release_lease(&self, id: &str, body: &wire::LeaseRelease) -> Call<wire::LeaseReleased> {
        let call = self.post(&["swarm", "leases", id, "release"]);
        call.json(body).decode()
    }
}
