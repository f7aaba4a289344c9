//! Rewrites the forms that Compose accepts and Swarm's validation refuses, and leaves out the
//! definitions that cannot matter. It runs on the merged project of `shoal deploy`.

use std::path::Path;

use shoal_types::spec::Ipv4Net;

use super::{
    environment::Environment,
    model::{FileObject, Project, Service},
    report::Report,
};

pub(super) fn apply(project: &mut Project, environment: &Environment, report: &mut Report) {
    for (name, own) in &mut project.services.0 {
        service(own);
        for (other, dependency) in &own.depends_on.0 {
            if dependency.known_condition().is_none() {
                let message = "must have the condition service_started, service_healthy or service_completed_successfully";
                report.problem(&["services", name, "depends_on", other], message);
            }
        }
    }

    let pools = project
        .networks
        .values_mut()
        .flat_map(|own| &mut own.ipam.config);
    for pool in pools {
        if let Some(subnet) = without_host_bits(&pool.subnet) {
            pool.subnet = subnet.to_string();
        }
    }
    drop_unavailable(project, environment);
    check_devices(project, report);
}

fn service(service: &mut Service) {
    if let Some(check) = service.healthcheck.as_mut().filter(|own| own.disable) {
        check.test.0.clear();
    }
    // An unset variable leaves an empty entry.
    for list in [
        &mut service.dns,
        &mut service.dns_search,
        &mut service.dns_opt,
    ] {
        list.retain(|entry| !entry.is_empty());
        remove_repeated(list);
    }
    for port in &mut service.ports.0 {
        port.protocol.make_ascii_lowercase();
    }

    let limits = service.deploy.resources.limits.as_ref();
    let limits_memory = service.mem_limit != 0 || limits.is_some_and(|own| own.memory.0 != 0);
    if service.memswap_limit < 0 && !limits_memory {
        service.memswap_limit = 0;
    }
    if let Some(policy) = &mut service.deploy.restart_policy {
        let condition = match policy.condition.as_str() {
            "always" | "unless-stopped" => "any",
            "no" => "none",
            other => other,
        };
        policy.condition = condition.to_owned();
    }

    remove_repeated(&mut service.volumes.0);
    remove_repeated(&mut service.secrets.0);
    remove_repeated(&mut service.configs.0);
    remove_repeated(&mut service.tmpfs);
}

fn remove_repeated<T: PartialEq>(list: &mut Vec<T>) {
    for item in std::mem::take(list) {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

fn without_host_bits(subnet: &str) -> Option<Ipv4Net> {
    let (address, prefix) = subnet.split_once('/')?;
    Ipv4Net::containing(address.parse().ok()?, prefix.parse().ok()?)
}

/// Removes the secrets and configs that nothing uses, if their content is missing. The others are
/// still created, because another project may use them.
fn drop_unavailable(project: &mut Project, environment: &Environment) {
    let is_available = |object: &FileObject| {
        let is_set = || {
            object.value.0.is_some() || environment.for_service("", &object.environment).is_some()
        };
        object.external.external
            || (object.file.is_empty() || Path::new(&object.file).is_file())
                && (object.environment.is_empty() || is_set())
    };
    let services = project.services.0.values();
    project.secrets.retain(|key, secret| {
        let mut mounted = services.clone().flat_map(|own| &own.secrets.0);
        is_available(secret)
            || mounted.any(|used| used.source == *key)
            || services.clone().any(|own| own.reads_secret(key))
    });
    project.configs.retain(|key, config| {
        let mut mounted = services.clone().flat_map(|own| &own.configs.0);
        is_available(config) || mounted.any(|used| used.source == *key)
    });
}

/// Compose resolves a relative `device` on the machine that has the files, but a node would look
/// for it in its daemon's directory.
fn check_devices(project: &Project, report: &mut Report) {
    for (key, volume) in &project.volumes {
        let option = |name| volume.driver_opts.get(name).map_or("", String::as_str);
        let is_bind = option("o")
            .split(',')
            .any(|flag| matches!(flag, "bind" | "rbind"));
        let (device, services) = (option("device"), project.services.0.values());
        let mut mounts = services.flat_map(|own| &own.volumes.0);
        if is_bind
            && !device.is_empty()
            && !device.starts_with('/')
            && mounts.any(|mount| mount.kind == "volume" && mount.source == *key)
        {
            let message = format!(
                "is not an absolute path of the node. To use the project's directory, mount {device} in the services instead of this volume"
            );
            report.problem(&["volumes", key, "driver_opts", "device"], message);
        }
    }
}

impl Service {
    /// Returns whether a route or the build reads the secret `key`.
    pub(super) fn reads_secret(&self, key: &str) -> bool {
        let routes = self.routes.0.iter().chain(self.deploy.labels.values());
        let mut options = routes.flat_map(|route| route.split(','));
        options.any(|option| option.contains('=') && option.ends_with(key))
            || self.build.0.secrets.0.iter().any(|used| used.source == key)
    }
}
