//! Compares the specs of a service, and describes their differences for a plan.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::DataKind,
    convert::{container_options, kept_spec, options},
    wire::{Mount, NetworkInspect, PortConfig, Service, ServiceSpec, UpdateState},
};
use shoal_types::{
    project_files::{IMAGE_LABEL, PATH_LABEL, TIMELESS_LABEL, UPDATE_LABEL},
    spec::{Route, pages},
    unattended::{CHECKOUT_LABEL, SOURCES_LABEL},
    variable::USES_LABEL,
};

use super::{
    file_keys::Spelling,
    internals, order, pre_start, settings,
    spec::{self, IMAGE, is_compose, is_shipped, mounts, with_network_names},
    variables,
};
use crate::text::printable;

/// Describes what is new in `new`: its differences from `old`, or the routes and ports of a service
/// that does not exist yet.
pub fn describe(
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
    networks: &[NetworkInspect],
) -> Vec<String> {
    Description::of(old, new, networks, &Spelling::default()).all
}

/// The lines of a plan about one service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Description {
    pub all: Vec<String>,
    /// Without the [`internals`].
    pub brief: Vec<String>,
}

impl Description {
    /// Like [`describe`], with the short keys that the Compose file uses.
    pub fn of(
        old: Option<&ServiceSpec>,
        new: &ServiceSpec,
        networks: &[NetworkInspect],
        spelling: &Spelling,
    ) -> Self {
        let Some(old) = old else {
            let none = ServiceSpec::default();
            let all = [route_changes(&none, new), opened_ports(&none, new)].concat();
            return Self {
                brief: all.clone(),
                all,
            };
        };

        let has_other_uses = old.labels.get(USES_LABEL) != new.labels.get(USES_LABEL);
        let (mut old, mut new) = (old.clone(), new.clone());
        let stored = variables::take_changes(&mut old, &mut new);
        let rest = [
            mode_change(&old, &new),
            stored,
            opened_ports(&old, &new),
            changed_files(&old, &new),
            rule_change(&old, &new, "x-rehearse", internals::REHEARSE_LABEL),
            rule_change(&old, &new, "x-copy-data", internals::COPY_DATA_LABEL),
        ]
        .concat();
        let [mut old, mut new] =
            [old, new].map(|spec| normalized(with_network_names(spec, networks)));

        let all = [changes(old.clone(), new.clone(), spelling), rest.clone()].concat();
        internals::remove(&mut old, &mut new);
        let mut lines = Self {
            all,
            brief: [changes(old, new, spelling), rest].concat(),
        };

        if lines.all.is_empty() && has_other_uses {
            lines.push("records where it uses variables, which restarts nothing");
        } else if lines.brief.is_empty() && !lines.all.is_empty() {
            lines.brief.push("details that --verbose shows".to_owned());
        }
        lines
    }

    pub fn push(&mut self, line: &str) {
        self.all.push(line.to_owned());
        self.brief.push(line.to_owned());
    }
}

fn mode_change(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let [old, new] = [old, new].map(|spec| match &spec.mode {
        mode if mode.global_job.is_some() => "global-job",
        mode if mode.global.is_some() => "global",
        mode if mode.is_job() => "replicated-job",
        _ => "replicated",
    });
    let line = format!("deploy.mode: {old} -> {new}, so all tasks stop before the new ones start");
    Vec::from_iter((old != new).then_some(line))
}

/// Returns whether an update changes only the image, variables, replicas or the content of files.
pub(crate) fn is_routine(
    old: &ServiceSpec,
    new: &ServiceSpec,
    networks: &[NetworkInspect],
) -> bool {
    let [old, new] = [old, new].map(|spec| {
        let mut spec = normalized(with_network_names(spec.clone(), networks));
        spec.mode.replicated = None;
        spec.container_mut().image.clear();
        spec.container_mut().env.clear();
        spec
    });
    changes(old, new, &Spelling::default()).is_empty()
}

/// Returns where a published port of `spec` accepts connections, such as "on every node".
pub fn port_scope(spec: &ServiceSpec, port: &PortConfig) -> String {
    let addresses = container_options::port_addresses(spec, port);
    let is_everywhere = addresses
        .iter()
        .all(|addr| addr.is_loopback() || addr.is_unspecified());
    let nodes = match port.protocol_and_mode() {
        (_, "host") => "on the nodes of its tasks",
        _ if is_everywhere => "on every node",
        _ => "on the nodes that have the address",
    };

    let texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    match texts.join(" and ") {
        list if list.is_empty() => nodes.to_owned(),
        list if addresses.iter().any(std::net::IpAddr::is_unspecified) => {
            format!("{nodes}, at {list}")
        }
        list => format!("{nodes}, at {list} only"),
    }
}

/// Describes the `ports` of `spec` with `describe`, which gets a port and the numbers that it is
/// published as and targets. A long range, as TURN servers have, gets one text instead of thousands.
pub fn port_texts<'a>(
    spec: &ServiceSpec,
    ports: impl IntoIterator<Item = &'a PortConfig>,
    describe: impl Fn(&PortConfig, &str, &str) -> String,
) -> Vec<String> {
    const MAX_LISTED: usize = 10;

    let ports: Vec<_> = ports.into_iter().collect();
    let runs = ports.chunk_by(|a, b| {
        (a.published_port + 1, a.target_port + 1) == (b.published_port, b.target_port)
            && a.protocol_and_mode() == b.protocol_and_mode()
            && port_scope(spec, a) == port_scope(spec, b)
    });
    let parts = runs.flat_map(|run| run.chunks(if run.len() > MAX_LISTED { run.len() } else { 1 }));
    let text = |part: &[&PortConfig]| {
        let span = |number: fn(&PortConfig) -> u32| match part {
            [first, .., last] => format!("{}-{}", number(first), number(last)),
            _ => number(part[0]).to_string(),
        };
        describe(
            part[0],
            &span(|port| port.published_port),
            &span(|port| port.target_port),
        )
    };
    parts.map(text).collect()
}

/// Describes the change of the project's `key`, which each service has in `label`.
fn rule_change(old: &ServiceSpec, new: &ServiceSpec, key: &str, label: &str) -> Vec<String> {
    let change = match [old, new].map(|spec| spec.labels.get(label)) {
        [old, new] if old == new => return Vec::new(),
        [None, _] => "on",
        [_, None] => "off",
        _ => "other options",
    };
    vec![format!("{key}: {change}")]
}

fn opened_ports(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let line = |spec: &ServiceSpec, port: &PortConfig, published: &str, target: &str| {
        let (protocol, scope) = (port.protocol_and_mode().0, port_scope(spec, port));
        match port.published_port {
            0 => format!("opens a free port for {target}/{protocol} {scope}"),
            _ => format!("opens port {published}/{protocol} {scope}"),
        }
    };
    let single = |spec: &ServiceSpec, port: &PortConfig| {
        line(
            spec,
            port,
            &port.published_port.to_string(),
            &port.target_port.to_string(),
        )
    };

    let open: BTreeSet<_> = old.ports().iter().map(|port| single(old, port)).collect();
    let added = new
        .ports()
        .iter()
        .filter(|port| !open.contains(&single(new, port)));
    port_texts(new, added, |port, published, target| {
        line(new, port, published, target)
    })
}

/// Describes the secrets, configs and project files that keep their name, but get other content.
fn changed_files(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mut lines = Vec::new();
    for kind in DataKind::ALL {
        for file in spec::files(new, kind) {
            let mut others = spec::files(old, kind).iter();
            if others.any(|other| other.source() == file.source() && other.id() != file.id()) {
                lines.push(format!(
                    "{} {}: new content",
                    kind.singular(),
                    file.source()
                ));
            }
        }
    }

    let label = |mount: &Mount, key: &str| mount.volume_options.as_ref()?.labels.get(key).cloned();
    for mount in mounts(new) {
        let before = mounts(old)
            .iter()
            .find(|other| other.target == mount.target);
        if before.is_some_and(|before| label(before, IMAGE_LABEL) != label(mount, IMAGE_LABEL)) {
            let content = if is_shipped(mount) || label(mount, UPDATE_LABEL).is_some() {
                "content"
            } else {
                "initial content"
            };
            lines.extend(label(mount, PATH_LABEL).map(|path| format!("{path}: new {content}")));
        }
    }
    lines
}

/// Whether `old` needs no update to reach `spec`. An update with the same spec resumes a paused rollout and runs a job again.
pub fn is_current(old: &Service, spec: &ServiceSpec, networks: &[NetworkInspect]) -> bool {
    !matches!(
        old.update_state(),
        UpdateState::Paused | UpdateState::RollbackPaused
    ) && !spec.runs_when_updated()
        && is_same(&old.spec, spec, networks)
}

/// Whether an update from the stored spec `old` to `new` would have no effect.
pub fn is_same(old: &ServiceSpec, new: &ServiceSpec, networks: &[NetworkInspect]) -> bool {
    let [old, mut new] =
        [old, new].map(|spec| normalized(with_network_names(spec.clone(), networks)));

    // The daemon hides this label from administrators while the service runs an image that a deploy token has built.
    if !old.labels.contains_key(IMAGE) {
        new.labels.remove(IMAGE);
    }
    old == new
}

/// Returns the spec as the cluster would store it. A spec that this build cannot handle is unchanged; another daemon may accept it.
fn normalized(spec: ServiceSpec) -> ServiceSpec {
    kept_spec(&spec).ok().flatten().unwrap_or(spec)
}

/// Lists the differences between two specs, ignoring the fields that a deployment or the cluster fills in.
fn changes(old: ServiceSpec, mut new: ServiceSpec, spelling: &Spelling) -> Vec<String> {
    order::keep(&old, &mut new);
    let mut out = route_changes(&old, &new);
    out.extend(response_changes(&old, &new));
    match [&old, &new].map(is_compose) {
        [false, true] => out.push("switches to Compose's rules for volumes and names".to_owned()),
        [true, false] => out.push("switches to Swarm's rules for volumes and names".to_owned()),
        _ => {}
    }

    let [old, new] = [old, new].map(|mut spec| {
        spec.labels.retain(|label, _| {
            Route::name_in(label).is_none() && !label.starts_with(pages::PREFIX)
        });
        spec.labels.remove(options::AUTO_ROLLBACK);
        spec.labels.remove(IMAGE);
        spec.labels.remove(USES_LABEL);
        spec.labels.remove(SOURCES_LABEL);
        spec.labels.remove(CHECKOUT_LABEL);
        spec.labels.remove(internals::REHEARSE_LABEL);
        spec.labels.remove(internals::COPY_DATA_LABEL);
        spec.labels.remove(options::COMPOSE);
        spec.labels.remove(pre_start::LABEL);
        for options in spec
            .container_mut()
            .mounts
            .iter_mut()
            .filter_map(|mount| mount.volume_options.as_mut())
        {
            options.labels.remove(IMAGE_LABEL);
            options.labels.remove(TIMELESS_LABEL);
        }
        spec
    });
    out.extend(settings::differences(old, new, spelling));
    out
}

/// Lists the removed routes, then the added ones.
fn route_changes(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mut lines = Vec::new();
    for (sign, from, other) in [("-", old, new), ("+", new, old)] {
        let routes = options::route_labels(&from.labels);
        let missing = routes.filter(|(label, text)| other.labels.get(*label) != Some(*text));
        lines.extend(
            missing.map(|(_, text)| format!("route: {sign} {}", printable::one_line(text))),
        );
    }
    lines
}

/// Lists the changes of the error pages, without their content, and of the automatic rollback.
fn response_changes(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let labels: BTreeSet<&String> = old.labels.keys().chain(new.labels.keys()).collect();
    let changed = labels
        .into_iter()
        .filter(|label| old.labels.get(*label) != new.labels.get(*label));
    let lines = changed.filter_map(|label| {
        let value = new.labels.get(label).map(String::as_str);
        if label == options::AUTO_ROLLBACK {
            return Some(format!("x-auto-rollback: {}", value.unwrap_or("false")));
        }
        let change = value.map_or("removed", |_| "new content");
        Some(format!(
            "x-error-pages.{}: {change}",
            label.strip_prefix(pages::PREFIX)?
        ))
    });
    lines
        .map(|line| printable::one_line(&line).into_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::typed;

    fn service(env: &str, replicas: u64) -> ServiceSpec {
        typed(json!({
            "Name": "s_web",
            "Labels": {IMAGE: "web:1"},
            "Mode": {"Replicated": {"Replicas": replicas}},
            "TaskTemplate": {"ContainerSpec": {"Image": "web:1", "Env": [env, "B=1"], "Args": []}},
        }))
    }

    #[test]
    fn a_hidden_image_label_is_no_reason_for_an_update() {
        let (mut old, mut new) = (service("A=1", 1), service("A=1", 1));
        old.labels.remove(IMAGE);
        assert!(is_same(&old, &new, &[]));

        new.container_mut().image = "web:2".to_owned();
        assert!(!is_same(&old, &new, &[]));
    }

    #[test]
    fn only_new_settings_make_an_update_unusual() {
        let (old, mut new) = (service("A=1", 1), service("A=2", 3));
        new.container_mut().image = "web:2".to_owned();
        assert!(is_routine(&old, &new, &[]));

        new.container_mut().read_only = true;
        assert!(!is_routine(&old, &new, &[]));
    }

    #[test]
    fn changed_routes_are_shown_whole() {
        let with_route = |text: &str| {
            let mut spec = service("A=1", 1);
            spec.labels.insert("shoal.route.a".into(), text.into());
            spec
        };
        assert_eq!(
            changes(
                with_route("a.test:80"),
                with_route("a.test:81,strip"),
                &Spelling::default()
            ),
            ["route: - a.test:80", "route: + a.test:81,strip"]
        );
    }

    #[test]
    fn a_long_range_of_ports_is_one_line() {
        let opened = |last: u32| {
            let ports = (100..=last).map(|number| PortConfig {
                published_port: number,
                target_port: number,
                ..PortConfig::default()
            });
            let mut new = ServiceSpec::default();
            new.endpoint_spec.get_or_insert_default().ports = ports.collect();
            opened_ports(&ServiceSpec::default(), &new)
        };
        assert_eq!(opened(9000), ["opens port 100-9000/tcp on every node"]);
        assert_eq!(opened(102).len(), 3);
    }
}
