//! The endpoints of containers and execs.

use base64::{Engine, engine::general_purpose::STANDARD};
use futures_util::{FutureExt, future};
use http::Method;
use serde_json::Value;

use crate::{
    client::{
        call::{Call, Client, Response},
        connection::Hijacked,
        options::{Filters, LogOptions},
        stream::{ByteStream, JsonStream, LogFrames, PendingExit},
    },
    wire::{self, json},
};

/// The fields of `HostConfig` that are sent in an update: Docker's `Resources`, and the restart policy.
const UPDATE_FIELDS: &str = "CpuShares Memory NanoCpus CgroupParent BlkioWeight BlkioWeightDevice BlkioDeviceReadBps \
    BlkioDeviceWriteBps BlkioDeviceReadIOps BlkioDeviceWriteIOps CpuPeriod CpuQuota CpuRealtimePeriod CpuRealtimeRuntime \
    CpusetCpus CpusetMems Devices DeviceCgroupRules DeviceRequests MemoryReservation MemorySwap MemorySwappiness \
    OomKillDisable PidsLimit Ulimits CpuCount CpuPercent IOMaximumIOps IOMaximumBandwidth RestartPolicy";

impl Client {
    /// With `all`, includes stopped containers.
    pub fn containers(&self, all: bool) -> Call<Vec<wire::ContainerSummary>> {
        self.get(&["containers", "json"]).flag("all", all).decode()
    }

    pub fn container(&self, container: &str) -> Call<wire::ContainerInspect> {
        self.get(&["containers", container, "json"]).decode()
    }

    pub fn create_container(
        &self,
        config: &wire::ContainerConfig,
        rest: &wire::ContainerCreate,
    ) -> Call<wire::ContainerCreated> {
        let mut body = json::to_value(config);
        if let (Some(body), Value::Object(rest)) = (body.as_object_mut(), json::to_value(rest)) {
            body.extend(rest);
        }
        self.post(&["containers", "create"]).json(&body).decode()
    }

    /// Changes the resource limits and the restart policy. Other fields of `host` are ignored.
    pub fn update_container(
        &self,
        container: &str,
        host: &wire::HostConfig,
    ) -> Call<wire::ContainerUpdated> {
        let mut host = json::to_value(host);
        let body: Value = UPDATE_FIELDS
            .split(' ')
            .map(|key| (key, host[key].take()))
            .collect();
        self.post(&["containers", container, "update"])
            .json(&body)
            .decode()
    }

    /// `action` is `start`, `stop`, `restart`, `kill`, `pause`, `unpause`, `rename` or `resize`.
    pub fn container_action(&self, container: &str, action: &str) -> Call<()> {
        self.post(&["containers", container, action])
    }

    pub fn wait_container(&self, container: &str) -> Call<PendingExit> {
        let call = self.post(&["containers", container, "wait"]);
        call.stream_with(|response| future::ok(PendingExit(response)).boxed())
    }

    pub fn attach_container(&self, container: &str) -> Call<Hijacked> {
        self.post(&["containers", container, "attach"])
            .flag("stream", true)
            .upgrade("tcp")
    }

    pub fn remove_container(&self, container: &str) -> Call<()> {
        self.delete(&["containers", container])
    }

    pub fn prune_containers(&self, filters: &Filters) -> Call<wire::ContainersPruned> {
        self.post(&["containers", "prune"])
            .filters(filters)
            .decode()
    }

    pub fn container_logs(&self, container: &str, options: &LogOptions) -> Call<LogFrames> {
        self.logs(&["containers", container, "logs"], options)
    }

    pub fn container_stats(&self, container: &str) -> Call<wire::Stats> {
        self.get(&["containers", container, "stats"])
            .query("stream", "0")
            .decode()
    }

    /// Streams one sample per second.
    pub fn follow_container_stats(&self, container: &str) -> Call<JsonStream<wire::Stats>> {
        self.get(&["containers", container, "stats"])
            .query("stream", "1")
            .lines()
    }

    pub fn container_processes(&self, container: &str, ps_args: &str) -> Call<wire::TopList> {
        self.get(&["containers", container, "top"])
            .query("ps_args", ps_args)
            .decode()
    }

    pub fn container_changes(&self, container: &str) -> Call<Vec<wire::FilesystemChange>> {
        self.get(&["containers", container, "changes"]).decode()
    }

    pub fn export_container(&self, container: &str) -> Call<ByteStream> {
        self.get(&["containers", container, "export"]).bytes()
    }

    pub fn commit_container(&self, container: &str) -> Call<wire::Committed> {
        self.post(&["commit"])
            .query("container", container)
            .decode()
    }

    pub fn stat_path(&self, container: &str, path: &str) -> Call<Option<wire::PathStat>> {
        let call = self.archive(Method::HEAD, container, path);
        call.read_with(|response| future::ok(path_stat(&response)).boxed())
    }

    /// Returns information about `path`, and a tar archive of it.
    pub fn download_path(
        &self,
        container: &str,
        path: &str,
    ) -> Call<(Option<wire::PathStat>, ByteStream)> {
        let call = self.archive(Method::GET, container, path);
        call.stream_with(|response| {
            future::ok((path_stat(&response), ByteStream::new(response))).boxed()
        })
    }

    /// Extracts an archive into `directory`. Attach the archive with [`Call::tar`].
    pub fn upload_to(&self, container: &str, directory: &str) -> Call<()> {
        self.archive(Method::PUT, container, directory)
    }

    pub fn create_exec(
        &self,
        container: &str,
        request: &wire::ExecCreate,
    ) -> Call<wire::ExecCreated> {
        self.post(&["containers", container, "exec"])
            .json(request)
            .decode()
    }

    pub fn start_exec(&self, exec: &str, request: &wire::ExecStart) -> Call<()> {
        self.post(&["exec", exec, "start"]).json(request)
    }

    /// Starts an exec and connects to its streams.
    pub fn attach_exec(&self, exec: &str, request: &wire::ExecStart) -> Call<Hijacked> {
        self.start_exec(exec, request).upgrade("tcp")
    }

    pub fn resize_exec(&self, exec: &str) -> Call<()> {
        self.post(&["exec", exec, "resize"])
    }

    pub fn exec(&self, exec: &str) -> Call<wire::ExecInspect> {
        self.get(&["exec", exec, "json"]).decode()
    }

    fn archive(&self, method: Method, container: &str, path: &str) -> Call<()> {
        self.call(method, &["containers", container, "archive"])
            .query("path", path)
    }
}

fn path_stat(response: &Response) -> Option<wire::PathStat> {
    let header = response.headers().get("x-docker-container-path-stat")?;
    json::from_slice(&STANDARD.decode(header).ok()?).ok()
}
