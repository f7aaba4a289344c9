//! The merge rules in which Compose differs from `docker stack`.

use std::path::Path;

use super::{model::Service, report::Report, service_parts::FileUse, startup::Condition};

/// Adjusts both services, so that merging `over` into `base` gives the same result as in Compose.
pub(super) fn prepare(base: &mut Service, over: &mut Service) {
    over.networks.inherit_aliases(&base.networks);
    inherit_files(&mut base.secrets.0, &mut over.secrets.0, "/run/secrets");
    inherit_files(&mut base.configs.0, &mut over.configs.0, "/");
    remove_replaced(&mut base.devices.0, &over.devices.0, device_target);
    remove_replaced(&mut base.tmpfs, &over.tmpfs, first_part);

    if let (Some(base), Some(over)) = (&mut base.healthcheck, &over.healthcheck)
        && over.disable
    {
        base.test.0.clear();
    }
}

/// Warns about the inherited values that Compose would drop. They are kept, because deployed
/// projects may depend on them.
pub(super) fn warn_kept_values(name: &str, base: &Service, over: &Service, report: &mut Report) {
    for (variable, value) in &over.environment.0 {
        if value.is_none()
            && base
                .environment
                .0
                .get(variable)
                .is_some_and(Option::is_some)
        {
            report.warning_at(
                &["services", name, "environment", variable],
                "keeps its inherited value, whereas Compose unsets it; to unset it, use !reset",
            );
        }
    }

    for (service, dependency) in &over.depends_on.0 {
        let inherited = base.depends_on.0.get(service);
        if dependency.condition.is_empty()
            && inherited.is_some_and(|old| old.known_condition() != Some(Condition::Started))
        {
            report.warning_at(
                &["services", name, "depends_on", service],
                "keeps its inherited condition, whereas Compose uses service_started; set condition to choose",
            );
        }
    }
}

/// Moves the secrets or configs of `base` to `over`, except those whose target it already has.
fn inherit_files(base: &mut Vec<FileUse>, over: &mut Vec<FileUse>, directory: &str) {
    if base.is_empty() {
        return;
    }

    let target = |file: &FileUse| Path::new(directory).join(file.target());
    let replaced: Vec<_> = over.iter().map(target).collect();
    base.retain(|file| !replaced.contains(&target(file)));
    over.append(base);

    // Deployed services have this order, and another one would replace their tasks.
    over.sort_by(|a, b| a.source.cmp(&b.source));
}

fn remove_replaced(base: &mut Vec<String>, over: &[String], target: fn(&str) -> &str) {
    base.retain(|old| over.iter().all(|new| target(new) != target(old)));
}

/// Returns the container path of `SOURCE[:TARGET][:PERMISSIONS]`.
fn device_target(device: &str) -> &str {
    let target = device
        .split(':')
        .nth(1)
        .filter(|part| part.starts_with('/'));
    target.unwrap_or_else(|| first_part(device))
}

fn first_part(text: &str) -> &str {
    text.split_once(':').map_or(text, |(first, _)| first)
}
