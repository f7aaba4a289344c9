//! The series that every node has: its daemon, its API and its router.

use std::{fs, time::Duration};

use shoal_types::metrics::RouteTraffic;

use super::text::{
    Exposition,
    Kind::{Counter, Gauge, Histogram},
};
use crate::{
    server::{backend::Backend, request_counts::EndpointCounts},
    swarm::SwarmState,
};

pub(super) fn daemon(
    backend: &Backend,
    swarm: &SwarmState,
    is_healthy: bool,
    out: &mut Exposition,
) {
    let (id, role) = match swarm {
        SwarmState::Active(swarm) if swarm.control.is_some() => (swarm.node.to_string(), "manager"),
        SwarmState::Active(swarm) => (swarm.node.to_string(), "worker"),
        _ => (String::new(), "none"),
    };
    let info = backend.info.borrow();
    let labels = [
        ("node", info.hostname.as_str()),
        ("node_id", id.as_str()),
        ("role", role),
        ("version", info.version.as_str()),
    ];
    let help = "The node's name, ID, role and version. The value is always 1.";
    out.family("shoal_info", Gauge, help).sample(&labels, 1);
    out.family("shoal_healthy", Gauge, "Whether /health returns 200.")
        .sample(&[], u8::from(is_healthy));
}

/// Writes the daemon's own usage, with the names that Prometheus's client libraries use.
pub(super) fn process(out: &mut Exposition) {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    if let Some(cpu) = cpu_time(&stat) {
        let help = "The daemon's user and system CPU time.";
        out.family("process_cpu_seconds_total", Counter, help)
            .sample(&[], cpu.as_secs_f64());
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    if let Some(bytes) = resident_bytes(&status) {
        let help = "The daemon's resident memory.";
        out.family("process_resident_memory_bytes", Gauge, help)
            .sample(&[], bytes);
    }
}

/// Adds fields 14 and 15 of `/proc/PID/stat`, which count hundredths of a second. Field 2 is a name in parentheses.
fn cpu_time(stat: &str) -> Option<Duration> {
    let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    let ticks: Option<u64> = fields.map(|field| field.parse::<u64>().ok()).sum();
    Some(Duration::from_millis(ticks? * 10))
}

fn resident_bytes(status: &str) -> Option<u64> {
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

pub(super) fn api_requests(endpoints: &[EndpointCounts], out: &mut Exposition) {
    let help = "API requests from this node's clients.";
    let mut family = out.family("shoal_api_requests_total", Counter, help);
    for endpoint in endpoints {
        for (status, count) in &endpoint.responses {
            let labels = [
                ("method", endpoint.method.as_str()),
                ("path", endpoint.path),
                ("code", status.as_str()),
            ];
            family.sample(&labels, count);
        }
    }
    let help = "The time from an API request to its response head.";
    let mut family = out.family("shoal_api_request_duration_seconds", Histogram, help);
    for endpoint in endpoints {
        let labels = [
            ("method", endpoint.method.as_str()),
            ("path", endpoint.path),
        ];
        family.histogram(&labels, &endpoint.latency);
    }
}

pub(super) fn routes(routes: &[RouteTraffic], out: &mut Exposition) {
    let help = "Requests that this node's router has answered, by status class.";
    let mut family = out.family("shoal_route_requests_total", Counter, help);
    for route in routes {
        let [service, host, path] = route_labels(route);
        let classes = ["1xx", "2xx", "3xx", "4xx", "5xx"];
        for (class, count) in classes.into_iter().zip(route.responses) {
            family.sample(&[service, host, path, ("code", class)], count);
        }
    }
    let help = "The time from a routed request to its response head.";
    let mut family = out.family("shoal_route_request_duration_seconds", Histogram, help);
    for route in routes {
        family.histogram(&route_labels(route), &route.latency);
    }
}

fn route_labels(route: &RouteTraffic) -> [(&str, &str); 3] {
    let path = route.path.as_str();
    [
        ("service", route.service.as_str()),
        ("host", route.host.as_str()),
        ("path", if path.is_empty() { "/" } else { path }),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_cpu_time_and_memory_are_parsed_from_proc_files() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 900 0 3 0 120 35 8 9 20 0 4 0 555 1000 20";
        assert_eq!(cpu_time(stat), Some(Duration::from_millis(1550)));
        assert_eq!(
            resident_bytes("VmHWM:\t 9 kB\nVmRSS:\t    8 kB\n"),
            Some(8192)
        );
        assert_eq!((cpu_time(""), resident_bytes("")), (None, None));
    }
}
