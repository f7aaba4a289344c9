//! `shoal project history --dismiss`: forgets an unfinished deployment.

use shoal_api_types::client::DataKind;
use shoal_types::object::LeaseState;
use tokio::time::{Instant, sleep};

use super::Project;
use crate::{
    engine::run::queue::{POLL, check_idle},
    error::Result,
    output,
};

/// Fails if the deployment is still running, because the loss of its lease would interrupt it.
pub(super) async fn run(project: &Project<'_>) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    let (mut first, start) = (None, Instant::now());
    let holder = loop {
        let Some(lease) = api.deployments(name).await?.lease else {
            project.services().await?;
            return output::line(format!("{name} has no unfinished deployment"));
        };
        if !lease.is_released {
            check_idle(&lease, &mut first, name)?;
        }
        if lease.is_released || start.elapsed() >= LeaseState::EXPIRY {
            break lease.holder;
        }
        sleep(POLL).await;
    };

    // Every release removes a lease under the name of this config.
    let config = project.stack().scope("deploy-lease");
    api.remove_data_object(DataKind::Config, &config).await?;
    output::line(format!(
        "Dismissed the unfinished deployment of {name} by {holder}"
    ))
}
