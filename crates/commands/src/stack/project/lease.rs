//! Serializes the deployments of a stack with a config that its holder keeps updating.
//!
//! A lease has expired if its version stays the same for [`EXPIRY`], so no two clocks are compared.

use std::time::Duration;

use shoal_api_types::{
    client::{Client, DataKind},
    wire::SecretSpec,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    error::{CliError, Result},
    names::NAMESPACE,
    output::{self, progress::POLL},
    stack::{convert::Stack, objects::failed},
};

const RENEWAL: Duration = Duration::from_secs(3);
const EXPIRY: Duration = Duration::from_secs(20);
/// The label with the name of the user who deploys.
const HOLDER: &str = "shoal-stack.holder";

pub(super) struct Lease<'a> {
    api: &'a Client,
    id: String,
    spec: SecretSpec,
}

impl<'a> Lease<'a> {
    /// Fails if another deployment is running. Waits for the lease of an interrupted one to expire.
    pub(super) async fn acquire(api: &'a Client, stack: &Stack<'_>) -> Result<Self> {
        let user = std::env::var("USER").or_else(|_| std::env::var("USERNAME"));
        let user = user.unwrap_or_else(|_| "an unknown user".to_owned());
        let spec = SecretSpec {
            name: stack.scope("deploy-lease"),
            labels: [
                (NAMESPACE.to_owned(), stack.0.to_owned()),
                (HOLDER.to_owned(), user),
            ]
            .into(),
            data: b"shoal deploy is running\n".to_vec(),
            ..SecretSpec::default()
        };
        loop {
            match api.create_data_object(DataKind::Config, &spec).await {
                Ok(created) => {
                    return Ok(Self {
                        api,
                        id: created.id,
                        spec,
                    });
                }
                Err(error) if error.status() == Some(409) => {
                    wait_for_expiry(api, &spec.name, stack).await?;
                }
                Err(error) => return Err(failed("create", "config", &spec.name)(error)),
            }
        }
    }

    /// Renews the lease, and returns only if it was lost.
    pub(super) async fn hold(&self) -> CliError {
        let mut spec = self.spec.clone();
        loop {
            sleep(RENEWAL).await;
            let nonce = rand::random::<u32>().to_string();
            spec.labels.insert("shoal-stack.renewal".to_owned(), nonce);
            let renewed = match self.api.data_object(DataKind::Config, &self.id).await {
                Ok(config) => {
                    self.api
                        .replace_data_object(DataKind::Config, &config, &spec)
                        .await
                }
                Err(error) => Err(error),
            };
            // Other errors may be transient, and the next renewal shows whether the lease survived them.
            if renewed.is_err_and(|error| error.is_not_found()) {
                return CliError::message(format!(
                    "the deployment stopped, because its lease {} was removed: another deployment took over, or the stack was removed",
                    spec.name
                ));
            }
        }
    }

    pub(super) async fn release(self) {
        // After a failure the lease expires.
        let removal = self.api.remove_data_object(DataKind::Config, &self.id);
        let _ = timeout(RENEWAL, removal.into_future()).await;
    }
}

/// Returns when the lease `name` no longer exists.
async fn wait_for_expiry(api: &Client, name: &str, stack: &Stack<'_>) -> Result {
    let (mut first, since) = (None, Instant::now());
    loop {
        let lease = match api.data_object(DataKind::Config, name).await {
            Err(error) if error.is_not_found() => return Ok(()),
            lease => lease?,
        };
        let Some(holder) = lease.spec.labels.get(HOLDER) else {
            return Err(CliError::message(format!(
                "shoal deploy needs the name {name} for its lease: give that config another name"
            )));
        };
        let first = *first.get_or_insert_with(|| {
            output::note(format!(
                "Waiting up to {} seconds to see whether the deployment by {holder} is still running",
                EXPIRY.as_secs()
            ));
            lease.version
        });
        if lease.version != first {
            return Err(CliError::message(format!(
                "{holder} is deploying {} now; try again when that deployment has ended",
                stack.0
            )));
        }
        if since.elapsed() >= EXPIRY {
            return match api.remove_data_object(DataKind::Config, &lease.id).await {
                Err(error) if !error.is_not_found() => Err(error.into()),
                _ => Ok(()),
            };
        }
        sleep(POLL).await;
    }
}
