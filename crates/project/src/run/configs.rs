//! Keeps the records and the lease in configs, as release 0.3.0 does. A cluster cannot store them
//! in any other way while a node runs that release.

use shoal_api_types::{
    client::{Client, DataKind},
    wire::{self, Secret, SecretSpec, ServiceSpec, json},
};
use shoal_types::{
    image::KEEP_LABEL,
    object::{CONFINED_LABEL, DEPLOYMENT_LABEL, Deployer, HOLDER_LABEL},
};

use super::{
    context::Context,
    queue::{LeaseObserver, POLL},
    wait::Wait,
};
use crate::{
    error::{CliError, Result, failed},
    model::{
        history::{History, Record},
        spec,
        stack::{NAMESPACE, Stack},
    },
};

/// The number of deployments that are kept.
const KEPT: usize = 5;

pub(crate) async fn history(api: &Client, stack: &Stack<'_>) -> Result<History> {
    let record = |config: Secret| {
        let labels = &config.spec.labels;
        Some(Record {
            number: labels.get(DEPLOYMENT_LABEL)?.parse().ok()?,
            created_at: config.created_at,
            deployer: Deployer::default(),
            services: json::from_slice(&config.spec.data).ok()?,
            confined: labels.get(CONFINED_LABEL).cloned().unwrap_or_default(),
            id: config.id,
        })
    };

    let configs = api.data_objects(DataKind::Config, &stack.filters()).await?;
    let mut records: Vec<Record> = configs.into_iter().filter_map(record).collect();
    records.sort_by_key(|record| record.number);
    Ok(History {
        records,
        uses_configs: true,
        ..History::default()
    })
}

/// Records the services `names` unless they equal the newest record, and removes the oldest
/// records. Returns the deployment's number.
pub(crate) async fn record(
    cx: &Context,
    stack: &Stack<'_>,
    history: &History,
    names: &[String],
) -> Result<u64> {
    let services = cx.services(&stack.filters(), false).await?;
    let find = |name: &String| services.iter().find(|service| service.spec.name == *name);
    let specs: Vec<_> = names
        .iter()
        .filter_map(find)
        .map(|s| s.spec.clone())
        .collect();
    let number = match history.records.last() {
        Some(newest) if newest.services == specs => return Ok(newest.number),
        newest => newest.map_or(1, |newest| newest.number.saturating_add(1)),
    };

    let mounted = specs
        .iter()
        .flat_map(spec::mounts)
        .filter(|mount| mount.kind == "image");
    let mounted = mounted.map(|mount| mount.source.as_str());
    let images: Vec<&str> = specs
        .iter()
        .map(ServiceSpec::image)
        .chain(mounted)
        .collect();
    let labels = [
        (NAMESPACE, stack.0.to_owned()),
        (DEPLOYMENT_LABEL, number.to_string()),
        (KEEP_LABEL, images.join(" ")),
    ];
    let spec = SecretSpec {
        name: stack.scope(&format!("deployment-{number}")),
        labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
        data: json::to_bytes(&specs).to_vec(),
        ..SecretSpec::default()
    };
    let created = cx.create_data_object(DataKind::Config, &spec).await;
    created.map_err(failed("create", "config", &spec.name))?;

    for old in history.records.iter().rev().skip(KEPT - 1) {
        remove(cx, &old.id).await?;
    }
    Ok(number)
}

/// Creates the lease, and returns its ID.
pub(crate) async fn acquire(cx: &Context, stack: &Stack<'_>, user: &str) -> Result<String> {
    let holder = Deployer {
        user: user.to_owned(),
        ..Deployer::default()
    };
    let labels = [
        (NAMESPACE, stack.0.to_owned()),
        (HOLDER_LABEL, holder.to_string()),
    ];
    let spec = SecretSpec {
        name: stack.scope("deploy-lease"),
        labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
        data: b"shoal deploy is running\n".to_vec(),
        ..SecretSpec::default()
    };

    loop {
        match cx.create_data_object(DataKind::Config, &spec).await {
            Ok(created) => return Ok(created.id),
            Err(error) if error.status() == Some(409) => {
                wait_for_expiry(cx, &spec.name, stack).await?;
            }
            Err(error) => return Err(failed("create", "config", &spec.name)(error)),
        }
    }
}

/// Returns when the lease `name` no longer exists. It expires if its version stays the same.
async fn wait_for_expiry(cx: &Context, name: &str, stack: &Stack<'_>) -> Result {
    let mut observer = LeaseObserver::default();
    Wait::unlimited(cx)
        .every(POLL)
        .until(async |_| {
            let mut config = match cx.data_object(DataKind::Config, name).await {
                Err(error) if error.is_not_found() => return Ok(Some(())),
                config => config?,
            };
            let Some(holder) = config.spec.labels.remove(HOLDER_LABEL) else {
                return Err(CliError::message(format!(
                    "shoal deploy needs the name {name} for its lease: \
                     give that config another name"
                )));
            };

            let lease = wire::Lease {
                version: config.version,
                holder,
                ..wire::Lease::default()
            };
            if observer.is_free(cx, &lease, stack.0)? {
                return remove(cx, &config.id).await.map(Some);
            }
            Ok(None)
        })
        .await
}

pub(crate) async fn renew(cx: &Context, id: &str) -> Result {
    let config = cx.data_object(DataKind::Config, id).await?;
    let mut spec = config.spec.clone();
    let nonce = rand::random::<u32>().to_string();
    spec.labels.insert("shoal-stack.renewal".to_owned(), nonce);
    Ok(cx
        .replace_data_object(DataKind::Config, &config, &spec)
        .await?)
}

pub(crate) async fn remove(cx: &Context, id: &str) -> Result {
    match cx.remove_data_object(DataKind::Config, id).await {
        Err(error) if !error.is_not_found() => Err(error.into()),
        _ => Ok(()),
    }
}
