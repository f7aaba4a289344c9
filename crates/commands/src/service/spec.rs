//! Builds a service spec from the flags of `service create`. The flags that `service update` shares are applied here too.

use std::collections::BTreeMap;

use shoal_api_types::{
    client::{Client, DataKind},
    convert::options,
    wire::{
        ContainerSpec, DnsConfig, DriverConfig, EndpointSpec, Global, Placement, Replicated,
        ReplicatedJob, RestartPolicy, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig,
    },
};
use shoal_project::model::{
    route,
    spec::{self, no_healthcheck},
};

use super::{
    args::{Common, CreateArgs, UpdateFlags},
    lookup,
};
use crate::{
    error::{CliError, Result},
    opts::{assign, generic, list},
    router,
};

/// SwarmKit's default restart delay and update monitoring period, in nanoseconds.
const FIVE_SECONDS: i64 = 5_000_000_000;

/// Returns the spec, with networks, secrets and configs resolved to their IDs.
pub(crate) async fn create(api: &Client, args: &CreateArgs) -> Result<ServiceSpec> {
    let common = &args.common;
    let task_template = TaskSpec {
        container_spec: Some(container(args)?),
        placement: Some(Placement {
            constraints: args.constraint.clone(),
            preferences: args.placement_pref.clone(),
            ..Placement::default()
        }),
        ..TaskSpec::default()
    };
    let mut spec = ServiceSpec {
        name: args.name.clone().unwrap_or_default(),
        labels: list::pairs(&args.label),
        task_template,
        mode: mode(args)?,
        endpoint_spec: Some(EndpointSpec {
            mode: common
                .endpoint_mode
                .as_deref()
                .unwrap_or("vip")
                .to_lowercase(),
            ports: args
                .publish
                .iter()
                .flat_map(|ports| ports.0.clone())
                .collect(),
        }),
        ..ServiceSpec::default()
    };
    apply_common(&mut spec, common);
    if !args.route.is_empty() {
        route::add(&mut spec.labels, &args.route)?;
        router::require(api).await?;
    }
    if spec.mode.is_job() && (spec.update_config.is_some() || spec.rollback_config.is_some()) {
        return Err(CliError::message(
            "update and rollback configuration is not supported for jobs",
        ));
    }

    let networks = &mut spec.task_template.networks;
    for network in &args.network {
        networks.push(network.to_wire(lookup::network(api, &network.target).await?));
    }
    networks.sort_by(|a, b| a.target.cmp(&b.target));
    let container = spec.container_mut();
    container.configs = lookup::references(api, DataKind::Config, &args.config).await?;
    lookup::set_credential_spec(api, container, common.credential_spec.as_ref()).await?;
    container.secrets = lookup::references(api, DataKind::Secret, &args.secret).await?;

    let resources = spec.task_template.resources.get_or_insert_default();
    resources.limits.get_or_insert_default();
    let reservations = resources.reservations.get_or_insert_default();
    reservations.generic_resources = generic::resources(&args.generic_resource)?;
    Ok(spec)
}

fn container(args: &CreateArgs) -> Result<ContainerSpec> {
    let common = &args.common;
    let (image, words) = args
        .words
        .split_first()
        .expect("the image is a required argument");
    let env = list::env_files(&args.env_file)?;
    let (capability_add, capability_drop) = spec::capabilities(&common.cap_add, &common.cap_drop);
    // The last limit of each name wins.
    let ulimits: BTreeMap<_, _> = args
        .ulimit
        .iter()
        .map(|limit| (&limit.name, limit.to_wire()))
        .collect();
    let mut container = ContainerSpec {
        image: image.clone(),
        labels: list::pairs(&args.container_label),
        args: words.to_vec(),
        env: list::merge_env(env.into_iter().chain(args.env.iter().cloned())),
        groups: args.group.clone(),
        init: Some(false),
        mounts: args.mount.iter().map(|mount| mount.0.clone()).collect(),
        hosts: spec::hosts_lines(&args.host),
        dns_config: Some(DnsConfig {
            nameservers: args.dns.clone(),
            search: args.dns_search.clone(),
            options: args.dns_option.clone(),
        }),
        sysctls: list::pairs(&args.sysctl),
        capability_add,
        capability_drop,
        ulimits: ulimits.into_values().collect(),
        ..ContainerSpec::default()
    };
    let has_command = common
        .health_cmd
        .as_ref()
        .is_some_and(|command| !command.is_empty());
    let has_retries = common.health_retries.is_some_and(|retries| retries != 0);
    apply_health(&mut container, common, has_command || has_retries)?;
    Ok(container)
}

fn mode(args: &CreateArgs) -> Result<ServiceMode> {
    let common = &args.common;
    let jobs = "replicated or replicated-job";
    let replicas = (common.replicas.is_some(), "replicas", jobs);
    let per_node = common.replicas_max_per_node.is_some_and(|max| max > 0);
    let per_node = (per_node, "replicas-max-per-node", jobs);
    let concurrent = (
        common.max_concurrent.is_some(),
        "max-concurrent",
        "replicated-job",
    );
    let mut mode = ServiceMode::default();
    let forbidden = match args.mode.as_str() {
        "global" => {
            mode.global = Some(Global {});
            vec![replicas, per_node, concurrent]
        }
        "global-job" => {
            mode.global_job = Some(Global {});
            vec![per_node, concurrent, replicas]
        }
        "replicated" => {
            mode.replicated = Some(Replicated {
                replicas: common.replicas,
            });
            vec![concurrent]
        }
        "replicated-job" => {
            mode.replicated_job = Some(ReplicatedJob {
                max_concurrent: common.max_concurrent.or(common.replicas),
                total_completions: common.replicas,
            });
            Vec::new()
        }
        other => {
            return Err(CliError::message(format!(
                "Unknown mode: {other}, only replicated and global supported\nFor jobs, use replicated-job or global-job"
            )));
        }
    };
    match forbidden.iter().find(|(given, ..)| *given) {
        Some((_, flag, modes)) => Err(CliError::message(format!(
            "{flag} can only be used with {modes} mode"
        ))),
        None => Ok(mode),
    }
}

fn apply_volume_options(labels: &mut BTreeMap<String, String>, common: &Common) {
    if let Some(policy) = common.volume_policy {
        labels.insert(options::VOLUMES.to_owned(), policy.to_string());
    }
    if let Some(writers) = &common.writers {
        labels.insert(options::WRITERS.to_owned(), writers.clone());
    }
}

/// Applies the flags that mean the same in `create` and `update`. An omitted flag changes nothing.
pub(super) fn apply_common(spec: &mut ServiceSpec, common: &Common) {
    apply_restart_max_delay(spec, common);
    apply_autoscale(spec, common);
    common.schedule.apply(&mut spec.labels);
    apply_volume_options(&mut spec.labels, common);
    let container = spec.container_mut();
    assign(
        &mut container.command,
        common.entrypoint.clone().map(|words| words.0),
    );
    assign(&mut container.dir, common.workdir.as_ref());
    assign(&mut container.user, common.user.as_ref());
    assign(&mut container.hostname, common.hostname.as_ref());
    assign(&mut container.isolation, common.isolation.as_ref());
    assign(&mut container.stop_signal, common.stop_signal.as_ref());
    assign(&mut container.init, common.init);
    assign(&mut container.tty, common.tty);
    assign(&mut container.read_only, common.read_only);
    assign(
        &mut container.stop_grace_period,
        common.stop_grace_period.map(i64::from),
    );
    assign(&mut container.oom_score_adj, common.oom_score_adj);

    let task = &mut spec.task_template;
    apply_resources(task, common);
    apply_restart_policy(task, common);
    if let Some(max) = common.replicas_max_per_node {
        task.placement.get_or_insert_default().max_replicas = max;
    }
    if let Some(name) = common.log_driver.clone().filter(|name| !name.is_empty()) {
        let options = list::pairs(&common.log_opt);
        task.log_driver = Some(DriverConfig { name, options });
    }

    apply_update_config(&mut spec.update_config, &common.update_config);
    let rollback = &common.rollback_config;
    let rollback = UpdateFlags {
        update_parallelism: rollback.rollback_parallelism,
        update_delay: rollback.rollback_delay,
        update_failure_action: rollback.rollback_failure_action.clone(),
        update_monitor: rollback.rollback_monitor,
        update_max_failure_ratio: rollback.rollback_max_failure_ratio,
        update_order: rollback.rollback_order.clone(),
    };
    apply_update_config(&mut spec.rollback_config, &rollback);
}

fn apply_resources(task: &mut TaskSpec, common: &Common) {
    let cpus = common.limit_cpu.or(common.reserve_cpu);
    let memory = common.limit_memory.or(common.reserve_memory);
    if cpus.is_some() || memory.is_some() || common.limit_pids.is_some() {
        let resources = task.resources.get_or_insert_default();
        let limits = resources.limits.get_or_insert_default();
        assign(&mut limits.nano_cpus, common.limit_cpu);
        assign(&mut limits.memory_bytes, common.limit_memory);
        assign(&mut limits.pids, common.limit_pids);
        let reservations = resources.reservations.get_or_insert_default();
        assign(&mut reservations.nano_cpus, common.reserve_cpu);
        assign(&mut reservations.memory_bytes, common.reserve_memory);
    }
    if common.memory_swap.is_some() || common.memory_swappiness.is_some() {
        let resources = task.resources.get_or_insert_default();
        assign(&mut resources.swap_bytes, common.memory_swap.map(i64::from));
        assign(&mut resources.memory_swappiness, common.memory_swappiness);
    }
}

fn apply_autoscale(spec: &mut ServiceSpec, common: &Common) {
    let label = options::AUTOSCALE;
    match common.autoscale.as_deref() {
        Some("off") => spec.labels.remove(label),
        Some(settings) => spec.labels.insert(label.to_owned(), settings.to_owned()),
        None => None,
    };
}

fn apply_restart_max_delay(spec: &mut ServiceSpec, common: &Common) {
    let label = options::RESTART_MAX_DELAY;
    match common.restart_max_delay {
        Some(delay) if delay.0 == 0 => spec.labels.remove(label),
        Some(delay) => spec.labels.insert(label.to_owned(), delay.to_string()),
        None => None,
    };
}

fn apply_restart_policy(task: &mut TaskSpec, common: &Common) {
    let (delay, window) = (common.restart_delay, common.restart_window);
    if common.restart_condition.is_none()
        && common.restart_max_attempts.is_none()
        && delay.or(window).is_none()
    {
        return;
    }
    let policy = task.restart_policy.get_or_insert_default();
    if *policy == RestartPolicy::default() {
        policy.condition = "any".into();
        (policy.delay, policy.max_attempts) = (Some(FIVE_SECONDS), Some(0));
    }
    assign(&mut policy.condition, common.restart_condition.as_ref());
    assign(&mut policy.delay, delay.map(i64::from));
    assign(&mut policy.max_attempts, common.restart_max_attempts);
    assign(&mut policy.window, window.map(i64::from));
}

/// Applies the health check flags. `create` and `update` differ in whether an empty command or zero retries count as given.
pub(super) fn apply_health(
    container: &mut ContainerSpec,
    common: &Common,
    has_command_or_retries: bool,
) -> Result {
    let durations = [
        common.health_interval,
        common.health_timeout,
        common.health_start_period,
        common.health_start_interval,
    ];
    let is_given = has_command_or_retries || durations.iter().any(Option::is_some);
    if common.no_healthcheck {
        if is_given {
            return Err(CliError::message(
                "--no-healthcheck conflicts with --health-* options",
            ));
        }
        container.healthcheck = Some(no_healthcheck());
    } else if is_given {
        let health = container.healthcheck.get_or_insert_default();
        match common.health_cmd.as_deref() {
            Some("") => health.test.clear(),
            Some(command) => health.test = vec!["CMD-SHELL".into(), command.into()],
            None if health.test.first().is_some_and(|test| test == "NONE") => health.test.clear(),
            None => {}
        }
        assign(&mut health.interval, common.health_interval);
        assign(&mut health.timeout, common.health_timeout);
        assign(&mut health.start_period, common.health_start_period);
        assign(&mut health.start_interval, common.health_start_interval);
        assign(&mut health.retries, common.health_retries);
    }
    Ok(())
}

/// Applies the `--update-*` or the `--rollback-*` flags. A service without such settings starts from SwarmKit's defaults.
fn apply_update_config(config: &mut Option<UpdateConfig>, flags: &UpdateFlags) {
    if *flags == UpdateFlags::default() {
        return;
    }
    let config = config.get_or_insert_with(|| UpdateConfig {
        parallelism: 1,
        failure_action: "pause".into(),
        monitor: FIVE_SECONDS,
        order: "stop-first".into(),
        ..UpdateConfig::default()
    });
    let failure_action = flags.update_failure_action.as_ref();
    assign(&mut config.parallelism, flags.update_parallelism);
    assign(&mut config.delay, flags.update_delay);
    assign(&mut config.failure_action, failure_action);
    assign(&mut config.monitor, flags.update_monitor);
    assign(
        &mut config.max_failure_ratio,
        flags.update_max_failure_ratio,
    );
    assign(&mut config.order, flags.update_order.as_ref());
}
