//! Converts Docker's service spec to the stored type and fills in Docker's defaults (swarmkit `api/defaults/service.go`,
//! `manager/controlapi/service.go`).

use std::{collections::BTreeSet, time::Duration};

use shoal_types::{
    NetworkId,
    extension::TaskSpecExtensions,
    spec::{
        EndpointMode, EndpointSpec, FailureAction, GenericResource, LogDriver, LogDriverError,
        Placement, Platform, PortConfig, Protocol, PublishMode, Resources, RestartCondition,
        RestartPolicy, ServiceMode, ServiceSpec, Swap, TaskSpec, UpdateConfig, UpdateOrder,
    },
};

use super::{
    attachment::{Resolve, networks},
    client_diff,
    container::container_spec,
    container_options,
    error::{Result, SpecError},
    fields::{dns_name, duration, only_empty},
    options,
    schedule::schedule,
    service_out::service_spec_out,
};
use crate::wire;

/// A thousandth of a CPU.
const MIN_NANO_CPUS: i64 = 1_000_000;
const MIN_MEMORY_BYTES: i64 = 4 << 20;

/// Converts a service spec. An empty name stays empty, so that the caller can choose one.
pub fn service_spec(
    spec: wire::ServiceSpec,
    registry_auth: Option<String>,
    resolve: &dyn Resolve,
) -> Result<ServiceSpec> {
    let sent = spec.clone();
    if !spec.name.is_empty() {
        dns_name(&spec.name, &spec.labels)?;
    }
    let mode = mode(&spec.mode)?;
    let job = mode.is_job();
    let jobs_do_not_update = "update configuration is not allowed for jobs";
    if job && spec.update_config.is_some() {
        return Err(SpecError::invalid("UpdateConfig", jobs_do_not_update));
    }
    if job && spec.rollback_config.is_some() {
        return Err(SpecError::invalid("RollbackConfig", jobs_do_not_update));
    }
    let mut template = spec.task_template;
    if template.networks.is_empty() {
        template.networks = spec.networks;
    }
    // Unlimited retries, the default of jobs, would block all later runs of a schedule.
    if template.restart_policy.is_none() && spec.labels.contains_key(options::SCHEDULE) {
        template.restart_policy = Some(wire::RestartPolicy {
            condition: "none".to_owned(),
            ..wire::RestartPolicy::default()
        });
    }
    let mut stored = ServiceSpec {
        name: spec.name,
        labels: spec.labels,
        task: task_spec(template, registry_auth, job, resolve)?.into(),
        mode,
        update: update_config(spec.update_config, "UpdateConfig")?,
        rollback: update_config(spec.rollback_config, "RollbackConfig")?,
        endpoint: endpoint_spec(spec.endpoint_spec.unwrap_or_default())?,
        extensions: Default::default(),
    };
    options::apply(&mut stored)?;
    super::protect::apply(&mut stored)?;
    container_options::apply(&mut stored)?;
    if !stored.extensions.compose {
        super::validate::variable_templates(&stored.task.container)?;
    }
    stored.extensions.schedule = schedule(&stored, resolve)?;
    stored.extensions.client_diff = client_diff::compute(service_spec_out(&stored, false), sent);
    Ok(stored)
}

fn mode(mode: &wire::ServiceMode) -> Result<ServiceMode> {
    let wire::ServiceMode {
        replicated,
        global,
        replicated_job,
        global_job,
    } = mode;
    match (replicated, global, replicated_job, global_job) {
        (None, None, None, None) => Ok(ServiceMode::Replicated { replicas: 1 }),
        (Some(r), None, None, None) => Ok(ServiceMode::Replicated {
            replicas: r.replicas.unwrap_or(1),
        }),
        (None, Some(_), None, None) => Ok(ServiceMode::Global),
        (None, None, Some(job), None) => {
            let max_concurrent = job.max_concurrent.unwrap_or(1);
            Ok(ServiceMode::ReplicatedJob {
                max_concurrent,
                total_completions: job.total_completions.unwrap_or(max_concurrent),
            })
        }
        (None, None, None, Some(_)) => Ok(ServiceMode::GlobalJob),
        _ => Err(SpecError::invalid(
            "Mode",
            "must specify only one service mode",
        )),
    }
}

fn task_spec(
    template: wire::TaskSpec,
    registry_auth: Option<String>,
    job: bool,
    resolve: &dyn Resolve,
) -> Result<TaskSpec> {
    match template.runtime.as_str() {
        "" | "container" => {}
        "plugin" | "attachment" => {
            return Err(SpecError::unsupported(
                "TaskTemplate.Runtime",
                format!("only containers can be run, not {}s", template.runtime),
            ));
        }
        other => {
            let message = format!("unknown runtime {other:?}");
            return Err(SpecError::invalid("TaskTemplate.Runtime", message));
        }
    }
    let container_only = "only containers can be run";
    only_empty(
        &template.plugin_spec,
        "TaskTemplate.PluginSpec",
        container_only,
    )?;
    only_empty(
        &template.network_attachment_spec,
        "TaskTemplate.NetworkAttachmentSpec",
        container_only,
    )?;
    let container = template.container_spec.ok_or_else(|| {
        SpecError::invalid(
            "TaskTemplate.ContainerSpec",
            "TaskSpec: missing runtime: a container spec must be provided",
        )
    })?;
    let resources = template.resources.unwrap_or_default();
    let limits = limits(&resources.limits.unwrap_or_default())?;
    let swap = swap(resources.swap_bytes, resources.memory_swappiness, &limits)?;
    let (mut networks, sysctls) = networks(template.networks, resolve)?;
    let mut extensions = TaskSpecExtensions::default();
    extensions.interface_sysctls = sysctls;
    let host_network = networks.iter().any(|n| n.network == NetworkId::HOST);
    networks.retain(|n| n.network != NetworkId::HOST);
    Ok(TaskSpec {
        container: container_spec(container, registry_auth)?,
        limits,
        reservations: reservations(resources.reservations.unwrap_or_default())?,
        restart: restart_policy(template.restart_policy.unwrap_or_default(), job)?,
        placement: placement(template.placement.unwrap_or_default())?,
        networks,
        force_update: template.force_update,
        log_driver: template.log_driver.map(log_driver).transpose()?,
        host_network,
        swap,
        extensions,
    })
}

fn swap(bytes: Option<i64>, swappiness: Option<i64>, limits: &Resources) -> Result<Swap> {
    const FIELD: &str = "TaskTemplate.Resources.SwapBytes";
    if bytes.is_some() && limits.memory_bytes == 0 {
        let message = "swap can only be limited together with memory";
        return Err(SpecError::invalid(FIELD, message));
    }
    if let Some(less) = bytes.filter(|bytes| *bytes < -1) {
        let message = format!("invalid amount of swap {less}: Must be -1 (unlimited) or more");
        return Err(SpecError::invalid(FIELD, message));
    }
    // In Docker, -1 selects the kernel's default.
    let swappiness = swappiness.filter(|swappiness| *swappiness != -1);
    let number = |value| match u8::try_from(value) {
        Ok(value @ 0..=100) => Ok(value),
        _ => Err(SpecError::invalid(
            "TaskTemplate.Resources.MemorySwappiness",
            format!("invalid swappiness {value}: Must be between 0 and 100"),
        )),
    };
    Ok(Swap {
        bytes,
        swappiness: swappiness.map(number).transpose()?,
    })
}

fn log_driver(driver: wire::DriverConfig) -> Result<LogDriver> {
    const FIELD: &str = "TaskTemplate.LogDriver";
    let driver = LogDriver {
        name: driver.name,
        options: driver.options,
    };
    match driver.check() {
        Ok(()) => Ok(driver),
        Err(error) => {
            let field = match &error {
                LogDriverError::Driver { .. } => format!("{FIELD}.Name"),
                LogDriverError::Option { option, .. } => format!("{FIELD}.Options.{option}"),
                LogDriverError::Value { option, .. } => format!("{FIELD}.Options.{option}"),
            };
            Err(SpecError::log_driver(field, &error))
        }
    }
}

fn limits(limit: &wire::Limit) -> Result<Resources> {
    const FIELD: &str = "TaskTemplate.Resources.Limits";
    Ok(Resources {
        nano_cpus: nano_cpus(limit.nano_cpus, FIELD)?,
        memory_bytes: memory(limit.memory_bytes, FIELD)?,
        // In Docker, both 0 and -1 mean that there is no limit.
        pids: u64::try_from(limit.pids).unwrap_or(0),
        generic: Vec::new(),
    })
}

fn reservations(resources: wire::Resources) -> Result<Resources> {
    const FIELD: &str = "TaskTemplate.Resources.Reservations";
    let generic = resources
        .generic_resources
        .into_iter()
        .enumerate()
        .map(|(n, resource)| {
            let field = format!("{FIELD}.GenericResources[{n}]");
            let discrete = match (resource.discrete, resource.named) {
                (Some(discrete), _) => discrete,
                (None, Some(wire::NamedResource { kind, value }))
                    if !kind.is_empty() && !value.is_empty() =>
                {
                    return Ok(GenericResource::Named { kind, value });
                }
                _ => {
                    let message = "a generic resource needs a kind, and a count or a name";
                    return Err(SpecError::invalid(&field, message));
                }
            };
            let count = u64::try_from(discrete.value)
                .ok()
                .filter(|count| *count > 0);
            let count = count.ok_or_else(|| {
                let message = format!("invalid generic-resource count {}", discrete.value);
                SpecError::invalid(&field, message)
            })?;
            Ok(GenericResource::Discrete {
                kind: discrete.kind,
                count,
            })
        });
    Ok(Resources {
        nano_cpus: nano_cpus(resources.nano_cpus, FIELD)?,
        memory_bytes: memory(resources.memory_bytes, FIELD)?,
        pids: 0,
        generic: generic.collect::<Result<_>>()?,
    })
}

fn nano_cpus(value: i64, field: &str) -> Result<u64> {
    if value != 0 && value < MIN_NANO_CPUS {
        #[expect(clippy::cast_precision_loss, reason = "shown to a person")]
        let cpus = value as f64 / 1e9;
        let message = format!("invalid cpu value {cpus}: Must be at least 0.001");
        return Err(SpecError::invalid(format!("{field}.NanoCPUs"), message));
    }
    Ok(value.unsigned_abs())
}

fn memory(value: i64, field: &str) -> Result<u64> {
    if value != 0 && value < MIN_MEMORY_BYTES {
        let message = format!("invalid memory value {value}: Must be at least 4MiB");
        return Err(SpecError::invalid(format!("{field}.MemoryBytes"), message));
    }
    Ok(value.unsigned_abs())
}

fn restart_policy(policy: wire::RestartPolicy, job: bool) -> Result<RestartPolicy> {
    const FIELD: &str = "TaskTemplate.RestartPolicy";
    let default = RestartPolicy::default();
    let condition = match policy.condition.as_str() {
        // A job that succeeded is not restarted, so "any" means "on-failure".
        "" if job => RestartCondition::OnFailure,
        "" => default.condition,
        "none" => RestartCondition::None,
        "on-failure" => RestartCondition::OnFailure,
        "any" => RestartCondition::Any,
        other => {
            let message =
                format!("invalid RestartCondition: {other:?}: use none, on-failure or any");
            return Err(SpecError::invalid(format!("{FIELD}.Condition"), message));
        }
    };
    Ok(RestartPolicy {
        condition,
        delay: policy.delay.map_or(Ok(default.delay), |delay| {
            let message = "TaskSpec: restart-delay cannot be negative";
            duration(delay, &format!("{FIELD}.Delay"), message)
        })?,
        max_attempts: policy.max_attempts.unwrap_or(0),
        window: policy.window.map_or(Ok(Duration::ZERO), |window| {
            let message = "TaskSpec: restart-window cannot be negative";
            duration(window, &format!("{FIELD}.Window"), message)
        })?,
    })
}

fn placement(placement: wire::Placement) -> Result<Placement> {
    let spread = placement
        .preferences
        .into_iter()
        .enumerate()
        .map(|(n, preference)| {
            let field = format!("TaskTemplate.Placement.Preferences[{n}]");
            let spread = preference.spread.ok_or_else(|| {
                SpecError::invalid(field, "a placement preference must use the spread strategy")
            })?;
            Ok(spread.spread_descriptor)
        });
    Ok(Placement {
        spread: spread.collect::<Result<_>>()?,
        constraints: placement.constraints,
        max_replicas_per_node: placement.max_replicas,
        platforms: placement
            .platforms
            .into_iter()
            .map(|p| Platform {
                architecture: p.architecture,
                os: p.os,
            })
            .collect(),
    })
}

fn update_config(config: Option<wire::UpdateConfig>, field: &str) -> Result<UpdateConfig> {
    let default = UpdateConfig::default();
    let Some(config) = config else {
        return Ok(default);
    };
    let failure_action = match config.failure_action.as_str() {
        "continue" => FailureAction::Continue,
        "rollback" if field == "UpdateConfig" => FailureAction::Rollback,
        // A rollback cannot be rolled back, so it pauses, as in Docker.
        "" | "pause" | "rollback" => FailureAction::Pause,
        other => {
            let message = format!(
                "unrecognized update failure action {other}: use pause, continue or rollback"
            );
            return Err(SpecError::invalid(
                format!("{field}.FailureAction"),
                message,
            ));
        }
    };
    let order = match config.order.as_str() {
        "" | "stop-first" => UpdateOrder::StopFirst,
        "start-first" => UpdateOrder::StartFirst,
        other => {
            let message =
                format!("unrecognized updateconfig order: {other}: use stop-first or start-first");
            return Err(SpecError::invalid(format!("{field}.Order"), message));
        }
    };
    if !(0.0..=1.0).contains(&config.max_failure_ratio) {
        return Err(SpecError::invalid(
            format!("{field}.MaxFailureRatio"),
            "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1",
        ));
    }
    let monitor = duration(
        config.monitor,
        &format!("{field}.Monitor"),
        "TaskSpec: update-monitor cannot be negative",
    )?;
    Ok(UpdateConfig {
        parallelism: config.parallelism,
        delay: duration(
            config.delay,
            &format!("{field}.Delay"),
            "TaskSpec: update-delay cannot be negative",
        )?,
        failure_action,
        monitor: if monitor.is_zero() {
            default.monitor
        } else {
            monitor
        },
        max_failure_ratio: config.max_failure_ratio,
        order,
    })
}

fn endpoint_spec(spec: wire::EndpointSpec) -> Result<EndpointSpec> {
    let mode = match spec.mode.as_str() {
        "" | "vip" => EndpointMode::Vip,
        "dnsrr" => EndpointMode::DnsRoundRobin,
        other => {
            let message = format!("invalid endpoint mode {other:?}: expected vip or dnsrr");
            return Err(SpecError::invalid("EndpointSpec.Mode", message));
        }
    };
    let ports = spec.ports.into_iter().enumerate();
    let ports: Vec<PortConfig> = ports
        .map(|(n, port)| port_config(n, port))
        .collect::<Result<_>>()?;
    let mut taken = BTreeSet::new();
    for (n, port) in ports.iter().enumerate() {
        let field = format!("EndpointSpec.Ports[{n}]");
        if mode == EndpointMode::DnsRoundRobin && port.mode == PublishMode::Ingress {
            return Err(SpecError::invalid(
                field,
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
            ));
        }
        // A published port may appear only once. Port 0 may repeat, because it requests an automatically assigned port.
        if port.published != 0 && !taken.insert((port.protocol, port.published)) {
            return Err(SpecError::invalid(
                field,
                "EndpointSpec: duplicate published ports provided",
            ));
        }
    }
    Ok(EndpointSpec { mode, ports })
}

fn port_config(n: usize, port: wire::PortConfig) -> Result<PortConfig> {
    let field = |name: &str| format!("EndpointSpec.Ports[{n}].{name}");
    let protocol = match port.protocol.as_str() {
        "" | "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => Protocol::Sctp,
        other => {
            let message = format!("invalid protocol {other:?}: expected tcp, udp or sctp");
            return Err(SpecError::invalid(field("Protocol"), message));
        }
    };
    let mode = match port.publish_mode.as_str() {
        "" | "ingress" => PublishMode::Ingress,
        "host" => PublishMode::Host,
        other => {
            let message = format!("invalid publish mode {other:?}: expected ingress or host");
            return Err(SpecError::invalid(field("PublishMode"), message));
        }
    };
    let number = |value: u32, name: &str| {
        u16::try_from(value).map_err(|_| {
            SpecError::invalid(
                field(name),
                format!("invalid port {value}: must be at most 65535"),
            )
        })
    };
    let target = number(port.target_port, "TargetPort")?;
    if target == 0 {
        return Err(SpecError::invalid(
            field("TargetPort"),
            "a target port must be provided",
        ));
    }
    Ok(PortConfig {
        name: port.name,
        protocol,
        target,
        published: number(port.published_port, "PublishedPort")?,
        mode,
    })
}
