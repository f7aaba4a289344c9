//! Continues the volumes of a dead node from their replicas or backups.

use jiff::Timestamp;
use shoal_api_types::{
    client::Client,
    wire::{RestorePlan, RestoreRequest, Time, VolumeFailover},
};
use shoal_project::{run::retry::concurrently, text::human};

use crate::{
    error::{CliError, Result, is_transient},
    output,
    session::{Session, retried},
    volume::{failover::wait_for_promotion, restore},
};

#[derive(Default)]
pub(super) struct Rescue {
    failovers: Vec<VolumeFailover>,
    restores: Vec<RestorePlan>,
    /// The volumes that have neither, each with the reason.
    pub(super) losses: Vec<String>,
}

enum Source {
    Replica(VolumeFailover),
    Backup(RestorePlan),
}

async fn source(api: &Client, name: &str) -> Result<Source> {
    let volume = retried(|| api.swarm_volume(name)).await?;
    // A replica that cannot be used now may be much newer than any backup, so only the user gives it up.
    if volume.active_replicas().next().is_some() {
        return retried(|| api.plan_failover(name, "", false))
            .await
            .map(Source::Replica);
    }
    let request = RestoreRequest {
        from: "latest".to_owned(),
        ..RestoreRequest::default()
    };
    retried(|| api.restore_volume(name, &request, true))
        .await
        .map(Source::Backup)
}

fn lost_after(time: Time) -> String {
    let age = human::ago(time.to_jiff(), Timestamp::now()).to_lowercase();
    let time = time.to_jiff().unwrap_or_default().strftime("%F %T UTC");
    format!("which loses the writes after {time} ({age})")
}

impl Rescue {
    /// Asks the leader what each of `volumes` would lose. It changes nothing.
    pub(super) async fn plan(api: &Client, volumes: &[String]) -> Result<Self> {
        let mut rescue = Self::default();
        let sources = concurrently(volumes.iter().map(|name| source(api, name))).await;
        for (name, source) in volumes.iter().zip(sources) {
            match source {
                Ok(Source::Replica(plan)) => {
                    if rescue
                        .failovers
                        .iter()
                        .all(|own| !own.volumes.contains(name))
                    {
                        rescue.failovers.push(plan);
                    }
                }
                Ok(Source::Backup(plan)) => rescue.restores.push(plan),
                // Only a volume that a service has used has a record.
                Err(error) if error.is_not_found() && api.swarm_volume(name).await.is_err() => {
                    let loss = format!("volume {name} has no replica or backup");
                    rescue.losses.push(loss);
                }
                Err(error @ CliError::Refused { .. }) if !is_transient(&error) => {
                    let reason = error
                        .to_string()
                        .replace("Error response from daemon: ", "");
                    rescue.losses.push(format!(
                        "volume {name} has no replica or backup that can be used, so its services keep waiting: {reason}. \
                         To start without its data: shoal volume release {name}"
                    ));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(rescue)
    }

    pub(super) fn steps(&self) -> Vec<String> {
        let failovers = self.failovers.iter().map(|plan| {
            let (names, to) = (plan.volumes.join(", "), &plan.to.hostname);
            format!(
                "fail over volume {names} to {to}, {}",
                lost_after(plan.data_at)
            )
        });
        let restores = self.restores.iter().map(|plan| {
            format!(
                "restore volume {} from backup {:.8}, {}",
                plan.volume,
                plan.backup,
                lost_after(plan.created)
            )
        });
        failovers.chain(restores).collect()
    }

    /// Rescues those volumes of the plan that are still `stranded` on the node `old`. One failure does not stop the others.
    pub(super) async fn apply(&self, session: &Session, old: &str, stranded: &[String]) -> Result {
        // A restore chooses the node of its services' other volumes, so those must have their homes first.
        let failovers = (self.failovers.iter())
            .filter(|plan| plan.volumes.iter().any(|name| stranded.contains(name)));
        let mut results = concurrently(failovers.map(|plan| fail_over(session, plan))).await;

        let mut started = Vec::new();
        for plan in self
            .restores
            .iter()
            .filter(|plan| stranded.contains(&plan.volume))
        {
            match start_restore(&session.api, plan, old).await {
                Ok(plan) => started.extend(plan),
                Err(error) => results.push(Err(
                    error.wrap(format!("failed to restore volume {}: ", plan.volume), "")
                )),
            }
        }
        for plan in started {
            results.push(restore::wait(&session.api, &plan, false).await);
        }
        CliError::all(results.into_iter().filter_map(Result::err).collect())
    }
}

async fn fail_over(session: &Session, plan: &VolumeFailover) -> Result {
    let Some(name) = plan.volumes.first() else {
        return Ok(());
    };
    let done = session.api.fail_over_volume(name, plan, false).await?;
    for name in &done.volumes {
        wait_for_promotion(session, name, &done.to.id).await?;
        output::line(format!("{name}: failed over to {}", done.to.hostname))?;
    }
    Ok(())
}

/// Returns `None` if the volume has found another home meanwhile, whose data the backup must not replace.
async fn start_restore(api: &Client, plan: &RestorePlan, old: &str) -> Result<Option<RestorePlan>> {
    let name = &plan.volume;
    let mut request = RestoreRequest {
        from: plan.backup.clone(),
        ..RestoreRequest::default()
    };
    // With a node, the leader refuses the restore if the old one has come back.
    request.node = retried(|| api.restore_volume(name, &request, true))
        .await?
        .node
        .id;
    if request.node == old {
        return Err(CliError::message(
            "its node is up again, and has newer data",
        ));
    }
    let home = retried(|| api.swarm_volume(name)).await?.home;
    if home.is_some_and(|home| home.id != old) {
        return Ok(None);
    }
    Ok(Some(api.restore_volume(name, &request, false).await?))
}
