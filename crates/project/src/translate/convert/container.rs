//! Converts the container settings of a Compose service.

use shoal_api_types::wire::{
    AppArmor, ContainerSpec, DnsConfig, HealthConfig, Privileges, Seccomp, Ulimit,
};
use shoal_compose::{HealthCheck, Project, SecurityOption, Service, syntax::BadValue};

use super::errors::{Result, ServiceErrors};
use crate::model::{
    spec::{self, no_healthcheck},
    stack::Stack,
};

impl Stack<'_> {
    /// Leaves out secrets and configs, whose IDs are not known yet.
    pub fn container(
        &self,
        service: &Service,
        project: &Project,
        errors: &mut ServiceErrors,
    ) -> ContainerSpec {
        let dns = DnsConfig {
            nameservers: service.dns.clone(),
            search: service.dns_search.clone(),
            options: service.dns_opt.clone(),
        };
        let env = service
            .environment
            .0
            .iter()
            .map(|(name, value)| match value {
                Some(value) => format!("{name}={value}"),
                None => name.clone(),
            });
        let mut env: Vec<String> = env.collect();
        // Docker sorts whole entries, so `A2=b` precedes `A=a`.
        env.sort();
        let (capability_add, capability_drop) =
            spec::capabilities(&service.cap_add, &service.cap_drop);
        let ulimits = service.ulimits.iter().map(|(name, limit)| Ulimit {
            name: name.clone(),
            hard: limit.hard,
            soft: limit.soft,
        });
        ContainerSpec {
            image: service.image.clone(),
            labels: self.labels(&service.labels),
            command: service.entrypoint.0.clone(),
            args: service.command.0.clone(),
            hostname: service.hostname.clone(),
            env,
            dir: service.working_dir.clone(),
            user: service.user.clone(),
            groups: service.group_add.clone(),
            privileges: Some(privileges(service)),
            init: service.init,
            stop_signal: service.stop_signal.clone(),
            tty: service.tty,
            open_stdin: service.stdin_open,
            read_only: service.read_only,
            healthcheck: service
                .healthcheck
                .as_ref()
                .map(|health| errors.take("healthcheck", healthcheck(health))),
            mounts: self.mounts(service, project, errors),
            stop_grace_period: service.stop_grace_period.map(i64::from),
            hosts: spec::hosts_lines(&service.extra_hosts),
            dns_config: (dns != DnsConfig::default()).then_some(dns),
            secrets: Vec::new(),
            configs: Vec::new(),
            isolation: service.isolation.clone(),
            sysctls: service.sysctls.clone(),
            capability_add,
            capability_drop,
            ulimits: ulimits.collect(),
            oom_score_adj: service.oom_score_adj,
        }
    }
}

fn privileges(service: &Service) -> Privileges {
    let mut privileges = Privileges::default();
    if !service.seccomp_profile.is_empty() {
        privileges.seccomp = Some(Seccomp {
            mode: "custom".into(),
            profile: service.seccomp_profile.clone().into_bytes(),
        });
    }
    for option in &service.security_opt {
        match SecurityOption::of(option) {
            Some(SecurityOption::NoNewPrivileges) => privileges.no_new_privileges = true,
            Some(SecurityOption::NoSeccomp) => {
                let mode = "unconfined".into();
                privileges.seccomp = Some(Seccomp {
                    mode,
                    profile: Vec::new(),
                });
            }
            Some(SecurityOption::NoAppArmor) => {
                let mode = "disabled".into();
                privileges.app_armor = Some(AppArmor { mode });
            }
            Some(SecurityOption::Default) | None => {}
        }
    }
    privileges
}

fn healthcheck(health: &HealthCheck) -> Result<HealthConfig> {
    if health.disable {
        return if health.test.0.is_empty() {
            Ok(no_healthcheck())
        } else {
            Err(BadValue::new(
                "test and disable can't be set at the same time",
            ))
        };
    }
    Ok(HealthConfig {
        test: health.test.0.clone(),
        interval: health.interval.map_or(0, i64::from),
        timeout: health.timeout.map_or(0, i64::from),
        start_period: health.start_period.map_or(0, i64::from),
        start_interval: health.start_interval.map_or(0, i64::from),
        retries: health
            .retries
            .unwrap_or_default()
            .0
            .try_into()
            .unwrap_or(i64::MAX),
    })
}
