//! The endpoints of projects that follow Git or images. Docker lacks them.

use crate::{
    client::call::{Call, Client},
    wire::{FollowKeys, FollowRequest, FollowStatus, Forge, ForgeSpec, SyncRequest, UpdateResult},
};

impl Client {
    pub fn forges(&self) -> Call<Vec<Forge>> {
        self.get(&["swarm", "forges"]).decode()
    }

    /// Tests the token, and stores it.
    pub fn add_forge(&self, spec: &ForgeSpec) -> Call<Forge> {
        self.post(&["swarm", "forges"]).json(spec).decode()
    }

    pub fn remove_forge(&self, url: &str) -> Call<()> {
        self.delete(&["swarm", "forges"]).query("url", url)
    }

    pub fn follow_status(&self, stack: &str) -> Call<FollowStatus> {
        self.get(&["swarm", "stacks", stack, "follow"]).decode()
    }

    pub fn follow_keys(&self, stack: &str, request: &FollowRequest) -> Call<FollowKeys> {
        self.post(&["swarm", "stacks", stack, "follow", "keys"])
            .json(request)
            .decode()
    }

    pub fn plan_follow(&self, stack: &str, request: &FollowRequest) -> Call<UpdateResult> {
        self.post(&["swarm", "stacks", stack, "follow", "plan"])
            .json(request)
            .decode()
    }

    pub fn follow(&self, stack: &str, request: &FollowRequest) -> Call<FollowStatus> {
        self.post(&["swarm", "stacks", stack, "follow"])
            .json(request)
            .decode()
    }

    /// Polls the repository now. It does not wait for the deployment.
    pub fn sync_project(&self, stack: &str, request: &SyncRequest) -> Call<FollowStatus> {
        self.post(&["swarm", "stacks", stack, "sync"])
            .json(request)
            .decode()
    }

    /// Plans the deployment of the newest commit of a followed project.
    pub fn plan_sync(&self, stack: &str) -> Call<UpdateResult> {
        self.post(&["swarm", "stacks", stack, "sync", "plan"])
            .decode()
    }

    /// Stores the project's login for `registry`. `auth` is a value of `X-Registry-Auth`.
    pub fn store_login(&self, stack: &str, registry: &str, auth: &str) -> Call<()> {
        self.post(&["swarm", "stacks", stack, "logins", registry])
            .registry_auth(Some(auth))
    }

    pub fn remove_login(&self, stack: &str, registry: &str) -> Call<()> {
        self.delete(&["swarm", "stacks", stack, "logins", registry])
    }

    pub fn unfollow(&self, stack: &str) -> Call<()> {
        self.delete(&["swarm", "stacks", stack, "follow"])
    }
}
