//! The endpoints of the API, with their request and response types. Optional query parameters are added to the returned [`Call`].

use base64::{Engine, engine::general_purpose::STANDARD};
use futures_util::{FutureExt, future};
use http::Method;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    call::{Call, Client, Response, collect},
    connection::Hijacked,
    editable::Editable,
    options::{DataKind, EventOptions, Filters, LogOptions},
    stream::{ByteStream, JsonStream, LogFrames, PendingExit},
};
use crate::wire::{self, json};

/// The system.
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
            .filters(&options.filters)
            .lines()
    }

    pub fn login(&self, credentials: &wire::RegistryAuth) -> Call<wire::LoggedIn> {
        self.post(&["auth"]).json(credentials).decode()
    }
}

/// The swarm and its nodes.
impl Client {
    /// Returns the ID of the node.
    pub fn init_swarm(&self, request: &wire::InitRequest) -> Call<String> {
        self.post(&["swarm", "init"]).json(request).decode()
    }

    pub fn join_swarm(&self, request: &wire::JoinRequest) -> Call<()> {
        self.post(&["swarm", "join"]).json(request)
    }

    pub fn leave_swarm(&self, force: bool) -> Call<()> {
        self.post(&["swarm", "leave"]).flag("force", force)
    }

    pub fn swarm(&self) -> Call<wire::Swarm> {
        self.get(&["swarm"]).decode()
    }

    pub fn edit_swarm(&self) -> Call<Editable<wire::Swarm>> {
        self.swarm().editable()
    }

    pub fn update_swarm(&self, swarm: &Editable<wire::Swarm>) -> Call<()> {
        self.update(&["swarm", "update"], swarm.version, &swarm.modified_spec())
    }

    pub fn unlock_key(&self) -> Call<wire::UnlockKey> {
        self.get(&["swarm", "unlockkey"]).decode()
    }

    pub fn unlock_swarm(&self, key: &wire::UnlockKey) -> Call<()> {
        self.post(&["swarm", "unlock"]).json(key)
    }

    /// Returns the objects of a deployment that the cluster would refuse. Docker lacks this endpoint.
    pub fn check_deployment(&self, check: &wire::DeploymentCheck) -> Call<wire::DeploymentVerdict> {
        self.post(&["swarm", "check"]).json(check).decode()
    }

    pub fn nodes(&self, filters: &Filters) -> Call<Vec<wire::Node>> {
        self.get(&["nodes"]).filters(filters).decode()
    }

    pub fn node(&self, node: &str) -> Call<wire::Node> {
        self.get(&["nodes", node]).decode()
    }

    pub fn edit_node(&self, node: &str) -> Call<Editable<wire::Node>> {
        self.node(node).editable()
    }

    pub fn update_node(&self, node: &Editable<wire::Node>) -> Call<()> {
        self.update(
            &["nodes", &node.id, "update"],
            node.version,
            &node.modified_spec(),
        )
    }

    pub fn remove_node(&self, node: &str, force: bool) -> Call<()> {
        self.delete(&["nodes", node]).flag("force", force)
    }
}

/// Services and tasks.
impl Client {
    /// Lists services. If `status` is true, each service includes its task counts.
    pub fn services(&self, filters: &Filters, status: bool) -> Call<Vec<wire::Service>> {
        self.get(&["services"])
            .filters(filters)
            .flag("status", status)
            .decode()
    }

    /// Inspects a service. If `defaults` is true, unset fields are filled with their default values.
    pub fn service(&self, service: &str, defaults: bool) -> Call<wire::Service> {
        self.get(&["services", service])
            .flag("insertDefaults", defaults)
            .decode()
    }

    pub fn create_service(
        &self,
        spec: &wire::ServiceSpec,
        auth: Option<&str>,
    ) -> Call<wire::ServiceCreated> {
        self.post(&["services", "create"])
            .json(spec)
            .registry_auth(auth)
            .decode()
    }

    pub fn edit_service(&self, service: &str) -> Call<Editable<wire::Service>> {
        self.service(service, false).editable()
    }

    pub fn update_service(&self, service: &Editable<wire::Service>) -> Call<wire::ServiceUpdated> {
        let path = ["services", &service.id, "update"];
        self.update(&path, service.version, &service.modified_spec())
            .decode()
    }

    /// Replaces the whole spec of `service`. Use [`Self::update_service`] to change a part of it.
    pub fn replace_service(
        &self,
        service: &wire::Service,
        spec: &wire::ServiceSpec,
    ) -> Call<wire::ServiceUpdated> {
        self.update(&["services", &service.id, "update"], service.version, spec)
            .decode()
    }

    /// Starts a run of a scheduled job.
    pub fn run_service(&self, service: &str) -> Call<wire::RunStarted> {
        self.post(&["services", service, "run"]).decode()
    }

    pub fn remove_service(&self, service: &str) -> Call<()> {
        self.delete(&["services", service])
    }

    pub fn service_logs(&self, service: &str, options: &LogOptions) -> Call<LogFrames> {
        self.logs(&["services", service, "logs"], options)
    }

    pub fn tasks(&self, filters: &Filters) -> Call<Vec<wire::Task>> {
        self.get(&["tasks"]).filters(filters).decode()
    }

    pub fn task(&self, task: &str) -> Call<wire::Task> {
        self.get(&["tasks", task]).decode()
    }

    pub fn task_logs(&self, task: &str, options: &LogOptions) -> Call<LogFrames> {
        self.logs(&["tasks", task, "logs"], options)
    }
}

/// Secrets and configs.
impl Client {
    pub fn data_objects(&self, kind: DataKind, filters: &Filters) -> Call<Vec<wire::Secret>> {
        self.get(&[kind.plural()]).filters(filters).decode()
    }

    pub fn data_object(&self, kind: DataKind, name: &str) -> Call<wire::Secret> {
        self.get(&[kind.plural(), name]).decode()
    }

    pub fn create_data_object(
        &self,
        kind: DataKind,
        spec: &wire::SecretSpec,
    ) -> Call<wire::Created> {
        self.post(&[kind.plural(), "create"]).json(spec).decode()
    }

    pub fn replace_data_object(
        &self,
        kind: DataKind,
        object: &wire::Secret,
        spec: &wire::SecretSpec,
    ) -> Call<()> {
        self.update(&[kind.plural(), &object.id, "update"], object.version, spec)
    }

    pub fn remove_data_object(&self, kind: DataKind, name: &str) -> Call<()> {
        self.delete(&[kind.plural(), name])
    }
}

/// Networks and volumes.
impl Client {
    pub fn networks(&self, filters: &Filters) -> Call<Vec<wire::NetworkInspect>> {
        self.get(&["networks"]).filters(filters).decode()
    }

    pub fn network(&self, network: &str) -> Call<wire::NetworkInspect> {
        self.get(&["networks", network]).decode()
    }

    pub fn create_network(&self, request: &wire::NetworkCreate) -> Call<wire::NetworkCreated> {
        self.post(&["networks", "create"]).json(request).decode()
    }

    pub fn connect_network(&self, network: &str, request: &wire::NetworkConnect) -> Call<()> {
        self.post(&["networks", network, "connect"]).json(request)
    }

    pub fn disconnect_network(&self, network: &str, request: &wire::NetworkDisconnect) -> Call<()> {
        self.post(&["networks", network, "disconnect"])
            .json(request)
    }

    pub fn remove_network(&self, network: &str) -> Call<()> {
        self.delete(&["networks", network])
    }

    pub fn prune_networks(&self, filters: &Filters) -> Call<wire::NetworksPruned> {
        self.post(&["networks", "prune"]).filters(filters).decode()
    }

    pub fn volumes(&self, filters: &Filters) -> Call<wire::VolumeList> {
        self.get(&["volumes"]).filters(filters).decode()
    }

    pub fn volume(&self, volume: &str) -> Call<wire::Volume> {
        self.get(&["volumes", volume]).decode()
    }

    pub fn create_volume(&self, request: &wire::VolumeCreate) -> Call<wire::Volume> {
        self.post(&["volumes", "create"]).json(request).decode()
    }

    pub fn remove_volume(&self, volume: &str, force: bool) -> Call<()> {
        self.delete(&["volumes", volume]).flag("force", force)
    }

    /// With `pause`, the containers that write to the volume are paused until the archive ends. Docker lacks this endpoint.
    pub fn export_volume(&self, volume: &str, pause: bool) -> Call<ByteStream> {
        self.get(&["volumes", volume, "export"])
            .flag("pause", pause)
            .bytes()
    }

    /// Attach the archive with [`Call::tar`]. Docker lacks this endpoint.
    pub fn import_volume(&self, volume: &str) -> Call<()> {
        self.post(&["volumes", volume, "import"])
    }

    /// Lists the named volumes of all nodes. Docker lacks the endpoints below `/swarm/volumes`.
    pub fn swarm_volumes(&self, filters: &Filters) -> Call<Vec<wire::SwarmVolume>> {
        self.get(&["swarm", "volumes"]).filters(filters).decode()
    }

    pub fn swarm_volume(&self, volume: &str) -> Call<wire::SwarmVolume> {
        self.get(&["swarm", "volumes", volume]).decode()
    }

    /// Starts a move. [`Self::swarm_volume`] shows its progress.
    pub fn move_volume(&self, volume: &str, node: &str) -> Call<()> {
        self.post(&["swarm", "volumes", volume, "move"])
            .query("node", node)
    }

    pub fn set_volume_home(&self, volume: &str, node: &str) -> Call<()> {
        self.post(&["swarm", "volumes", volume, "home"])
            .query("node", node)
    }

    pub fn release_volume(&self, volume: &str) -> Call<()> {
        self.post(&["swarm", "volumes", volume, "release"])
    }

    pub fn prune_volumes(&self, filters: &Filters) -> Call<wire::VolumesPruned> {
        self.post(&["volumes", "prune"]).filters(filters).decode()
    }
}

/// Images and builds.
impl Client {
    pub fn images(&self, filters: &Filters) -> Call<Vec<wire::ImageSummary>> {
        self.get(&["images", "json"]).filters(filters).decode()
    }

    pub fn image(&self, image: &str) -> Call<wire::ImageInspect> {
        self.get(&["images", image, "json"]).decode()
    }

    pub fn image_history(&self, image: &str) -> Call<Vec<wire::History>> {
        self.get(&["images", image, "history"]).decode()
    }

    pub fn search_images(&self, term: &str) -> Call<Vec<wire::SearchResult>> {
        self.get(&["images", "search"]).query("term", term).decode()
    }

    /// Looks an image up in its registry without pulling it.
    pub fn distribution(&self, image: &str, auth: Option<&str>) -> Call<wire::Distribution> {
        self.get(&["distribution", image, "json"])
            .registry_auth(auth)
            .decode()
    }

    pub fn pull_image(&self, image: &str, auth: Option<&str>) -> Call<JsonStream<wire::Progress>> {
        let call = self.post(&["images", "create"]).query("fromImage", image);
        call.registry_auth(auth).lines()
    }

    pub fn push_image(&self, image: &str, auth: Option<&str>) -> Call<JsonStream<wire::Progress>> {
        self.post(&["images", image, "push"])
            .registry_auth(auth)
            .lines()
    }

    /// Imports an image from `source`, which is a URL, or `-` for an archive that is attached with [`Call::tar`].
    pub fn import_image(&self, source: &str) -> Call<JsonStream<wire::Progress>> {
        self.post(&["images", "create"])
            .query("fromSrc", source)
            .lines()
    }

    /// Loads images from an archive. Attach the archive with [`Call::tar`].
    pub fn load_images(&self) -> Call<JsonStream<wire::Progress>> {
        self.post(&["images", "load"]).lines()
    }

    pub fn save_images(&self, images: &[String]) -> Call<ByteStream> {
        if let [image] = images {
            return self.get(&["images", image, "get"]).bytes();
        }
        let call = self.get(&["images", "get"]).bytes();
        images
            .iter()
            .fold(call, |call, image| call.query("names", image))
    }

    pub fn tag_image(&self, image: &str, repository: &str, tag: &str) -> Call<()> {
        self.post(&["images", image, "tag"])
            .query("repo", repository)
            .query("tag", tag)
    }

    /// Copies an image from another node to the manager.
    pub fn share_image(&self, image: &str, node: &str) -> Call<()> {
        self.post(&["images", image, "share"]).query("from", node)
    }

    pub fn remove_image(&self, image: &str, force: bool) -> Call<Vec<wire::DeleteItem>> {
        self.delete(&["images", image])
            .flag("force", force)
            .decode()
    }

    pub fn prune_images(&self, filters: &Filters) -> Call<wire::ImagesPruned> {
        self.post(&["images", "prune"]).filters(filters).decode()
    }

    pub fn prune_builds(&self, all: bool, filters: &Filters) -> Call<wire::BuildsPruned> {
        self.post(&["build", "prune"])
            .flag("all", all)
            .filters(filters)
            .decode()
    }

    /// Opens the connection on which builds request files and credentials from this client. The daemon caches the files of
    /// sessions with the same `shared_key`.
    pub fn build_session(&self, id: &str, shared_key: &str) -> Call<Hijacked> {
        self.post(&["session"])
            .header("x-docker-expose-session-uuid", id)
            .header("x-docker-expose-session-sharedkey", shared_key)
            .upgrade("h2c")
    }

    /// Opens a gRPC connection to the builder.
    pub fn build_control(&self) -> Call<Hijacked> {
        self.post(&["grpc"]).upgrade("h2c")
    }
}

/// The fields of `HostConfig` that are sent in an update: Docker's `Resources`, and the restart policy.
const UPDATE_FIELDS: &str = "CpuShares Memory NanoCpus CgroupParent BlkioWeight BlkioWeightDevice BlkioDeviceReadBps \
    BlkioDeviceWriteBps BlkioDeviceReadIOps BlkioDeviceWriteIOps CpuPeriod CpuQuota CpuRealtimePeriod CpuRealtimeRuntime \
    CpusetCpus CpusetMems Devices DeviceCgroupRules DeviceRequests MemoryReservation MemorySwap MemorySwappiness \
    OomKillDisable PidsLimit Ulimits CpuCount CpuPercent IOMaximumIOps IOMaximumBandwidth RestartPolicy";

/// Containers.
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
        call.read_with(|response| future::ok(PendingExit(response)).boxed())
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
        call.read_with(|response| {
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
}

impl Client {
    fn get(&self, path: &[&str]) -> Call<()> {
        self.call(Method::GET, path)
    }

    fn post(&self, path: &[&str]) -> Call<()> {
        self.call(Method::POST, path)
    }

    fn delete(&self, path: &[&str]) -> Call<()> {
        self.call(Method::DELETE, path)
    }

    fn update(&self, path: &[&str], version: wire::Version, spec: &impl Serialize) -> Call<()> {
        self.post(path)
            .query("version", version.index.to_string())
            .json(spec)
    }

    fn archive(&self, method: Method, container: &str, path: &str) -> Call<()> {
        self.call(method, &["containers", container, "archive"])
            .query("path", path)
    }

    fn logs(&self, path: &[&str], options: &LogOptions) -> Call<LogFrames> {
        self.get(path)
            .flag("stdout", options.stdout)
            .flag("stderr", options.stderr)
            .flag("follow", options.follow)
            .flag("timestamps", options.timestamps)
            .flag("details", options.details)
            .query("since", &options.since)
            .query("until", &options.until)
            .query("tail", &options.tail)
            .read_with(|response| future::ok(LogFrames::new(response)).boxed())
    }
}

impl<T: Serialize + DeserializeOwned + 'static> Call<T> {
    fn editable(self) -> Call<Editable<T>> {
        self.read_with(|response| {
            async { Ok(Editable::decode(&collect(response).await?)?) }.boxed()
        })
    }
}

impl Call<()> {
    fn lines<T: DeserializeOwned + 'static>(self) -> Call<JsonStream<T>> {
        self.read_with(|response| future::ok(JsonStream::new(response)).boxed())
    }

    fn bytes(self) -> Call<ByteStream> {
        self.read_with(|response| future::ok(ByteStream::new(response)).boxed())
    }
}

fn path_stat(response: &Response) -> Option<wire::PathStat> {
    let header = response.headers().get("x-docker-container-path-stat")?;
    json::from_slice(&STANDARD.decode(header).ok()?).ok()
}
