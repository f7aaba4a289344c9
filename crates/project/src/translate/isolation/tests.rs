use std::fs;

use shoal_api_types::wire::ServiceSpec;
use shoal_compose as compose;
use shoal_types::spec::ContainerOptions;

use super::*;
use crate::model::{desired::Desired, pre_start};

/// Returns the spec of service `a`, which has `keys`, with all warnings and plan lines.
fn translate(keys: &str, facts: &Facts) -> Result<(ServiceSpec, String), String> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yaml");
    let text = format!(
        "
services:
  a: {{image: x, {keys}}}
  vpn: {{image: x, container_name: tunnel, volumes: [/cache, 'data:/data']}}
volumes: {{data: }}
networks:
  closed: {{internal: true}}
  local: {{driver_opts: {{com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}}}}
  apart: {{driver_opts: {{com.docker.network.bridge.enable_icc: 'false'}}}}
"
    );
    fs::write(&file, text).unwrap();
    fs::write(
        directory.path().join("seccomp.json"),
        r#"{"defaultAction":"SCMP_ACT_ALLOW"}"#,
    )
    .unwrap();

    let mut loaded = compose::load_project(&shoal_compose::Sources::of(&file), Some("s")).unwrap();
    apply(&mut loaded, facts);
    let desired = Desired::of(&mut loaded, &Stack("s")).map_err(|error| error.to_string())?;
    let mut specs = desired.services.into_iter().map(|service| service.spec);
    let printed = [loaded.report.warnings(), loaded.report.plan_notes].concat();
    Ok((
        specs.find(|spec| spec.name == "s_a").unwrap(),
        printed.join("\n"),
    ))
}

/// Lists the networks, published ports and container options.
fn summary(spec: &ServiceSpec) -> String {
    let networks = spec.task_template.networks.iter().map(|n| n.target.clone());
    let ports = spec
        .ports()
        .iter()
        .map(|port| port.published_port.to_string());
    let options = spec.labels.iter().filter_map(|(label, text)| {
        Some(format!(
            "{}={text}",
            label.strip_prefix(ContainerOptions::PREFIX)?
        ))
    });
    networks
        .chain(ports)
        .chain(options)
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn keys_become_networks_ports_and_options() {
    for (keys, expected) in [
        ("network_mode: none, ports: ['80:80']", "network_mode=none"),
        ("network_mode: host, ports: ['80:80']", "host"),
        ("network_mode: bridge", "s_default-bridge"),
        ("network_mode: other", "other"),
        ("network_mode: 'service:vpn'", "network_mode=service:s_vpn"),
        (
            "network_mode: 'container:tunnel'",
            "network_mode=service:s_vpn",
        ),
        ("links: [vpn, 'vpn:exit']", "s_default links=s_vpn:exit"),
        ("ports: ['0.0.0.0:1:2', '[::]:1:2']", "s_default 1"),
        (
            "ports: ['127.0.0.1:1:2', {published: 1, target: 2, host_ip: '::1'}, '1:2/udp']",
            "s_default 1 1 port_addresses=127.0.0.1:1:2/tcp,[::1]:1:2/tcp",
        ),
        (
            "ports: ['1:2'], networks: [local]",
            "s_local 1 port_addresses=127.0.0.1:1:2/tcp",
        ),
        ("ports: ['1:2'], networks: [closed]", "s_closed"),
        (
            "devices: [/dev/a, {source: /dev/b, permissions: r}]",
            "s_default devices=/dev/a,/dev/b:r",
        ),
        (
            "privileged: true, pid: host, ipc: private",
            "s_default pid=host privileged=true",
        ),
        (
            "privileged: false, cpu_shares: 512, cpuset: 0",
            "s_default cpu_shares=512 cpuset=0",
        ),
        (
            "security_opt: ['apparmor:strict'], runtime: runsc",
            "s_default apparmor=strict runtime=runsc",
        ),
    ] {
        let (spec, _) = translate(keys, &Facts::default()).expect(keys);
        assert_eq!(summary(&spec), expected, "{keys}");
    }
}

#[test]
fn invalid_values_and_lost_isolation_are_errors() {
    for (keys, expected) in [
        ("network_mode: [none]", "network_mode must be a string"),
        ("network_mode: 'service:a'", "forms a cycle"),
        ("network_mode: 'container:other'", "is not a service"),
        (
            "network_mode: none, networks: [closed]",
            "cannot be combined",
        ),
        ("network_mode: 'service:vpn', ports: [80]", "move it there"),
        (
            "ports: [{target: 1, host_ip: localhost}]",
            "is not a host's IP address",
        ),
        (
            "ports: ['1:2', '127.0.0.1:1:2']",
            "both on one address and on all",
        ),
        ("networks: [apart]", "enable_icc"),
        ("devices: /dev/a", "devices must be a list"),
        ("devices: [a]", "services.a.devices: expected /SOURCE"),
        ("security_opt: ['seccomp:missing.json']", "missing.json"),
        ("security_opt: [no-new-privilege]", "cannot apply"),
        ("volumes_from: [a]", "forms a cycle"),
    ] {
        let error = translate(keys, &Facts::default()).expect_err(keys);
        assert!(error.contains(expected), "{keys}: {error}");
    }
}

#[test]
fn differences_from_compose_are_printed() {
    for (keys, expected) in [
        ("ports: ['10.9.9.9:1:2']", "no node by the address 10.9.9.9"),
        ("pid: 'service:vpn'", "pid has no effect"),
        ("devices: ['']", "ignored: write a path or a CDI name"),
        ("extra_hosts: [h]", "ignored: write HOST=ADDRESS"),
        ("build: {extra_hosts: [h]}", "ignored: write HOST=ADDRESS"),
        (
            "network_mode: bridge, networks: [local]",
            "no effect together with networks",
        ),
        (
            "network_mode: host, x-routes: ['a.test:80']",
            "no effect together with a route",
        ),
        ("links: [missing]", "links has no effect"),
        ("storage_opt: {size: 1g}", "storage_opt has no effect"),
    ] {
        let (_, printed) = translate(keys, &Facts::default()).expect(keys);
        assert!(printed.contains(expected), "{keys}: {printed}");
    }
}

#[test]
fn a_service_that_is_isolated_never_falls_back_to_an_open_network() {
    let keys = "network_mode: 'service:vpn', ports: [80]";
    let after = |mut spec: ServiceSpec, is_current: bool| {
        let label = ("shoal.compose".to_owned(), "true".to_owned());
        spec.labels.extend(is_current.then_some(label));
        let facts = Facts {
            deployed: [("s_a".to_owned(), spec)].into(),
            ..Facts::default()
        };
        translate(keys, &facts)
    };

    assert!(after(ServiceSpec::default(), true).is_err());

    let (upgraded, printed) = after(ServiceSpec::default(), false).unwrap();
    assert!(printed.contains("is not isolated"), "{printed}");
    assert!(after(upgraded, true).is_ok());
}

#[test]
fn volumes_from_shares_named_and_anonymous_volumes() {
    let (mut spec, _) = translate("volumes_from: ['vpn:ro']", &Facts::default()).unwrap();

    let mounts = &spec.container_mut().mounts;
    assert!(mounts[0].source.starts_with("s_vpn-") && mounts[0].read_only);
    assert_eq!(mounts[1].source, "s_data");
}

#[test]
fn a_seccomp_profile_is_read_from_the_project() {
    let (mut spec, _) =
        translate("security_opt: [seccomp=seccomp.json]", &Facts::default()).unwrap();

    let privileges = spec.container_mut().privileges.take().unwrap();
    assert_eq!(privileges.seccomp.unwrap().mode, "custom");
}

#[test]
fn a_pre_start_step_has_the_isolation_of_its_service() {
    let (spec, _) = translate("network_mode: none", &Facts::default()).unwrap();

    let job = pre_start::Step::default().job(&spec, 0);
    assert_eq!(summary(&job), "network_mode=none");
}

fn with_two_gpus() -> Facts {
    let names = ["0", "1", "all"].map(|id| format!("nvidia.com/gpu={id}"));
    Facts {
        cdi_devices: Some(names.into()),
        ..Facts::default()
    }
}

fn reserving(request: &str) -> String {
    format!("deploy: {{resources: {{reservations: {{devices: [{{{request}}}]}}}}}}")
}

#[test]
fn gpu_requests_become_cdi_devices() {
    for (keys, expected) in [
        ("gpus: all".to_owned(), "all"),
        (
            "gpus: [{count: 1}], devices: [/dev/a]".to_owned(),
            "/dev/a,0",
        ),
        (reserving("capabilities: [gpu]"), "all"),
        (
            reserving("driver: nvidia, count: 2, capabilities: [gpu]"),
            "0,1",
        ),
        (reserving("device_ids: ['1'], capabilities: [gpu]"), "1"),
        (
            reserving("driver: cdi, device_ids: [nvidia.com/gpu=0]"),
            "0",
        ),
    ] {
        let (spec, printed) = translate(&keys, &with_two_gpus()).expect(&keys);
        let devices = spec.labels["shoal.container.devices"].replace("nvidia.com/gpu=", "");
        assert_eq!(devices, expected, "{keys}");
        assert!(
            printed.contains("runs only on nodes that have"),
            "{printed}"
        );
    }
}

#[test]
fn a_gpu_request_is_a_warning_if_no_node_has_a_cdi_file() {
    let facts = Facts {
        cdi_devices: Some(Vec::new()),
        ..Facts::default()
    };

    let (_, printed) = translate("gpus: all", &facts).unwrap();
    assert!(printed.contains("gpus has no effect"), "{printed}");
}

#[test]
fn invalid_gpu_requests_are_errors() {
    for (keys, expected) in [
        ("gpus: some".to_owned(), "use all, or 0 to 64"),
        ("gpus: [{count: 3}]".to_owned(), "which no node has"),
        ("gpus: [{cuont: 1}]".to_owned(), "unknown key cuont"),
        (reserving("count: 1"), "needs capabilities"),
        (reserving("driver: tpu"), "use nvidia, amd or cdi"),
        (reserving("count: 1, device_ids: ['0']"), "both count and"),
        (
            reserving("driver: cdi, device_ids: [/dev/sda]"),
            "which no node has",
        ),
    ] {
        let error = translate(&keys, &with_two_gpus()).expect_err(&keys);
        assert!(error.contains(expected), "{keys}: {error}");
    }
}

#[test]
fn a_service_from_an_earlier_release_keeps_running_without_a_missing_gpu() {
    let mut facts = with_two_gpus();
    facts
        .deployed
        .insert("s_a".to_owned(), ServiceSpec::default());

    let (spec, printed) = translate("gpus: [{driver: amd}]", &facts).unwrap();
    assert_eq!(summary(&spec), "s_default");
    assert!(printed.contains("gpus has no effect"), "{printed}");
}
