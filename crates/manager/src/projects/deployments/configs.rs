//! Reads the deployments that release 0.3.0 stored as configs, and presents deployments and leases
//! as empty configs, so that Docker's `stack rm` removes them.

use serde_json::Value;
use shoal_raft_store::State;
use shoal_types::{
    image::KEEP_LABEL,
    object::{
        AnyNamed, CONFINED_LABEL, Config, DEPLOYMENT_LABEL, Deployment, DeploymentState, File,
        HOLDER_LABEL, Lease, Sensitive, kind,
    },
    spec::{ContainerOptions, STACK_LABEL, stack_of},
};

pub(super) fn record_name(stack: &str, number: u64) -> String {
    format!("{stack}_deployment-{number}")
}

fn lease_name(stack: &str) -> String {
    format!("{stack}_deploy-lease")
}

/// Returns the deployment that `config` records, with the same ID.
pub(super) fn to_record(config: &Config) -> Option<Deployment> {
    if config.extensions.replaced {
        return None;
    }
    let label = |key: &str| config.labels.get(key).map(String::as_str);
    let stack = stack_of(&config.labels)?;
    let images = label(KEEP_LABEL).unwrap_or_default().split_whitespace();
    let mut body = DeploymentState {
        number: label(DEPLOYMENT_LABEL)?.parse().ok()?,
        deployed_at: config.meta.created_at,
        services: Sensitive(String::from_utf8(config.body.data.clone()).ok()?),
        images: images.map(str::to_owned).collect(),
        confined: label(CONFINED_LABEL)
            .map(serde_json::from_str)
            .transpose()
            .ok()?,
        ..DeploymentState::default()
    };

    // Release 0.3.0 did not check the labels that are container options now, so a rollback could
    // give a token's image privileges. Rewriting the text drops duplicate keys, which could hide one.
    if body.confined.is_some() {
        let specs: Value = serde_json::from_str(&body.services.0)
            .ok()
            .filter(|specs| !has_options(specs))?;
        body.services = Sensitive(specs.to_string());
    }

    let name = record_name(stack, body.number);
    let mut record = Deployment::new(config.id.erase().into(), name, body);
    record
        .labels
        .insert(STACK_LABEL.to_owned(), stack.to_owned());
    Some(record)
}

fn has_options(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_options),
        Value::Object(fields) => fields
            .iter()
            .any(|(key, value)| ContainerOptions::is_label(key) || has_options(value)),
        _ => false,
    }
}

fn from_record(record: &Deployment) -> Config {
    let body = &record.body;
    let mut config = Config::new(record.id.erase().into(), &record.name, File::default());
    config.meta = record.meta;
    config.meta.created_at = body.deployed_at;
    config.labels.clone_from(&record.labels);
    config
        .labels
        .insert(DEPLOYMENT_LABEL.to_owned(), body.number.to_string());
    config
}

fn from_lease(lease: &Lease) -> Config {
    let name = lease_name(&lease.name);
    let mut config = Config::new(lease.id.erase().into(), name, File::default());
    config.meta = lease.meta;
    config.labels.clone_from(&lease.labels);
    config
        .labels
        .insert(HOLDER_LABEL.to_owned(), lease.body.holder.to_string());
    config
}

/// Returns the stored deployments and the lease of `stack` as configs.
pub fn of_stack(state: &State, stack: &str) -> Vec<Config> {
    let records = state.list_in_stack::<kind::Deployment>(stack);
    let lease = state
        .get_by_name::<kind::Lease>(stack)
        .map(|lease| from_lease(lease));
    records
        .map(|record| from_record(record))
        .chain(lease)
        .collect()
}

/// Finds a deployment or lease by its full ID or by the name of its config, unless a real config
/// has that name.
pub fn find(state: &State, reference: &str) -> Option<(Config, AnyNamed)> {
    if state.get_by_name::<kind::Config>(reference).is_some() {
        return None;
    }
    let mut records = state.list::<kind::Deployment>();
    if let Some(record) = records.find(|r| r.id.as_str() == reference || r.name == reference) {
        return Some((from_record(record), AnyNamed::Deployment(record.clone())));
    }

    let mut leases = state.list::<kind::Lease>();
    let lease = leases.find(|l| l.id.as_str() == reference || lease_name(&l.name) == reference)?;
    Some((from_lease(lease), AnyNamed::Lease(lease.clone())))
}
