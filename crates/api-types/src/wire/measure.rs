//! The requests and the resource usage of projects. Docker lacks these objects.

use super::{common::object, time::Time};

object! {
    /// The requests that the routers have passed on to the services of a stack.
    ProjectRequests {
        /// The period that is counted. It is the requested one, extended to whole steps.
        since: Time = "Since";
        until: Time = "Until";
        /// The length of each point.
        step_seconds: u64 = "StepSeconds";
        /// The path whose requests have taken the most time in total comes first.
        paths: Vec<PathRequests> = "Paths";
        /// The sums over all paths, oldest first. Steps without a request are absent.
        points: Vec<RequestPoint> = "Points";
        /// The slowest comes first.
        slowest: Vec<RequestSample> = "Slowest";
        /// The newest requests with a status of 500 or above.
        failed: Vec<RequestSample> = "Failed";
        /// Describes each router whose requests are not included.
        missing: Vec<String> = "Missing" omitempty;
        /// A router has deleted the requests before this time to limit their size.
        cut_at: Time = "CutAt" omitempty;
    }

    #[derive(Copy)]
    RequestCounts {
        requests: u64 = "Requests";
        /// The part of `Requests` with a status of 500 or above.
        errors: u64 = "Errors";
        /// The median time until the response head, within 3.2%.
        p50_ms: f32 = "P50Milliseconds";
        p95_ms: f32 = "P95Milliseconds";
    }

    PathRequests {
        /// The service's name without the stack's prefix.
        service: String = "Service";
        /// A method and a group of paths, such as `GET /orders/:id`.
        path: String = "Path";
        counts: RequestCounts = "Counts";
    }

    RequestPoint {
        /// The start of the step.
        time: Time = "Time";
        counts: RequestCounts = "Counts";
    }

    /// One request.
    RequestSample {
        /// Its start.
        time: Time = "Time";
        service: String = "Service";
        path: String = "Path";
        /// 499 if the client left before the response.
        status: u32 = "Status";
        duration_ms: f32 = "Milliseconds";
        /// The value of `X-Request-Id`. It is empty if the client sent one that is not hexadecimal.
        id: String = "ID";
    }

    /// The resources that stacks have used.
    UsageReport {
        /// The period that is counted. Both ends are rounded down to whole hours or days.
        since: Time = "Since";
        until: Time = "Until";
        /// Sorted by name. It includes stacks that have been removed.
        projects: Vec<ProjectUsage> = "Projects";
        gaps: Vec<UsageGap> = "Gaps";
        /// Describes each node whose newest usage is missing, and may still arrive.
        missing: Vec<String> = "Missing" omitempty;
        /// The usage before this time has been deleted to limit its size.
        cut_at: Time = "CutAt" omitempty;
    }

    ProjectUsage {
        name: String = "Name";
        /// The time from the stack's first to its last measurement in the period.
        hours: f64 = "Hours";
        cpu_seconds: f64 = "CPUSeconds";
        /// The working set of its containers, integrated over time.
        memory_gib_hours: f64 = "MemoryGiBHours";
        /// The size of its volumes, integrated over time.
        disk_gib_hours: f64 = "DiskGiBHours";
        /// The size of the files in each volume's newest backup, integrated over time.
        backup_gib_hours: f64 = "BackupGiBHours";
        /// The network traffic of its containers, including that between them.
        received_bytes: u64 = "ReceivedBytes";
        sent_bytes: u64 = "SentBytes";
        requests: u64 = "Requests";
    }

    /// A time in which a node has not measured some stacks.
    UsageGap {
        /// The node's host name.
        node: String = "Node";
        from: Time = "From";
        /// Absent if nothing later is known of the node.
        to: Time = "To" omitempty;
        /// Empty if it is not known which stacks are affected.
        projects: Vec<String> = "Projects";
    }
}

impl RequestSample {
    /// Returns the whole seconds in which the application may have logged this request.
    pub fn surroundings(&self) -> Option<(jiff::Timestamp, jiff::Timestamp)> {
        let start = self.time.to_jiff()?.as_second();
        let length = std::time::Duration::try_from_secs_f32(self.duration_ms / 1000.0).ok()?;
        let end = start.saturating_add_unsigned(length.as_secs());
        let second = |at: i64| jiff::Timestamp::from_second(at).ok();
        second(start - 1).zip(second(end.saturating_add(3)))
    }
}
