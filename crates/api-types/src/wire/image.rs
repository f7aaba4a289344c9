//! Images and the registry (moby `api/types/{image,registry}`, `pkg/jsonmessage`).

use std::collections::BTreeMap;

use super::{
    common::{Map, object},
    service::HealthConfig,
    time::Time,
};

object! {
    /// An image in `GET /images/json`.
    ImageSummary {
        containers: i64 = "Containers";
        /// Seconds since the epoch.
        created: i64 = "Created";
        id: String = "Id";
        labels: Option<Map> = "Labels";
        parent_id: String = "ParentId";
        repo_digests: Vec<String> = "RepoDigests";
        repo_tags: Vec<String> = "RepoTags";
        /// The value is -1 if the size was not computed.
        shared_size: i64 = "SharedSize";
        size: i64 = "Size";
        /// The same as `size`, for clients of API versions before 1.44.
        virtual_size: i64 = "VirtualSize" omitempty;
    }

    ImageInspect {
        id: String = "Id";
        repo_tags: Vec<String> = "RepoTags";
        repo_digests: Vec<String> = "RepoDigests";
        parent: String = "Parent";
        comment: String = "Comment";
        created: Time = "Created";
        docker_version: String = "DockerVersion";
        author: String = "Author";
        config: ImageConfig = "Config";
        architecture: String = "Architecture";
        variant: String = "Variant" omitempty;
        os: String = "Os";
        os_version: String = "OsVersion" omitempty;
        size: i64 = "Size";
        virtual_size: i64 = "VirtualSize" omitempty;
        graph_driver: DriverData = "GraphDriver";
        root_fs: RootFs = "RootFS";
        metadata: ImageMetadata = "Metadata";
    }

    /// The defaults for containers of an image.
    ImageConfig {
        hostname: String = "Hostname";
        domainname: String = "Domainname";
        user: String = "User";
        attach_stdin: bool = "AttachStdin";
        attach_stdout: bool = "AttachStdout";
        attach_stderr: bool = "AttachStderr";
        exposed_ports: BTreeMap<String, Empty> = "ExposedPorts" omitempty;
        tty: bool = "Tty";
        open_stdin: bool = "OpenStdin";
        stdin_once: bool = "StdinOnce";
        env: Option<Vec<String>> = "Env";
        #[serde(deserialize_with = "super::json::words")]
        cmd: Option<Vec<String>> = "Cmd";
        healthcheck: Option<HealthConfig> = "Healthcheck" omitempty;
        image: String = "Image";
        volumes: Option<BTreeMap<String, Empty>> = "Volumes";
        working_dir: String = "WorkingDir";
        #[serde(deserialize_with = "super::json::words")]
        entrypoint: Option<Vec<String>> = "Entrypoint";
        on_build: Option<Vec<String>> = "OnBuild";
        labels: Option<Map> = "Labels";
        stop_signal: String = "StopSignal" omitempty;
        /// The timeout in seconds. This field is set for containers, but not for images.
        stop_timeout: Option<i64> = "StopTimeout" omitempty;
        shell: Vec<String> = "Shell" omitempty;
    }

    /// An empty JSON object, `{}`.
    Empty {}

    DriverData {
        data: Option<Map> = "Data";
        name: String = "Name";
    }

    RootFs {
        kind: String = "Type";
        layers: Vec<String> = "Layers" omitempty;
    }

    ImageMetadata {
        last_tag_time: Time = "LastTagTime" omitempty;
    }

    History {
        comment: String = "Comment";
        created: i64 = "Created";
        created_by: String = "CreatedBy";
        id: String = "Id";
        size: i64 = "Size";
        tags: Option<Vec<String>> = "Tags";
    }

    /// The response to `POST /auth`.
    LoggedIn {
        status: String = "Status";
        identity_token: String = "IdentityToken";
    }

    BuildsPruned {
        deleted: Option<Vec<String>> = "CachesDeleted";
        reclaimed: u64 = "SpaceReclaimed";
    }

    ContainersPruned {
        deleted: Option<Vec<String>> = "ContainersDeleted";
        reclaimed: u64 = "SpaceReclaimed";
    }

    ImagesPruned {
        deleted: Option<Vec<DeleteItem>> = "ImagesDeleted";
        reclaimed: u64 = "SpaceReclaimed";
    }

    /// One step of an image removal. Exactly one field is set.
    DeleteItem {
        deleted: String = "Deleted" omitempty;
        untagged: String = "Untagged" omitempty;
    }

    /// `GET /distribution/{name}/json`.
    Distribution {
        descriptor: Descriptor = "Descriptor";
        platforms: Option<Vec<OciPlatform>> = "Platforms";
        /// Shoal's addition: the image is in the cluster instead of a registry, and the digest is its ID.
        is_cluster_image: bool = "ClusterImage" omitempty;
    }

    /// The hostnames of the nodes that keep a service's cluster image.
    ImageCopies {
        present: Vec<String> = "Present";
        /// The nodes that are fetching a copy.
        pending: Vec<String> = "Pending";
        /// The nodes that failed to fetch a copy, or whose copy is damaged.
        failed: Vec<String> = "Failed";
    }

    Descriptor {
        media_type: String = "mediaType";
        digest: String = "digest";
        size: i64 = "size";
    }

    OciPlatform {
        architecture: String = "architecture";
        os: String = "os";
        os_version: String = "os.version" omitempty;
        os_features: Vec<String> = "os.features" omitempty;
        variant: String = "variant" omitempty;
    }

    /// One object of a pull, load, import or build stream.
    Progress {
        stream: String = "stream" omitempty;
        status: String = "status" omitempty;
        progress_detail: Option<ProgressDetail> = "progressDetail" omitempty;
        /// A rendered progress bar, for clients that do not draw their own.
        progress: String = "progress" omitempty;
        id: String = "id" omitempty;
        error_detail: Option<ProgressError> = "errorDetail" omitempty;
        /// Same text as in `error_detail`.
        error: String = "error" omitempty;
        aux: Option<serde_json::Value> = "aux" omitempty;
    }

    /// Current and total bytes; `{}` for a step without progress.
    ProgressDetail {
        current: i64 = "current" omitempty;
        total: i64 = "total" omitempty;
    }

    ProgressError {
        code: i64 = "code" omitempty;
        message: String = "message" omitempty;
    }

    /// A repository in a registry's search results.
    SearchResult {
        star_count: i64 = "star_count";
        is_official: bool = "is_official";
        name: String = "name";
        is_automated: bool = "is_automated";
        description: String = "description";
    }

    /// The content of `X-Registry-Auth`.
    RegistryAuth {
        username: String = "username" omitempty;
        password: String = "password" omitempty;
        auth: String = "auth" omitempty;
        server_address: String = "serveraddress" omitempty;
        identity_token: String = "identitytoken" omitempty;
        registry_token: String = "registrytoken" omitempty;
    }
}

impl Progress {
    /// Creates the error object that ends a stream if the operation fails after the response headers were sent.
    pub fn failure(message: impl Into<String>) -> Self {
        let message = shoal_types::text::without_error_numbers(&message.into());
        Self {
            error_detail: Some(ProgressError {
                code: 0,
                message: message.clone(),
            }),
            error: message,
            ..Self::default()
        }
    }
}
