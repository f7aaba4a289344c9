//! Containers (moby `api/types/container`).

use std::collections::BTreeMap;

use super::{
    common::{Map, object},
    image::ImageConfig,
    service::Ulimit,
    state::{ContainerPhase, HealthState},
    time::Time,
};

/// A container's config, which has the same structure as an image's config.
pub type ContainerConfig = ImageConfig;

object! {
    /// A container in `GET /containers/json`.
    ContainerSummary {
        id: String = "Id";
        /// With a leading slash.
        names: Vec<String> = "Names";
        image: String = "Image";
        image_id: String = "ImageID";
        command: String = "Command";
        /// Seconds since the epoch.
        created: i64 = "Created";
        ports: Vec<PortSummary> = "Ports";
        size_rw: i64 = "SizeRw" omitempty;
        size_root_fs: i64 = "SizeRootFs" omitempty;
        labels: Map = "Labels";
        state: ContainerPhase = "State";
        /// Human-readable, such as `Up 5 minutes`.
        status: String = "Status";
        /// Since API 1.52.
        health: Option<SummaryHealth> = "Health" omitempty;
        host_config: SummaryHostConfig = "HostConfig";
        network_settings: SummaryNetworks = "NetworkSettings";
        mounts: Vec<MountPoint> = "Mounts";
        /// Only sent by dockerd.
        image_manifest_descriptor: Option<serde_json::Value> = "ImageManifestDescriptor" omitempty;
    }

    PortSummary {
        ip: String = "IP" omitempty;
        private_port: u16 = "PrivatePort";
        public_port: u16 = "PublicPort" omitempty;
        kind: String = "Type";
    }

    SummaryHostConfig {
        network_mode: String = "NetworkMode" omitempty;
        annotations: Map = "Annotations" omitempty;
    }

    SummaryNetworks {
        networks: BTreeMap<String, EndpointSettings> = "Networks";
    }

    EndpointSettings {
        ipam_config: Option<serde_json::Value> = "IPAMConfig";
        links: Option<Vec<String>> = "Links";
        aliases: Option<Vec<String>> = "Aliases";
        mac_address: String = "MacAddress";
        driver_opts: Option<Map> = "DriverOpts";
        gw_priority: i64 = "GwPriority";
        network_id: String = "NetworkID";
        endpoint_id: String = "EndpointID";
        gateway: String = "Gateway";
        ip_address: String = "IPAddress";
        ip_prefix_len: u8 = "IPPrefixLen";
        ipv6_gateway: String = "IPv6Gateway";
        global_ipv6_address: String = "GlobalIPv6Address";
        global_ipv6_prefix_len: u8 = "GlobalIPv6PrefixLen";
        dns_names: Option<Vec<String>> = "DNSNames";
    }

    /// The content of `EndpointSettings.IPAMConfig`.
    EndpointIpamConfig {
        ipv4_address: String = "IPv4Address" omitempty;
        ipv6_address: String = "IPv6Address" omitempty;
        link_local_ips: Vec<String> = "LinkLocalIPs" omitempty;
    }

    MountPoint {
        kind: String = "Type" omitempty;
        name: String = "Name" omitempty;
        source: String = "Source";
        destination: String = "Destination";
        driver: String = "Driver" omitempty;
        mode: String = "Mode";
        rw: bool = "RW";
        propagation: String = "Propagation";
    }

    ContainerInspect {
        id: String = "Id";
        created: Time = "Created";
        path: String = "Path";
        args: Vec<String> = "Args";
        state: ContainerState = "State";
        /// The ID of the image. The image's name is in `config`.
        image: String = "Image";
        resolv_conf_path: String = "ResolvConfPath";
        hostname_path: String = "HostnamePath";
        hosts_path: String = "HostsPath";
        log_path: String = "LogPath";
        /// With a leading slash.
        name: String = "Name";
        restart_count: i64 = "RestartCount";
        driver: String = "Driver";
        platform: String = "Platform";
        mount_label: String = "MountLabel";
        process_label: String = "ProcessLabel";
        app_armor_profile: String = "AppArmorProfile";
        exec_ids: Option<Vec<String>> = "ExecIDs";
        /// Only present if sizes were requested.
        size_rw: Option<i64> = "SizeRw" omitempty;
        size_root_fs: Option<i64> = "SizeRootFs" omitempty;
        host_config: HostConfig = "HostConfig";
        graph_driver: super::image::DriverData = "GraphDriver";
        mounts: Vec<MountPoint> = "Mounts";
        config: ContainerConfig = "Config";
        network_settings: NetworkSettings = "NetworkSettings";
    }

    ContainerState {
        status: ContainerPhase = "Status";
        running: bool = "Running";
        paused: bool = "Paused";
        restarting: bool = "Restarting";
        oom_killed: bool = "OOMKilled";
        dead: bool = "Dead";
        pid: u32 = "Pid";
        exit_code: i32 = "ExitCode";
        error: String = "Error";
        started_at: Time = "StartedAt";
        finished_at: Time = "FinishedAt";
        health: Option<ContainerHealth> = "Health" omitempty;
    }

    SummaryHealth {
        status: HealthState = "Status";
        failing_streak: u32 = "FailingStreak";
    }

    ContainerHealth {
        status: HealthState = "Status";
        failing_streak: u32 = "FailingStreak";
        log: Vec<HealthResult> = "Log";
    }

    HealthResult {
        start: Time = "Start";
        end: Time = "End";
        exit_code: i32 = "ExitCode";
        output: String = "Output";
    }

    /// The settings of a container that depend on its host.
    HostConfig {
        binds: Option<Vec<String>> = "Binds";
        container_id_file: String = "ContainerIDFile";
        log_config: LogConfig = "LogConfig";
        network_mode: String = "NetworkMode";
        port_bindings: Option<BTreeMap<String, Vec<PortBinding>>> = "PortBindings";
        restart_policy: RestartPolicyName = "RestartPolicy";
        auto_remove: bool = "AutoRemove";
        volume_driver: String = "VolumeDriver";
        volumes_from: Option<Vec<String>> = "VolumesFrom";
        /// Height and width.
        console_size: [u16; 2] = "ConsoleSize";
        init: Option<bool> = "Init" omitempty;
        cap_add: Option<Vec<String>> = "CapAdd";
        cap_drop: Option<Vec<String>> = "CapDrop";
        cgroupns_mode: String = "CgroupnsMode";
        dns: Vec<String> = "Dns";
        dns_options: Vec<String> = "DnsOptions";
        dns_search: Vec<String> = "DnsSearch";
        /// `name:address`.
        extra_hosts: Option<Vec<String>> = "ExtraHosts";
        group_add: Option<Vec<String>> = "GroupAdd";
        ipc_mode: String = "IpcMode";
        cgroup: String = "Cgroup";
        links: Option<Vec<String>> = "Links";
        oom_score_adj: i64 = "OomScoreAdj";
        pid_mode: String = "PidMode";
        privileged: bool = "Privileged";
        publish_all_ports: bool = "PublishAllPorts";
        readonly_rootfs: bool = "ReadonlyRootfs";
        security_opt: Option<Vec<String>> = "SecurityOpt";
        storage_opt: Map = "StorageOpt" omitempty;
        annotations: Map = "Annotations" omitempty;
        tmpfs: Map = "Tmpfs" omitempty;
        uts_mode: String = "UTSMode";
        userns_mode: String = "UsernsMode";
        shm_size: i64 = "ShmSize";
        sysctls: Map = "Sysctls" omitempty;
        runtime: String = "Runtime" omitempty;
        isolation: String = "Isolation";
        cpu_shares: i64 = "CpuShares";
        memory: i64 = "Memory";
        nano_cpus: i64 = "NanoCpus";
        cgroup_parent: String = "CgroupParent";
        blkio_weight: u16 = "BlkioWeight";
        blkio_weight_device: Option<Vec<WeightDevice>> = "BlkioWeightDevice";
        blkio_read_bps: Option<Vec<ThrottleDevice>> = "BlkioDeviceReadBps";
        blkio_write_bps: Option<Vec<ThrottleDevice>> = "BlkioDeviceWriteBps";
        blkio_read_iops: Option<Vec<ThrottleDevice>> = "BlkioDeviceReadIOps";
        blkio_write_iops: Option<Vec<ThrottleDevice>> = "BlkioDeviceWriteIOps";
        cpu_period: i64 = "CpuPeriod";
        cpu_quota: i64 = "CpuQuota";
        cpu_realtime_period: i64 = "CpuRealtimePeriod";
        cpu_realtime_runtime: i64 = "CpuRealtimeRuntime";
        cpuset_cpus: String = "CpusetCpus";
        cpuset_mems: String = "CpusetMems";
        devices: Option<Vec<DeviceMapping>> = "Devices";
        device_cgroup_rules: Option<Vec<String>> = "DeviceCgroupRules";
        device_requests: Option<Vec<serde_json::Value>> = "DeviceRequests";
        memory_reservation: i64 = "MemoryReservation";
        memory_swap: i64 = "MemorySwap";
        memory_swappiness: Option<i64> = "MemorySwappiness";
        oom_kill_disable: Option<bool> = "OomKillDisable";
        pids_limit: Option<i64> = "PidsLimit";
        ulimits: Option<Vec<Ulimit>> = "Ulimits";
        /// This field and the next three only have an effect on Windows.
        cpu_count: i64 = "CpuCount";
        cpu_percent: i64 = "CpuPercent";
        io_maximum_iops: u64 = "IOMaximumIOps";
        io_maximum_bandwidth: u64 = "IOMaximumBandwidth";
        mounts: Vec<super::service::Mount> = "Mounts" omitempty;
        masked_paths: Option<Vec<String>> = "MaskedPaths";
        readonly_paths: Option<Vec<String>> = "ReadonlyPaths";
    }

    WeightDevice {
        path: String = "Path";
        weight: u16 = "Weight";
    }

    ThrottleDevice {
        path: String = "Path";
        rate: u64 = "Rate";
    }

    DeviceMapping {
        path_on_host: String = "PathOnHost";
        path_in_container: String = "PathInContainer";
        cgroup_permissions: String = "CgroupPermissions";
    }

    /// The fields of `POST /containers/create` in addition to the container's config.
    ContainerCreate {
        /// The MAC address in the first network. Used before API 1.44.
        mac_address: String = "MacAddress" omitempty;
        network_disabled: bool = "NetworkDisabled" omitempty;
        host_config: HostConfig = "HostConfig";
        networking_config: NetworkingConfig = "NetworkingConfig";
    }

    NetworkingConfig {
        endpoints_config: BTreeMap<String, EndpointSettings> = "EndpointsConfig";
    }

    ContainerCreated {
        id: String = "Id";
        warnings: Vec<String> = "Warnings";
    }

    ContainerUpdated {
        warnings: Vec<String> = "Warnings";
    }

    /// The response to `POST /containers/{id}/wait`.
    WaitResult {
        status_code: i64 = "StatusCode";
        error: Option<WaitError> = "Error" omitempty;
    }

    WaitError {
        message: String = "Message";
    }

    TopList {
        titles: Vec<String> = "Titles";
        processes: Vec<Vec<String>> = "Processes";
    }

    /// `POST /containers/{id}/exec`.
    ExecCreate {
        attach_stdin: bool = "AttachStdin";
        attach_stdout: bool = "AttachStdout";
        attach_stderr: bool = "AttachStderr";
        tty: bool = "Tty";
        detach: bool = "Detach";
        detach_keys: String = "DetachKeys";
        #[serde(serialize_with = "super::json::null_if_empty")]
        env: Vec<String> = "Env";
        cmd: Vec<String> = "Cmd";
        privileged: bool = "Privileged";
        user: String = "User";
        working_dir: String = "WorkingDir";
        console_size: Option<[u16; 2]> = "ConsoleSize" omitempty;
    }

    ExecCreated {
        id: String = "Id";
    }

    ExecStart {
        detach: bool = "Detach";
        tty: bool = "Tty";
        console_size: Option<[u16; 2]> = "ConsoleSize" omitempty;
    }

    ExecInspect {
        id: String = "ID";
        running: bool = "Running";
        exit_code: Option<i64> = "ExitCode";
        process_config: ExecProcess = "ProcessConfig";
        open_stdin: bool = "OpenStdin";
        open_stderr: bool = "OpenStderr";
        open_stdout: bool = "OpenStdout";
        can_remove: bool = "CanRemove";
        container_id: String = "ContainerID";
        detach_keys: String = "DetachKeys";
        pid: u32 = "Pid";
    }

    ExecProcess {
        tty: bool = "tty";
        entrypoint: String = "entrypoint";
        arguments: Vec<String> = "arguments";
        privileged: bool = "privileged";
        user: String = "user" omitempty;
    }

    LogConfig {
        kind: String = "Type";
        config: Option<Map> = "Config";
    }

    RestartPolicyName {
        name: String = "Name";
        maximum_retry_count: i64 = "MaximumRetryCount";
    }

    PortBinding {
        host_ip: String = "HostIp";
        host_port: String = "HostPort";
    }

    NetworkSettings {
        bridge: String = "Bridge";
        hairpin_mode: bool = "HairpinMode";
        endpoint_id: String = "EndpointID";
        link_local_ipv6_address: String = "LinkLocalIPv6Address";
        link_local_ipv6_prefix_len: u8 = "LinkLocalIPv6PrefixLen";
        global_ipv6_address: String = "GlobalIPv6Address";
        global_ipv6_prefix_len: u8 = "GlobalIPv6PrefixLen";
        ipv6_gateway: String = "IPv6Gateway";
        sandbox_id: String = "SandboxID";
        sandbox_key: String = "SandboxKey";
        ports: BTreeMap<String, Option<Vec<PortBinding>>> = "Ports";
        gateway: String = "Gateway";
        ip_address: String = "IPAddress";
        ip_prefix_len: u8 = "IPPrefixLen";
        mac_address: String = "MacAddress";
        networks: BTreeMap<String, EndpointSettings> = "Networks";
    }
}

impl ContainerSummary {
    /// The container's first name, without the leading slash.
    pub fn name(&self) -> &str {
        self.names
            .first()
            .map_or("", |name| name.trim_start_matches('/'))
    }
}
