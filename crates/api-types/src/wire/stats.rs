//! Resource usage of containers (moby `api/types/container/stats.go`).

use std::collections::BTreeMap;

use super::{common::object, time::Time};

object! {
    /// One sample of `GET /containers/{id}/stats`, which sends a sample every second.
    Stats {
        name: String = "name" omitempty;
        id: String = "id" omitempty;
        os_type: String = "os_type" omitempty;
        read: Time = "read";
        /// The time of the previous sample.
        preread: Time = "preread";
        pids_stats: PidsStats = "pids_stats";
        blkio_stats: BlkioStats = "blkio_stats";
        /// Windows only.
        num_procs: u32 = "num_procs";
        storage_stats: super::image::Empty = "storage_stats";
        cpu_stats: CpuStats = "cpu_stats";
        precpu_stats: CpuStats = "precpu_stats";
        memory_stats: MemoryStats = "memory_stats";
        /// The statistics of each network interface, keyed by its name.
        networks: BTreeMap<String, NetworkStats> = "networks" omitempty;
    }

    PidsStats {
        current: u64 = "current" omitempty;
        limit: u64 = "limit" omitempty;
    }

    BlkioStats {
        io_service_bytes_recursive: Option<Vec<BlkioEntry>> = "io_service_bytes_recursive";
        io_serviced_recursive: Option<Vec<BlkioEntry>> = "io_serviced_recursive";
        io_queue_recursive: Option<Vec<BlkioEntry>> = "io_queue_recursive";
        io_service_time_recursive: Option<Vec<BlkioEntry>> = "io_service_time_recursive";
        io_wait_time_recursive: Option<Vec<BlkioEntry>> = "io_wait_time_recursive";
        io_merged_recursive: Option<Vec<BlkioEntry>> = "io_merged_recursive";
        io_time_recursive: Option<Vec<BlkioEntry>> = "io_time_recursive";
        sectors_recursive: Option<Vec<BlkioEntry>> = "sectors_recursive";
    }

    BlkioEntry {
        major: u64 = "major";
        minor: u64 = "minor";
        op: String = "op";
        value: u64 = "value";
    }

    CpuStats {
        cpu_usage: CpuUsage = "cpu_usage";
        /// Nanoseconds, summed over all CPUs of the host.
        system_cpu_usage: u64 = "system_cpu_usage" omitempty;
        online_cpus: u32 = "online_cpus" omitempty;
        throttling_data: ThrottlingData = "throttling_data";
    }

    /// Nanoseconds.
    CpuUsage {
        total_usage: u64 = "total_usage";
        percpu_usage: Vec<u64> = "percpu_usage" omitempty;
        usage_in_kernelmode: u64 = "usage_in_kernelmode";
        usage_in_usermode: u64 = "usage_in_usermode";
    }

    ThrottlingData {
        periods: u64 = "periods";
        throttled_periods: u64 = "throttled_periods";
        /// Nanoseconds.
        throttled_time: u64 = "throttled_time";
    }

    /// Bytes.
    MemoryStats {
        usage: u64 = "usage" omitempty;
        max_usage: u64 = "max_usage" omitempty;
        /// Keyed by the kernel's names.
        stats: BTreeMap<String, u64> = "stats" omitempty;
        failcnt: u64 = "failcnt" omitempty;
        limit: u64 = "limit" omitempty;
    }

    NetworkStats {
        rx_bytes: u64 = "rx_bytes";
        rx_packets: u64 = "rx_packets";
        rx_errors: u64 = "rx_errors";
        rx_dropped: u64 = "rx_dropped";
        tx_bytes: u64 = "tx_bytes";
        tx_packets: u64 = "tx_packets";
        tx_errors: u64 = "tx_errors";
        tx_dropped: u64 = "tx_dropped";
    }
}
