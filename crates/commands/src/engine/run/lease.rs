//! Acquires, renews and releases the lease that lets one deployment change a stack.

use std::time::Duration;

use shoal_api_types::{
    client::Client,
    wire::{DeploymentDetails, DeploymentOutcome, ErrorCode, LeaseRelease, LeaseSpec},
};
use tokio::time::{sleep, timeout};

use super::{
    configs,
    queue::{LeaseObserver, POLL},
    retry::retry,
    wait::Wait,
};
use crate::{
    deploy::unattended,
    engine::{
        error::{CliError, Result},
        model::{
            history::{History, Record},
            stack::Stack,
        },
    },
    output::{self, Terminal},
};

const RENEWAL: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Lease<'a> {
    api: &'a Client,
    stack: &'a Stack<'a>,
    history: &'a History,
    id: String,
}

impl<'a> Lease<'a> {
    /// Fails if another deployment is running. Waits for the lease of a killed one to expire.
    pub(crate) async fn acquire(
        api: &'a Client,
        stack: &'a Stack<'a>,
        history: &'a History,
        restored: Option<&Record>,
        user: String,
        details: DeploymentDetails,
        lifetime: i64,
    ) -> Result<Self> {
        let spec = LeaseSpec {
            name: stack.0.to_owned(),
            user,
            details: Some(details),
            lifetime,
            restore: restored.map(|record| record.id.clone()).unwrap_or_default(),
            ..LeaseSpec::default()
        };

        let id = if history.uses_configs {
            retry(&Terminal, async |_| {
                configs::acquire(api, stack, &spec.user).await
            })
            .await?
        } else {
            retry(&Terminal, async |_| create(api, &spec).await).await?
        };
        Ok(Self {
            api,
            stack,
            history,
            id,
        })
    }

    /// Returns a client whose writes the leader refuses once the lease is lost.
    pub(crate) fn client(&self) -> Client {
        let api = self.api.clone();
        if self.history.uses_configs {
            api
        } else {
            api.with_lease(&self.id)
        }
    }

    /// Renews the lease, and returns only if it was lost.
    pub(crate) async fn hold(&self) -> CliError {
        loop {
            sleep(RENEWAL).await;
            // After any other error, the next renewal shows whether the lease has survived.
            if let Ok(Err(error)) = timeout(REQUEST_TIMEOUT, self.renew()).await
                && (error.is_not_found() || error.code() == Some(ErrorCode::LeaseLost))
            {
                return CliError::message(
                    "the deployment has lost its lease: another deployment took over, or the stack was removed",
                ).with_outcome(shoal_types::unattended::Outcome::Transient);
            }
        }
    }

    async fn renew(&self) -> Result {
        if self.history.uses_configs {
            return configs::renew(self.api, &self.id).await;
        }
        Ok(self.api.renew_lease(&self.id).await?)
    }

    /// Records the services `names` and releases the lease. Returns the deployment's number, or
    /// `None` if it could not be recorded.
    pub(crate) async fn commit(
        self,
        names: &[String],
        report: LeaseRelease,
    ) -> Result<Option<u64>> {
        if self.history.uses_configs {
            let number = configs::record(self.api, self.stack, self.history, names).await;
            self.release(LeaseRelease::default()).await;
            return Ok(number
                .inspect_err(|error| output::note(error.to_string()))
                .ok());
        }

        let body = LeaseRelease {
            outcome: DeploymentOutcome::Deployed,
            services: names.to_vec(),
            ..report
        };
        retry(&Terminal, async |_| {
            Ok(self.api.release_lease(&self.id, &body).await?.number)
        })
        .await
    }

    /// Releases the lease without a record. If that fails, the lease expires.
    pub(crate) async fn release(self, body: LeaseRelease) {
        let request = async {
            if self.history.uses_configs {
                return configs::remove(self.api, &self.id).await;
            }
            self.api.release_lease(&self.id, &body).await?;
            Ok(())
        };
        let _ = timeout(REQUEST_TIMEOUT, request).await;
    }
}

async fn create(api: &Client, spec: &LeaseSpec) -> Result<String> {
    let mut observer = LeaseObserver::default();
    Wait::unlimited(&Terminal)
        .every(POLL)
        .until(async |_| {
            match api.create_lease(spec).await {
                Err(error) if error.status() == Some(409) => {}
                created => return Ok(Some(created?.id)),
            }
            if let Some(lease) = api.deployments(&spec.name).await?.lease {
                observer.is_free(&Terminal, &lease, &spec.name)?;
            }
            Ok(None)
        })
        .await
}

/// Returns the name of the person who runs this command, or who has started its CI job.
pub(crate) fn local_user() -> String {
    if let Some(job) = unattended::job() {
        return match job.reference.as_str() {
            "" => "cluster".to_owned(),
            reference => format!("git:{reference:.40}"),
        };
    }

    let first = |names: &[&str]| {
        names
            .iter()
            .find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    };
    // Containers and cron jobs often lack the variables.
    let account = first(&["USER", "USERNAME"]).or_else(|| {
        let id = std::process::Command::new("id").arg("-un").output().ok()?;
        Some(String::from_utf8_lossy(&id.stdout).trim().to_owned())
    });

    let account = account.unwrap_or_default();
    if matches!(account.as_str(), "" | "root" | "runner" | "gitlab-runner") {
        return first(&["GITHUB_ACTOR", "GITLAB_USER_LOGIN", "SUDO_USER"]).unwrap_or(account);
    }
    account
}
