//! `shoal project history --dismiss`: forgets an unfinished deployment.

use shoal_api_types::client::DataKind;
use shoal_project::run::{
    queue::{LeaseObserver, POLL},
    wait::Wait,
};

use super::Project;
use crate::{
    error::Result,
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

    // Every release removes a lease under the name of this config.
    let config = project.stack().scope("deploy-lease");
    api.remove_data_object(DataKind::Config, &config).await?;
    output::line(format!(
        "Dismissed the unfinished deployment of {name} by {holder}"
    ))
}
