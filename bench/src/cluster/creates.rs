//! Services created per second. They have no replicas, so only the API and the replicated log are measured.

use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use serde_json::Value;

use super::{
    failover,
    machines::Machines,
    millis,
    writes::{Effort, Sample, managers_word, take},
};
use crate::{
    flood::{Flood, flood, request},
    stats::{Series, per_second},
    swarm::daemon::text,
};

/// The placeholder for a service's name.
const NAME: &str = "NAME";

/// Creates services on each side's leader, then removes them. The sides alternate, so that other load affects both equally.
pub(super) async fn measure(
    theirs: &mut Machines,
    ours: &mut Machines,
    effort: Effort,
) -> (Result<()>, [Vec<Series>; 2]) {
    let managers = managers_word(ours.managers().len());
    let cases = |clients| {
        let what = format!("{managers}, concurrency {clients}");
        (
            format!("services created per second, {what}"),
            format!("latency of service creation, {what}"),
        )
    };
    let one_round = async |clients, round| {
        let theirs = one_round(theirs, (clients, round), effort.span).await?;
        let ours = one_round(ours, (clients, round), effort.span).await?;
        Ok([theirs, ours])
    };
    take(effort, cases, one_round).await
}

async fn one_round(
    machines: &mut Machines,
    (clients, round): (usize, usize),
    span: Duration,
) -> Result<Sample> {
    let leader = machines.settled().await?;
    let engine = machines.engine(leader);
    let spec = failover::service(NAME, 0).to_string();
    let mut started = None;
    let requests = (0..).map_while(move |number| {
        let is_time = started.get_or_insert_with(Instant::now).elapsed() < span;
        let spec = spec.replace(NAME, &format!("s-{clients}-{round}-{number}"));
        is_time.then(|| request("POST", "/services/create", &spec))
    });
    let created = flood(engine.socket(), requests, clients).await?;
    let deleted = flood(engine.socket(), deletions(&created)?, 16).await?;
    if let Some(error) = created.error.or(deleted.error) {
        return Err(error);
    }
    let latencies = created.answers.iter().map(|(_, took)| millis(*took));
    Ok(Sample {
        rate: per_second(created.answers.len(), created.took),
        latencies: latencies.collect(),
    })
}

/// Returns the requests that remove the created services.
fn deletions(created: &Flood) -> Result<impl Iterator<Item = String> + use<>> {
    let deletion = |(answer, _): &(Bytes, Duration)| {
        let service: Value = serde_json::from_slice(answer)?;
        let path = format!("/services/{}", text(&service["ID"]));
        Ok(request("DELETE", &path, ""))
    };
    let deletions: Result<Vec<String>> = created.answers.iter().map(deletion).collect();
    Ok(deletions?.into_iter())
}
