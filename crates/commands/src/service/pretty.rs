//! `service inspect --pretty`.

use std::fmt::Display;

use jiff::Timestamp;
use shoal_api_types::{
    client::Client,
    wire::{
        ContainerSpec, HealthConfig, Map, Placement, ResourceRequirements, ScheduleStatus, Service,
        UpdateConfig, UpdateState, UpdateStatus,
    },
};
use shoal_project::{
    plan::schedule,
    text::{human, printable},
};

use super::list;
use crate::{error::Result, opts::GoDuration, output};

pub(super) async fn run(api: &Client, services: &[String]) -> Result {
    for name in services {
        let service = api.service(name, true).await?;
        let mut networks = Vec::new();
        for network in &service.spec.task_template.networks {
            let found = api.network(&network.target).await;
            networks.push(found.map_or_else(|_| network.target.clone(), |found| found.name));
        }
        output::line(show(&service, &networks, Timestamp::now()))?;
    }
    Ok(())
}

/// The output, whose tabs and trailing spaces match Docker's template.
struct Page(String);

impl Page {
    fn line(&mut self, title: &str, value: impl Display) {
        self.0.push_str(&format!("\n{title}{value}"));
    }

    /// Adds a line unless the value is empty.
    fn optional(&mut self, title: &str, value: &str) {
        if !value.is_empty() {
            self.line(title, value);
        }
    }

    /// Adds a heading unless `items` is empty, and returns the items.
    fn section<'a, T>(&mut self, heading: &str, items: &'a [T]) -> &'a [T] {
        if !items.is_empty() {
            self.line(heading, "");
        }
        items
    }

    fn map(&mut self, heading: &str, map: &Map, separator: &str, indent: &str) {
        for (key, value) in self.section(heading, &Vec::from_iter(map)) {
            let separator = if value.is_empty() { "" } else { separator };
            self.line(
                indent,
                printable::one_line(&format!("{key}{separator}{value}")),
            );
        }
    }
}

fn show(service: &Service, networks: &[String], now: Timestamp) -> String {
    let (spec, task) = (&service.spec, &service.spec.task_template);
    let mut page = Page(String::new());
    page.line("ID:\t\t", &service.id);
    page.line("Name:\t\t", &spec.name);
    page.map(
        "Labels:",
        &shoal_types::spec::pages::without(&spec.labels),
        "=",
        " ",
    );
    page.line(
        "Service Mode:\t",
        human::capitalized(list::mode(&spec.mode)),
    );
    if spec.mode.replicated.is_some() {
        page.line(" Replicas:\t", service.replicas().unwrap_or(0));
    }
    if service.is_held() {
        page.line(" Stopped:\t", "with its project");
    }
    if let Some(autoscale) = service.autoscale {
        let cpu = autoscale
            .cpu_percent
            .map(|percent| format!("{percent}% CPU"));
        let requests = autoscale
            .requests_per_second
            .map(|rate| format!("{rate} requests/s"));
        let targets: Vec<String> = cpu.into_iter().chain(requests).collect();
        let (min, max, targets) = (autoscale.min, autoscale.max, targets.join(" and "));
        page.line(
            " Autoscale:\t",
            format!("{min} to {max} replicas, at {targets} per task"),
        );
    }
    if let Some(status) = schedule::status(service) {
        runs(&mut page, status, service.is_held());
    }
    update_status(
        &mut page,
        service.update_status.clone().unwrap_or_default(),
        now,
    );
    placement(&mut page, task.placement.clone().unwrap_or_default());
    for (name, config) in [
        ("Update", &spec.update_config),
        ("Rollback", &spec.rollback_config),
    ] {
        if let Some(config) = config {
            update_config(&mut page, name, config);
        }
    }
    let container_spec = task.container_spec.clone().unwrap_or_default();
    container(&mut page, &container_spec);
    if let Some(driver) = &task.log_driver {
        page.line("Log Driver:", "");
        page.optional(" Name:\t\t", &driver.name);
        page.map(" LogOpts:", &driver.options, ":       ", "  ");
    }
    resources(&mut page, task.resources.clone().unwrap_or_default());
    if !networks.is_empty() {
        page.line("Networks: ", networks.join(" ") + " ");
    }
    page.line(
        "Endpoint Mode:\t",
        spec.endpoint_spec
            .as_ref()
            .map_or("", |endpoint| &endpoint.mode),
    );
    for port in page.section("Ports:", &service.endpoint.ports) {
        page.line(" PublishedPort = ", port.published_port);
        page.line("  Protocol = ", &port.protocol);
        page.line("  TargetPort = ", port.target_port);
        page.line("  PublishMode = ", &port.publish_mode);
    }
    if !service.endpoint.ports.is_empty() {
        page.0.push(' ');
    }
    if let Some(check) = &container_spec.healthcheck {
        health(&mut page, check);
    }
    page.0 + "\n"
}

fn runs(page: &mut Page, status: &ScheduleStatus, is_held: bool) {
    if !is_held {
        page.line(" Next run:\t", human::utc(status.next_run));
    }
    if let Some(skipped) = status.last_skipped {
        page.line(" Last skipped:\t", human::utc(skipped));
    }
    for run in page.section("Runs:", &status.runs).iter().rev() {
        let started = human::utc(run.started_at);
        page.line(" ", format!("{}:\t{started}\t{}", run.number, run.state));
    }
}

fn update_status(page: &mut Page, status: UpdateStatus, now: Timestamp) {
    if status.state == UpdateState::Unset {
        return;
    }
    let [started, completed] = [status.started_at, status.completed_at]
        .map(|time| human::ago(time.unwrap_or_default().to_jiff(), now));
    page.line("UpdateStatus:", "");
    page.line(" State:\t\t", &status.state);
    page.optional(" Started:\t", &started);
    if status.state == UpdateState::Completed {
        page.optional(" Completed:\t", &completed);
    }
    page.line(" Message:\t", status.message);
}

fn placement(page: &mut Page, placement: Placement) {
    page.line("Placement:", "");
    let preferences = placement.preferences.into_iter();
    let preferences = preferences.map(|preference| {
        format!(
            "spread={}",
            preference.spread.unwrap_or_default().spread_descriptor
        )
    });
    for (title, items) in [
        (" Constraints:\t", placement.constraints),
        (" Preferences:   ", preferences.collect()),
    ] {
        if !items.is_empty() {
            page.line(title, format!("[{}]", items.join(" ")));
        }
    }
    if placement.max_replicas > 0 {
        page.line(" Max Replicas Per Node:   ", placement.max_replicas);
    }
}

fn update_config(page: &mut Page, name: &str, config: &UpdateConfig) {
    page.line(name, "Config:");
    page.line(" Parallelism:\t", config.parallelism);
    if config.delay > 0 {
        page.line(" Delay:\t\t", GoDuration(config.delay));
    }
    page.line(" On failure:\t", &config.failure_action);
    if config.monitor > 0 {
        page.line(" Monitoring Period: ", GoDuration(config.monitor));
    }
    page.line(" Max failure ratio: ", config.max_failure_ratio);
    page.line(&format!("{:<20}", format!(" {name} order:")), &config.order);
}

fn container(page: &mut Page, spec: &ContainerSpec) {
    page.line("ContainerSpec:", "");
    page.line(" Image:\t\t", &spec.image);
    for (title, words) in [
        (" Args:\t\t", spec.args.join(" ")),
        (" Env:\t\t", spec.env.join(" ")),
    ] {
        if !words.is_empty() {
            page.line(title, words + " ");
        }
    }
    page.optional(" Dir:\t\t", &spec.dir);
    if let Some(init) = spec.init {
        page.line(" Init:\t\t", init);
    }
    page.optional(" User: ", &spec.user);
    if !spec.capability_add.is_empty() || !spec.capability_drop.is_empty() {
        page.line("Capabilities:", "");
        page.optional(" Add: ", &spec.capability_add.join(", "));
        page.optional(" Drop: ", &spec.capability_drop.join(", "));
    }
    page.map("SysCtls:", &spec.sysctls, ": ", " ");
    for limit in page.section("Ulimits:", &spec.ulimits) {
        page.line(
            " ",
            format!("{}: {}:{}", limit.name, limit.soft, limit.hard),
        );
    }
    for mount in page.section("Mounts:", &spec.mounts) {
        page.line(" Target:\t", &mount.target);
        page.line("  Source:\t", &mount.source);
        page.line("  ReadOnly:\t", mount.read_only);
        page.line("  Type:\t\t", &mount.kind);
    }
    for (heading, files) in [("Configs:", &spec.configs), ("Secrets:", &spec.secrets)] {
        for file in page.section(heading, files) {
            page.line(" Target:\t", file.target());
            page.line("  Source:\t", file.source());
        }
    }
}

fn resources(page: &mut Page, resources: ResourceRequirements) {
    let reserved = resources.reservations.unwrap_or_default();
    let limit = resources.limits.unwrap_or_default();
    let mut groups = vec![
        (
            " Reservations:",
            [reserved.nano_cpus, reserved.memory_bytes, 0],
        ),
        (
            " Limits:",
            [limit.nano_cpus, limit.memory_bytes, limit.pids],
        ),
    ];
    groups.retain(|(_, amounts)| amounts.iter().any(|amount| *amount > 0));
    for &(heading, [cpu, memory, pids]) in page.section("Resources:", &groups) {
        page.line(heading, "");
        if cpu > 0 {
            #[expect(clippy::cast_precision_loss, reason = "CPU counts are small")]
            let cpus = cpu as f64 / 1e9;
            page.line("  CPU:\t\t", cpus);
        }
        if memory > 0 {
            page.line("  Memory:\t", human::binary_size(memory));
        }
        if pids > 0 {
            page.line("  PIDs:\t\t", pids);
        }
    }
}

fn health(page: &mut Page, check: &HealthConfig) {
    page.line(" Healthcheck:", "");
    page.line("  Interval = ", GoDuration(check.interval));
    page.line("  Retries = ", check.retries);
    page.line("  StartPeriod =\t", GoDuration(check.start_period));
    page.line("  Timeout =\t", GoDuration(check.timeout));
    for test in page.section("  Tests:", &check.test) {
        page.line("\t Test = ", test);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_service_reads_as_in_docker() {
        let service = json!({"ID": "s1", "Endpoint": {"Ports": [
                {"PublishedPort": 8080, "TargetPort": 80, "Protocol": "tcp", "PublishMode": "ingress"}]},
            "Spec": {"Name": "web", "Labels": {"a": "1"}, "Mode": {"Replicated": {"Replicas": 2}},
                "UpdateConfig": {"Parallelism": 1, "FailureAction": "pause", "Monitor": 5_000_000_000_i64,
                    "MaxFailureRatio": 0, "Order": "stop-first"},
                "EndpointSpec": {"Mode": "vip"},
                "TaskTemplate": {"Placement": {"Constraints": ["node.role==worker"]},
                    "Resources": {"Limits": {"MemoryBytes": 67_108_864, "NanoCPUs": 500_000_000}},
                    "ContainerSpec": {"Image": "nginx:1", "Args": ["a", "b"], "Init": false}}}});
        assert_eq!(
            show(
                &crate::json::typed(service),
                &["front".into()],
                Timestamp::UNIX_EPOCH
            ),
            "\nID:\t\ts1\nName:\t\tweb\nLabels:\n a=1\nService Mode:\tReplicated\n Replicas:\t2\nPlacement:\n Constraints:\t[node.role==worker]\nUpdateConfig:\n Parallelism:\t1\n On failure:\tpause\n Monitoring Period: 5s\n Max failure ratio: 0\n Update order:      stop-first\nContainerSpec:\n Image:\t\tnginx:1\n Args:\t\ta b \n Init:\t\tfalse\nResources:\n Limits:\n  CPU:\t\t0.5\n  Memory:\t64MiB\nNetworks: front \nEndpoint Mode:\tvip\nPorts:\n PublishedPort = 8080\n  Protocol = tcp\n  TargetPort = 80\n  PublishMode = ingress \n"
        );
    }
}
