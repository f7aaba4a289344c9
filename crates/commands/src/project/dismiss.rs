//! `shoal project history --dismiss`: forgets an unfinished deployment.

use shoal_api_types::{client::DataKind, wire::ChecksRequest};
use shoal_project::{
    plan::evidence,
    run::{
        queue::{LeaseObserver, POLL},
        wait::Wait,
    },
};
use shoal_types::behavior::LossKind;

use super::Project;
use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
};

/// Fails if the deployment is still running, because the loss of its lease would interrupt it.
pub(super) async fn run(project: &Project<'_>) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    let mut observer = LeaseObserver::default();
    let holder = Wait::unlimited(&Terminal)
        .every(POLL)
        .until(async |_| {
            let Some(lease) = api.deployments(name).await?.lease else {
                return Ok(Some(None));
            };
            if observer.is_free(&Terminal, &lease, name)? {
                return Ok(Some(Some(lease.holder)));
            }
            Ok(None)
        })
        .await?;
    let Some(holder) = holder else {
        project.services().await?;
        return output::line(format!("{name} has no unfinished deployment"));
    };

    // Until a deployment succeeds, nothing else would report this.
    let checks = api.check_stack(name, &ChecksRequest::default()).await?;
    if let Some(loss) = checks
        .losses
        .iter()
        .find(|own| own.kind == LossKind::FirstStart)
    {
        return Err(CliError::message(format!(
            "cannot dismiss the deployment: {}\nTo keep that data, run shoal deploy --accept {}",
            evidence::line(loss),
            loss.id
        )));
    }

    if let Some(service) = checks.services.iter().find(|own| own.is_unreachable)
        && api.deployments(name).await?.records.is_empty()
    {
        return Err(CliError::message(format!(
            "cannot check the first start of {}, because {}: try again when it is ready",
            service.name, service.unchecked
        )));
    }

    // Every release removes a lease under the name of this config.
    let config = project.stack().scope("deploy-lease");
    api.remove_data_object(DataKind::Config, &config).await?;
    output::line(format!(
        "Dismissed the unfinished deployment of {name} by {holder}"
    ))
}
