//! The container of a service in the API's words.

use serde_json::{Map, Value, json};

use super::{
    super::compose::{HealthCheck, Project, SecurityOption, Service},
    Result, Stack, Wrong,
};
use crate::{
    json::put,
    opts::{GoDuration, Ulimit, list},
};

impl Stack<'_> {
    /// All but its secrets and configs, which have ids.
    pub(super) fn container(
        &self,
        service: &Service,
        project: &Project,
        wrong: &mut Wrong,
    ) -> Value {
        let mut spec = Map::new();
        put(&mut spec, "Image", service.image.as_str());
        put(&mut spec, "Command", service.entrypoint.0.clone());
        put(&mut spec, "Args", service.command.0.clone());
        put(&mut spec, "Hostname", service.hostname.as_str());
        let hosts = service.extra_hosts.0.iter();
        let hosts: Vec<String> = hosts.filter_map(|host| list::hosts_line(host)).collect();
        put(&mut spec, "Hosts", hosts);
        let mut dns = Map::new();
        put(&mut dns, "Nameservers", service.dns.0.clone());
        put(&mut dns, "Search", service.dns_search.0.clone());
        put(&mut dns, "Options", service.dns_opt.clone());
        if !dns.is_empty() {
            spec.insert("DNSConfig".into(), Value::Object(dns));
        }
        if let Some(health) = &service.healthcheck {
            let health = wrong.take("healthcheck", healthcheck(health));
            spec.insert("Healthcheck".into(), health);
        }
        let variables = service.environment.0.iter();
        let mut variables: Vec<String> = variables
            .map(|(name, value)| match value {
                Some(value) => format!("{name}={value}"),
                None => name.clone(),
            })
            .collect();
        // Docker sorts whole entries, so `A2=b` precedes `A=a`.
        variables.sort();
        put(&mut spec, "Env", variables);
        spec.insert("Labels".into(), self.labels(&service.labels.0));
        put(&mut spec, "Dir", service.working_dir.as_str());
        put(&mut spec, "User", service.user.as_str());
        let groups = service.group_add.iter().map(|group| group.0.clone());
        put(&mut spec, "Groups", groups.collect::<Vec<_>>());
        put(&mut spec, "Mounts", self.mounts(service, project, wrong));
        if let Some(GoDuration(grace)) = service.stop_grace_period {
            spec.insert("StopGracePeriod".into(), grace.into());
        }
        put(&mut spec, "StopSignal", service.stop_signal.as_str());
        put(&mut spec, "TTY", service.tty);
        put(&mut spec, "OpenStdin", service.stdin_open);
        put(&mut spec, "ReadOnly", service.read_only);
        put(&mut spec, "Isolation", service.isolation.as_str());
        if let Some(init) = service.init {
            spec.insert("Init".into(), init.into());
        }
        put(&mut spec, "Sysctls", json!(service.sysctls.0));
        let (add, drop) = list::capabilities(&service.cap_add, &service.cap_drop);
        put(&mut spec, "CapabilityAdd", add);
        put(&mut spec, "CapabilityDrop", drop);
        let ulimits = service.ulimits.0.iter();
        let ulimits: Vec<Value> = ulimits
            .map(|(name, limit)| {
                let (name, soft, hard) = (name.clone(), limit.soft, limit.hard);
                Ulimit { name, soft, hard }.to_json()
            })
            .collect();
        put(&mut spec, "Ulimits", ulimits);
        put(&mut spec, "OomScoreAdj", service.oom_score_adj);
        spec.insert("Privileges".into(), privileges(&service.security_opt));
        Value::Object(spec)
    }
}

fn privileges(options: &[String]) -> Value {
    let mut privileges = crate::service::privileges(&Value::Null);
    for option in options {
        match SecurityOption::of(option) {
            Some(SecurityOption::NoNewPrivileges) => privileges["NoNewPrivileges"] = true.into(),
            Some(SecurityOption::NoSeccomp) => {
                privileges["Seccomp"] = json!({"Mode": "unconfined"});
            }
            Some(SecurityOption::NoAppArmor) => {
                privileges["AppArmor"] = json!({"Mode": "disabled"});
            }
            Some(SecurityOption::Default) | None => {}
        }
    }
    privileges
}

fn nanos(duration: Option<GoDuration>) -> i64 {
    duration.unwrap_or_default().0
}

fn healthcheck(health: &HealthCheck) -> Result<Value> {
    if health.disable {
        return if health.test.0.is_empty() {
            Ok(json!({"Test": ["NONE"]}))
        } else {
            Err("test and disable can't be set at the same time".to_owned())
        };
    }
    let mut out = Map::new();
    put(&mut out, "Test", health.test.0.clone());
    put(&mut out, "Interval", nanos(health.interval));
    put(&mut out, "Timeout", nanos(health.timeout));
    put(&mut out, "StartPeriod", nanos(health.start_period));
    put(&mut out, "StartInterval", nanos(health.start_interval));
    put(&mut out, "Retries", health.retries.unwrap_or_default().0);
    Ok(Value::Object(out))
}
