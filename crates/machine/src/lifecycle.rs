//! Brings a server into a state, whichever of an earlier run's requests have had their effect.

use std::{net::IpAddr, time::Duration};

use tokio::time::Instant;

use crate::{
    driver::{Driver, Patience},
    error::{MachineError, Result, found},
    host_key,
    model::{Machine, Order, Status, label},
};

const TIMEOUT: Duration = Duration::from_mins(10);
/// A new server is off for a moment before it first starts. After this time, its start has failed.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_ATTEMPTS: usize = 4;

/// Returns the only server named `name`. Fails if it is not the cluster's, or if there are several.
pub fn find<'a>(listed: &'a [Machine], cluster: &str, name: &str) -> Result<Option<&'a Machine>> {
    let named: Vec<_> = listed.iter().filter(|own| own.name == name).collect();
    let problem = match named[..] {
        [] => return Ok(None),
        [only] => match only.cluster() {
            Some(own) if own == cluster => return Ok(Some(only)),
            Some(other) => format!(
                "server {name} belongs to the cluster {other}, not to {cluster}. Choose another name"
            ),
            None => format!(
                "a server named {name} exists, but Shoal has not created it. Choose another name"
            ),
        },
        _ => {
            let ids: Vec<_> = named.iter().map(|own| own.id.as_str()).collect();
            format!(
                "several servers are named {name}, with the IDs {}. Remove all but one: shoal machine rm ID",
                ids.join(", ")
            )
        }
    };
    Err(MachineError::Refused(problem))
}

/// Repeats an operation whose outcome is unknown.
async fn persist(operation: impl AsyncFn() -> Result) -> Result {
    let mut patience = Patience::new(TIMEOUT);
    for _ in 1..MAX_ATTEMPTS {
        match operation().await {
            Err(MachineError::Unknown(_)) if patience.pause().await => {}
            result => return result,
        }
    }
    operation().await
}

/// Returns the server of `order` once it runs. It is created unless it exists.
pub async fn ensure(driver: &dyn Driver, order: &Order) -> Result<Machine> {
    let name = &order.name;
    let (mut attempts, mut is_created, mut off_since) = (0, false, None);
    let mut patience = Patience::new(TIMEOUT);
    loop {
        match find(&driver.list().await?, &order.cluster, name)? {
            Some(own) if own.status == Status::Running && !own.addresses.is_empty() => {
                return Ok(own.clone());
            }
            Some(own) if own.status == Status::Off && !own.is_blank() => {
                return Err(MachineError::Refused(format!(
                    "server {name} is off. Start it at its provider, or replace it: shoal machine replace {name}"
                )));
            }
            Some(own) if own.status == Status::Off => {
                if off_since.get_or_insert_with(Instant::now).elapsed() > START_TIMEOUT {
                    delete(driver, own).await?;
                    if is_created {
                        return Err(MachineError::Failed(format!(
                            "server {name} did not start, and was deleted"
                        )));
                    }
                    off_since = None;
                }
            }
            None if !is_created => {
                attempts += 1;
                match create(driver, order).await {
                    Err(MachineError::Unknown(_)) if attempts < MAX_ATTEMPTS => {}
                    result => is_created = result.map(|()| true)?,
                }
            }
            Some(_) | None => {}
        }
        if !patience.pause().await {
            return Err(MachineError::Unknown(format!(
                "server {name} does not run after ten minutes"
            )));
        }
    }
}

async fn create(driver: &dyn Driver, order: &Order) -> Result {
    let ((key, user_data), mut order) = (host_key::user_data(order).await?, order.clone());
    order
        .labels
        .insert(label::CLUSTER.to_owned(), order.cluster.clone());
    order.labels.insert(label::BOOT_KEY.to_owned(), key.label());

    let result = driver.create(&order, &user_data).await;
    // A server that has failed to start is billed too.
    if let Err(MachineError::Failed(_)) = result {
        let listed = driver.list().await?;
        if let Some(own) = listed
            .iter()
            .find(|own| own.label(label::BOOT_KEY) == Some(&key.label()))
        {
            delete(driver, own).await?;
        }
    }
    result
}

/// Sets or removes one label.
pub async fn relabel(
    driver: &dyn Driver,
    machine: &mut Machine,
    key: &str,
    value: Option<&str>,
) -> Result {
    let mut labels = machine.labels.clone();
    match value {
        Some(value) => labels.insert(key.to_owned(), value.to_owned()),
        None => labels.remove(key),
    };
    if labels != machine.labels {
        persist(async || driver.label(machine, &labels).await).await?;
        machine.labels = labels;
    }
    Ok(())
}

/// Lets the cluster's `nodes` reach each other. The firewall is created if it is missing.
pub async fn admit(driver: &dyn Driver, cluster: &str, mut nodes: Vec<IpAddr>) -> Result {
    nodes.sort_unstable();
    nodes.dedup();
    persist(async || driver.admit(cluster, &nodes).await).await
}

pub async fn forget(driver: &dyn Driver, cluster: &str) -> Result {
    persist(async || driver.forget(cluster).await).await
}

/// Returns when the provider has confirmed that the server is off.
pub async fn power_off(driver: &dyn Driver, machine: &Machine) -> Result {
    if machine.status != Status::Off {
        persist(async || driver.power_off(machine).await).await?;
    }
    until(driver, machine, "off", |now| {
        now.is_none_or(|own| own.status == Status::Off)
    })
    .await
}

/// Returns when the provider has confirmed that the server is gone.
pub async fn delete(driver: &dyn Driver, machine: &Machine) -> Result {
    persist(async || found(driver.delete(machine).await).map(drop)).await?;
    until(driver, machine, "gone", |now| now.is_none()).await
}

async fn until(
    driver: &dyn Driver,
    machine: &Machine,
    state: &str,
    is_reached: impl Fn(Option<Machine>) -> bool,
) -> Result {
    let mut patience = Patience::new(TIMEOUT);
    while !is_reached(driver.get(&machine.id).await?) {
        if !patience.pause().await {
            return Err(MachineError::Unknown(format!(
                "server {} is not {state} after ten minutes",
                machine.name
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_one_server_with_the_cluster_label_is_adopted() {
        let machine = |name: &str, cluster: Option<&str>| Machine {
            name: name.to_owned(),
            labels: cluster
                .map(|own| (label::CLUSTER.to_owned(), own.to_owned()))
                .into_iter()
                .collect(),
            ..Machine::default()
        };
        let listed = [
            machine("own", Some("shop")),
            machine("other", Some("blog")),
            machine("foreign", None),
            machine("twice", Some("shop")),
            machine("twice", Some("shop")),
        ];
        let found = ["own", "new", "other", "foreign", "twice"]
            .map(|name| find(&listed, "shop", name).ok());
        assert_eq!(
            found,
            [Some(Some(&listed[0])), Some(None), None, None, None]
        );
    }
}
