//! Services and their specs (moby `api/types/swarm/{service,task,container}.go`).

use shoal_types::object::project::{Held, Hold};

use super::{
    common::{Map, Version, object},
    json::base64_bytes,
    state::{RunState, UpdateState},
    time::Time,
    usage::AutoscaleStatus,
};

object! {
    /// A service as listed and inspected.
    Service {
        id: String = "ID";
        version: Version = "Version";
        created_at: Time = "CreatedAt";
        updated_at: Time = "UpdatedAt";
        spec: ServiceSpec = "Spec";
        previous_spec: Option<ServiceSpec> = "PreviousSpec" omitempty;
        endpoint: Endpoint = "Endpoint";
        update_status: Option<UpdateStatus> = "UpdateStatus" omitempty;
        /// Only present in lists that were requested with `status=true`.
        service_status: Option<ServiceStatus> = "ServiceStatus" omitempty;
        job_status: Option<JobStatus> = "JobStatus" omitempty;
        /// The service is scaled to zero until its routes get a request. Docker lacks this field.
        asleep: bool = "Asleep" omitempty;
        /// Present if a hold of its project affects the service. A `stopped` one has no tasks, an
        /// `unpublished` one has no ports or routes, and a `withdrawn` one has neither. Docker
        /// lacks this field.
        held: Option<Held> = "Held" omitempty;
        /// Present if its project has a hold. Docker lacks this field.
        hold: Option<Hold> = "Hold" omitempty;
        /// Present if the service is autoscaled. Docker lacks this field.
        autoscale: Option<AutoscaleStatus> = "Autoscale" omitempty;
    }

    /// The desired state of a service.
    ServiceSpec {
        name: String = "Name" omitempty;
        labels: Map = "Labels";
        task_template: TaskSpec = "TaskTemplate";
        mode: ServiceMode = "Mode";
        update_config: Option<UpdateConfig> = "UpdateConfig" omitempty;
        rollback_config: Option<UpdateConfig> = "RollbackConfig" omitempty;
        /// The same as `TaskTemplate.Networks`. Clients used this field before API 1.25.
        networks: Vec<NetworkAttachmentConfig> = "Networks" omitempty;
        endpoint_spec: Option<EndpointSpec> = "EndpointSpec" omitempty;
    }

    /// The mode of a service. At most one field is set. If none is set, the mode is `Replicated` with one replica.
    ServiceMode {
        replicated: Option<Replicated> = "Replicated" omitempty;
        global: Option<Global> = "Global" omitempty;
        replicated_job: Option<ReplicatedJob> = "ReplicatedJob" omitempty;
        global_job: Option<Global> = "GlobalJob" omitempty;
    }

    Replicated {
        replicas: Option<u64> = "Replicas" omitempty;
    }

    /// The global mode, which has no options.
    Global {}

    ReplicatedJob {
        max_concurrent: Option<u64> = "MaxConcurrent" omitempty;
        total_completions: Option<u64> = "TotalCompletions" omitempty;
    }

    UpdateConfig {
        parallelism: u64 = "Parallelism";
        /// Nanoseconds.
        delay: i64 = "Delay" omitempty;
        /// `pause`, `continue` or `rollback`.
        failure_action: String = "FailureAction" omitempty;
        /// Nanoseconds.
        monitor: i64 = "Monitor" omitempty;
        #[serde(serialize_with = "super::json::go_float")]
        max_failure_ratio: f32 = "MaxFailureRatio";
        /// `stop-first` or `start-first`.
        order: String = "Order";
    }

    UpdateStatus {
        state: UpdateState = "State" omitempty;
        started_at: Option<Time> = "StartedAt" omitempty;
        completed_at: Option<Time> = "CompletedAt" omitempty;
        message: String = "Message" omitempty;
    }

    ServiceStatus {
        running_tasks: u64 = "RunningTasks";
        desired_tasks: u64 = "DesiredTasks";
        completed_tasks: u64 = "CompletedTasks";
        /// The tasks of a job that have failed and will not be restarted. Docker lacks this field.
        failed_tasks: u64 = "FailedTasks" omitempty;
    }

    JobStatus {
        job_iteration: Version = "JobIteration";
        last_execution: Time = "LastExecution";
        /// Shoal's addition, for a job with a schedule. `JobIteration` is then the number of the newest run.
        schedule: Option<ScheduleStatus> = "Schedule" omitempty;
    }

    ScheduleStatus {
        next_run: Time = "NextRun";
        /// The newest scheduled time that did not start a run.
        last_skipped: Option<Time> = "LastSkipped" omitempty;
        /// Oldest first.
        runs: Vec<JobRun> = "Runs";
    }

    JobRun {
        number: u64 = "Number";
        state: RunState = "State";
        /// Absent if a user started the run.
        scheduled_at: Option<Time> = "ScheduledAt" omitempty;
        started_at: Time = "StartedAt";
        ended_at: Option<Time> = "EndedAt" omitempty;
    }

    /// The response to `POST /services/{id}/registry-auth`.
    RegistryAuthSet {
        changed: bool = "Changed";
    }

    /// The response to `POST /services/{id}/run`.
    RunStarted {
        number: u64 = "Number";
    }

    /// The ports and virtual IPs that were allocated.
    Endpoint {
        spec: EndpointSpec = "Spec";
        ports: Vec<PortConfig> = "Ports" omitempty;
        virtual_ips: Vec<VirtualIp> = "VirtualIPs" omitempty;
    }

    EndpointSpec {
        /// `vip` or `dnsrr`.
        mode: String = "Mode" omitempty;
        ports: Vec<PortConfig> = "Ports" omitempty;
    }

    PortConfig {
        name: String = "Name" omitempty;
        /// `tcp`, `udp` or `sctp`.
        protocol: String = "Protocol" omitempty;
        target_port: u32 = "TargetPort" omitempty;
        published_port: u32 = "PublishedPort" omitempty;
        /// `ingress` or `host`.
        publish_mode: String = "PublishMode" omitempty;
    }

    VirtualIp {
        network_id: String = "NetworkID" omitempty;
        /// The address with the network's prefix length, such as `10.0.0.2/24`. Prometheus requires this form.
        addr: String = "Addr" omitempty;
    }

    /// The response to a create request.
    ServiceCreated {
        id: String = "ID" omitempty;
        warnings: Option<Vec<String>> = "Warnings";
    }

    /// The response to an update request.
    ServiceUpdated {
        warnings: Option<Vec<String>> = "Warnings";
    }

    /// The template for a service's tasks.
    TaskSpec {
        container_spec: Option<ContainerSpec> = "ContainerSpec" omitempty;
        plugin_spec: Option<serde_json::Value> = "PluginSpec" omitempty;
        network_attachment_spec: Option<serde_json::Value> = "NetworkAttachmentSpec" omitempty;
        resources: Option<ResourceRequirements> = "Resources" omitempty;
        restart_policy: Option<RestartPolicy> = "RestartPolicy" omitempty;
        placement: Option<Placement> = "Placement" omitempty;
        networks: Vec<NetworkAttachmentConfig> = "Networks" omitempty;
        log_driver: Option<DriverConfig> = "LogDriver" omitempty;
        force_update: u64 = "ForceUpdate";
        /// `container` (or empty), `plugin` or `attachment`.
        runtime: String = "Runtime" omitempty;
    }

    ResourceRequirements {
        limits: Option<Limit> = "Limits" omitempty;
        reservations: Option<Resources> = "Reservations" omitempty;
        swap_bytes: Option<i64> = "SwapBytes" omitempty;
        memory_swappiness: Option<i64> = "MemorySwappiness" omitempty;
    }

    Limit {
        nano_cpus: i64 = "NanoCPUs" omitempty;
        memory_bytes: i64 = "MemoryBytes" omitempty;
        pids: i64 = "Pids" omitempty;
    }

    Resources {
        nano_cpus: i64 = "NanoCPUs" omitempty;
        memory_bytes: i64 = "MemoryBytes" omitempty;
        generic_resources: Vec<GenericResource> = "GenericResources" omitempty;
    }

    /// A generic resource. Exactly one field is set.
    GenericResource {
        named: Option<NamedResource> = "NamedResourceSpec" omitempty;
        discrete: Option<DiscreteResource> = "DiscreteResourceSpec" omitempty;
    }

    NamedResource {
        kind: String = "Kind" omitempty;
        value: String = "Value" omitempty;
    }

    DiscreteResource {
        kind: String = "Kind" omitempty;
        value: i64 = "Value" omitempty;
    }

    RestartPolicy {
        /// `none`, `on-failure` or `any`.
        condition: String = "Condition" omitempty;
        /// Nanoseconds.
        delay: Option<i64> = "Delay" omitempty;
        max_attempts: Option<u64> = "MaxAttempts" omitempty;
        /// Nanoseconds.
        window: Option<i64> = "Window" omitempty;
    }

    Placement {
        constraints: Vec<String> = "Constraints" omitempty;
        preferences: Vec<PlacementPreference> = "Preferences" omitempty;
        max_replicas: u64 = "MaxReplicas" omitempty;
        platforms: Vec<Platform> = "Platforms" omitempty;
    }

    Platform {
        architecture: String = "Architecture" omitempty;
        os: String = "OS" omitempty;
    }

    PlacementPreference {
        spread: Option<Spread> = "Spread";
    }

    Spread {
        spread_descriptor: String = "SpreadDescriptor";
    }

    NetworkAttachmentConfig {
        /// Id or name.
        target: String = "Target" omitempty;
        aliases: Vec<String> = "Aliases" omitempty;
        driver_opts: Map = "DriverOpts" omitempty;
    }

    /// The name and options of a log, volume or network driver.
    DriverConfig {
        name: String = "Name" omitempty;
        options: Map = "Options" omitempty;
    }

    ContainerSpec {
        image: String = "Image" omitempty;
        labels: Map = "Labels" omitempty;
        command: Vec<String> = "Command" omitempty;
        args: Vec<String> = "Args" omitempty;
        hostname: String = "Hostname" omitempty;
        env: Vec<String> = "Env" omitempty;
        dir: String = "Dir" omitempty;
        user: String = "User" omitempty;
        groups: Vec<String> = "Groups" omitempty;
        privileges: Option<Privileges> = "Privileges" omitempty;
        init: Option<bool> = "Init" omitempty;
        stop_signal: String = "StopSignal" omitempty;
        tty: bool = "TTY" omitempty;
        open_stdin: bool = "OpenStdin" omitempty;
        read_only: bool = "ReadOnly" omitempty;
        mounts: Vec<Mount> = "Mounts" omitempty;
        /// Nanoseconds.
        stop_grace_period: Option<i64> = "StopGracePeriod" omitempty;
        healthcheck: Option<HealthConfig> = "Healthcheck" omitempty;
        hosts: Vec<String> = "Hosts" omitempty;
        dns_config: Option<DnsConfig> = "DNSConfig" omitempty;
        secrets: Vec<FileReference> = "Secrets" omitempty;
        configs: Vec<FileReference> = "Configs" omitempty;
        isolation: String = "Isolation" omitempty;
        sysctls: Map = "Sysctls" omitempty;
        capability_add: Vec<String> = "CapabilityAdd" omitempty;
        capability_drop: Vec<String> = "CapabilityDrop" omitempty;
        ulimits: Vec<Ulimit> = "Ulimits" omitempty;
        oom_score_adj: i64 = "OomScoreAdj" omitempty;
    }

    Privileges {
        credential_spec: Option<CredentialSpec> = "CredentialSpec";
        selinux_context: Option<SeLinux> = "SELinuxContext";
        seccomp: Option<Seccomp> = "Seccomp" omitempty;
        app_armor: Option<AppArmor> = "AppArmor" omitempty;
        no_new_privileges: bool = "NoNewPrivileges";
    }

    CredentialSpec {
        config: String = "Config";
        file: String = "File";
        registry: String = "Registry";
    }

    SeLinux {
        disable: bool = "Disable";
        user: String = "User";
        role: String = "Role";
        kind: String = "Type";
        level: String = "Level";
    }

    Seccomp {
        /// `default`, `unconfined` or `custom`.
        mode: String = "Mode" omitempty;
        #[serde(with = "base64_bytes")]
        profile: Vec<u8> = "Profile" omitempty;
    }

    AppArmor {
        /// `default` or `disabled`.
        mode: String = "Mode" omitempty;
    }

    HealthConfig {
        test: Vec<String> = "Test" omitempty;
        /// Nanoseconds, like the next three fields.
        interval: i64 = "Interval" omitempty;
        timeout: i64 = "Timeout" omitempty;
        start_period: i64 = "StartPeriod" omitempty;
        start_interval: i64 = "StartInterval" omitempty;
        retries: i64 = "Retries" omitempty;
    }

    DnsConfig {
        nameservers: Vec<String> = "Nameservers" omitempty;
        search: Vec<String> = "Search" omitempty;
        options: Vec<String> = "Options" omitempty;
    }

    /// A secret or config that is mounted as a file. Either the secret's ID and name are set, or the config's.
    FileReference {
        file: Option<File> = "File" omitempty;
        runtime: Option<serde_json::Value> = "Runtime" omitempty;
        secret_id: String = "SecretID" omitempty;
        secret_name: String = "SecretName" omitempty;
        config_id: String = "ConfigID" omitempty;
        config_name: String = "ConfigName" omitempty;
    }

    File {
        name: String = "Name";
        uid: String = "UID";
        gid: String = "GID";
        mode: u32 = "Mode";
    }

    Ulimit {
        name: String = "Name";
        hard: i64 = "Hard";
        soft: i64 = "Soft";
    }

    Mount {
        /// `bind`, `volume`, `tmpfs`, `npipe`, `cluster` or `image`.
        kind: String = "Type" omitempty;
        source: String = "Source" omitempty;
        target: String = "Target" omitempty;
        read_only: bool = "ReadOnly" omitempty;
        consistency: String = "Consistency" omitempty;
        bind_options: Option<BindOptions> = "BindOptions" omitempty;
        volume_options: Option<VolumeOptions> = "VolumeOptions" omitempty;
        image_options: Option<ImageOptions> = "ImageOptions" omitempty;
        tmpfs_options: Option<TmpfsOptions> = "TmpfsOptions" omitempty;
        cluster_options: Option<Global> = "ClusterOptions" omitempty;
    }

    BindOptions {
        propagation: String = "Propagation" omitempty;
        non_recursive: bool = "NonRecursive" omitempty;
        create_mountpoint: bool = "CreateMountpoint" omitempty;
        read_only_non_recursive: bool = "ReadOnlyNonRecursive" omitempty;
        read_only_force_recursive: bool = "ReadOnlyForceRecursive" omitempty;
    }

    VolumeOptions {
        no_copy: bool = "NoCopy" omitempty;
        labels: Map = "Labels" omitempty;
        subpath: String = "Subpath" omitempty;
        driver_config: Option<DriverConfig> = "DriverConfig" omitempty;
    }

    ImageOptions {
        subpath: String = "Subpath" omitempty;
    }

    TmpfsOptions {
        size_bytes: i64 = "SizeBytes" omitempty;
        mode: u32 = "Mode" omitempty;
        options: Vec<Vec<String>> = "Options" omitempty;
    }
}

impl ServiceSpec {
    /// Whether the labels of a volume request protection, even with invalid options.
    pub fn protects_volumes(&self) -> bool {
        let containers = self.task_template.container_spec.iter();
        containers
            .flat_map(|container| &container.mounts)
            .filter_map(|mount| mount.volume_options.as_ref())
            .any(|options| shoal_types::spec::Protect::from_labels(&options.labels) != Ok(None))
    }

    /// Whether the service is a job without a schedule, which runs again after each update.
    pub fn runs_when_updated(&self) -> bool {
        // In a fork, a scheduled job becomes one without completions.
        let job = self.mode.replicated_job.as_ref();
        let is_idle = shoal_types::fork::source_of(&self.labels).is_some()
            && job.is_some_and(|job| job.total_completions == Some(0));
        self.mode.is_job() && !is_idle && !self.labels.contains_key("shoal.schedule")
    }

    /// The image reference, or an empty string if the service does not run containers.
    pub fn image(&self) -> &str {
        self.task_template.image()
    }

    /// Returns the container spec, and creates it if it is missing.
    pub fn container_mut(&mut self) -> &mut ContainerSpec {
        self.task_template.container_spec.get_or_insert_default()
    }

    pub fn ports(&self) -> &[PortConfig] {
        self.endpoint_spec.as_ref().map_or(&[], |spec| &spec.ports)
    }
}

impl TaskSpec {
    /// The image reference, or an empty string if the task is not a container.
    pub fn image(&self) -> &str {
        self.container_spec.as_ref().map_or("", |spec| &spec.image)
    }

    pub fn constraints(&self) -> &[String] {
        self.placement
            .as_ref()
            .map_or(&[], |placement| &placement.constraints)
    }
}

impl Service {
    /// The state of the latest update, which is unset if there has been none.
    pub fn update_state(&self) -> &UpdateState {
        let status = self.update_status.as_ref();
        status.map_or(&UpdateState::Unset, |status| &status.state)
    }

    /// The desired number of replicas of a replicated service, after autoscaling and holds.
    pub fn replicas(&self) -> Option<u64> {
        let scaled = self.autoscale.map(|autoscale| autoscale.replicas);
        let count = scaled.or_else(|| self.spec.mode.replicas())?;
        Some(if self.is_held() { 0 } else { count })
    }

    /// Returns whether a hold of its project keeps the service without tasks.
    pub fn is_held(&self) -> bool {
        matches!(self.held, Some(Held::Stopped | Held::Withdrawn))
    }

    /// Returns whether the ports and routes of the spec are in effect.
    pub fn is_published(&self) -> bool {
        matches!(self.held, None | Some(Held::Stopped))
    }
}

impl ServiceMode {
    pub fn is_job(&self) -> bool {
        self.replicated_job.is_some() || self.global_job.is_some()
    }

    /// The desired number of replicas of a replicated service.
    pub fn replicas(&self) -> Option<u64> {
        self.replicated.as_ref()?.replicas
    }
}

impl PortConfig {
    /// The protocol and the publish mode, with their defaults applied.
    pub fn protocol_and_mode(&self) -> (&str, &str) {
        let [protocol, mode] = [(&self.protocol, "tcp"), (&self.publish_mode, "ingress")]
            .map(|(value, default)| if value.is_empty() { default } else { value });
        (protocol, mode)
    }
}

impl FileReference {
    /// The ID of the secret or config.
    pub fn id(&self) -> &str {
        if self.secret_id.is_empty() {
            &self.config_id
        } else {
            &self.secret_id
        }
    }

    /// The name of the secret or config.
    pub fn source(&self) -> &str {
        if self.secret_name.is_empty() {
            &self.config_name
        } else {
            &self.secret_name
        }
    }

    /// The path of the file in the container.
    pub fn target(&self) -> &str {
        self.file.as_ref().map_or("", |file| &file.name)
    }
}
