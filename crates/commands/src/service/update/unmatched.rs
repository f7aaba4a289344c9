//! Warns about `--*-rm` flags that match nothing.

use shoal_api_types::wire::{ContainerSpec, FileReference, PortConfig, ServiceSpec};

use crate::{opts::list::key, service::args::UpdateArgs};

/// Returns a warning for each value of a `--*-rm` flag that `spec` does not contain.
pub(in crate::service) fn unmatched(args: &UpdateArgs, spec: &ServiceSpec) -> Vec<String> {
    fn all<'a>(items: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
        items.into_iter().map(String::as_str).collect()
    }
    let none = ContainerSpec::default();
    let container = spec.task_template.container_spec.as_ref().unwrap_or(&none);
    let [secrets, configs] = [&container.secrets, &container.configs]
        .map(|files| files.iter().map(FileReference::source).collect());
    let mounts = container.mounts.iter().map(|mount| &mount.target);
    let lists = [
        ("label", &args.label_rm, all(spec.labels.keys())),
        (
            "container-label",
            &args.container_label_rm,
            all(container.labels.keys()),
        ),
        (
            "env",
            &args.env_rm,
            container.env.iter().map(|entry| key(entry)).collect(),
        ),
        ("secret", &args.secret_rm, secrets),
        ("config", &args.config_rm, configs),
        ("mount", &args.mount_rm, all(mounts)),
        (
            "constraint",
            &args.constraint_rm,
            all(spec.task_template.constraints()),
        ),
    ];
    let mut notes = unmatched_ports(args, spec.ports());
    for (flag, removed, existing) in lists {
        let has = if existing.is_empty() {
            "none".to_owned()
        } else {
            existing.join(", ")
        };
        for name in removed {
            let wanted = if flag.ends_with("label") {
                key(name)
            } else {
                name
            };
            if !existing.contains(&wanted) {
                notes.push(format!(
                    "--{flag}-rm {name}: the service has no such {flag}. Current values: {has}"
                ));
            }
        }
    }
    notes
}

/// `--publish-rm` matches by target port, protocol and mode.
pub(super) fn is_same_port(a: &PortConfig, b: &PortConfig) -> bool {
    a.target_port == b.target_port && a.protocol_and_mode() == b.protocol_and_mode()
}

/// Returns warnings for unmatched `--publish-rm` values. Users often give the published port instead of the target port, so the
/// warning suggests the correct flag.
fn unmatched_ports(args: &UpdateArgs, ports: &[PortConfig]) -> Vec<String> {
    let removed = args.publish_rm.iter().flat_map(|ports| &ports.0);
    let unmatched = removed.filter(|removed| !ports.iter().any(|port| is_same_port(removed, port)));
    unmatched
        .map(|port| {
            let wanted = port.target_port;
            let same = ports.iter().find(|port| port.target_port == wanted);
            let Some(other) =
                same.or_else(|| ports.iter().find(|port| port.published_port == wanted))
            else {
                return format!("no port with target {wanted}");
            };
            let target = other.target_port;
            let reason = if same.is_some() {
                "it is published with another protocol or mode".to_owned()
            } else {
                format!("{wanted} is published for target {target}")
            };
            let value = match other.protocol_and_mode() {
                ("tcp", "ingress") => target.to_string(),
                (protocol, mode) => format!("target={target},protocol={protocol},mode={mode}"),
            };
            format!(
                "no port with target {wanted}/{}; {reason}. Remove it with --publish-rm {value}",
                port.protocol
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn removing_something_absent_is_reported() {
        let spec = crate::json::typed(json!({
            "Labels": {"tier": "front"},
            "TaskTemplate": {"ContainerSpec": {"Env": ["A=1"], "Secrets": [{"SecretName": "db"}]}},
            "EndpointSpec": {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8081, "PublishMode": "ingress"},
                {"Protocol": "udp", "TargetPort": 53, "PublishedPort": 53, "PublishMode": "host"}]},
        }));
        let texts = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect();
        let args = |ports: &[&str], env: &[&str]| UpdateArgs {
            publish_rm: ports.iter().map(|port| port.parse().unwrap()).collect(),
            env_rm: texts(env),
            label_rm: texts(&["tier"]),
            secret_rm: texts(&["db"]),
            ..UpdateArgs::default()
        };
        assert_eq!(unmatched(&args(&["80"], &["A"]), &spec), [""; 0]);
        assert_eq!(
            unmatched(&args(&["8081", "53"], &["B"]), &spec),
            [
                "no port with target 8081/tcp; 8081 is published for target 80. Remove it with --publish-rm 80",
                "no port with target 53/tcp; it is published with another protocol or mode. Remove it with --publish-rm target=53,protocol=udp,mode=host",
                "--env-rm B: the service has no such env. Current values: A",
            ]
        );
    }
}
