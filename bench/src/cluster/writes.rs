//! Durable writes per second. A write is acknowledged once a majority has stored it on disk.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use serde_json::json;
use tokio::task::JoinSet;

use super::{machines::Machines, millis};
use crate::{
    http::Engine,
    stats::{Series, Unit, per_second},
    swarm::daemon::text,
};

/// Returns 256 bytes in the API's encoding.
fn data() -> String {
    format!("{}eA==", "eHh4".repeat(85))
}

/// The client counts, the number of rounds and the duration of each round.
#[derive(Debug, Clone, Copy)]
pub(super) struct Effort {
    pub(super) clients: &'static [usize],
    pub(super) rounds: usize,
    pub(super) span: Duration,
}

/// Returns the names of the rate and latency rows, which etcd's results also use.
pub(super) fn write_cases(managers: usize, clients: usize) -> (String, String) {
    let what = format!("{}, concurrency {clients}", managers_word(managers));
    (
        format!("256-byte writes per second, {what}"),
        format!("latency of a 256-byte write, {what}"),
    )
}

pub(super) fn managers_word(managers: usize) -> String {
    match managers {
        1 => "1 manager".to_owned(),
        count => format!("{count} managers"),
    }
}

/// The result of one round.
#[derive(Debug)]
pub(super) struct Sample {
    /// Writes per second.
    pub(super) rate: f64,
    /// The latency of each write, in milliseconds.
    pub(super) latencies: Vec<f64>,
}

/// Runs the rounds for each client count. `one_round` takes the client count and the round number, and returns one sample per
/// side. `cases` names the rate and latency rows. After a failure, the samples taken so far are returned.
pub(super) async fn take<const SIDES: usize>(
    effort: Effort,
    cases: impl Fn(usize) -> (String, String),
    mut one_round: impl AsyncFnMut(usize, usize) -> Result<[Sample; SIDES]>,
) -> (Result<()>, [Vec<Series>; SIDES]) {
    let mut all = [const { Vec::new() }; SIDES];
    for &clients in effort.clients {
        let (rate, latency) = cases(clients);
        for side in &mut all {
            side.push(Series::new(rate.clone(), Unit::PerSecond));
            side.push(Series::new(latency.clone(), Unit::Millis));
        }
        for round in 0..effort.rounds {
            let samples = match one_round(clients, round).await {
                Ok(samples) => samples,
                Err(error) => return (Err(error), all),
            };
            for (side, sample) in all.iter_mut().zip(samples) {
                if let [.., rate, latency] = &mut side[..] {
                    rate.samples.push(sample.rate);
                    latency.samples.extend(sample.latencies);
                }
            }
        }
    }
    (Ok(()), all)
}

/// Creates configs on the leader, then removes them.
pub(super) async fn measure(machines: &mut Machines, effort: Effort) -> (Result<()>, Vec<Series>) {
    let managers = machines.managers().len();
    let one_round = async |clients, round| {
        let sample = one_round(machines, (clients, round), effort.span).await;
        sample.map(|sample| [sample])
    };
    let cases = |clients| write_cases(managers, clients);
    let (result, [series]) = take(effort, cases, one_round).await;
    (result, series)
}

async fn one_round(
    machines: &mut Machines,
    (clients, round): (usize, usize),
    span: Duration,
) -> Result<Sample> {
    let leader = machines.settled().await?;
    let engine = machines.engine(leader);
    let connections = (0..clients).map(|_| engine.another()).collect();
    let number = Arc::new(AtomicUsize::new(0));
    let work = move |mut engine: Engine| {
        let number = number.fetch_add(1, Ordering::Relaxed);
        async move {
            let name = format!("w-{clients}-{round}-{number}");
            let body = json!({ "Name": name, "Data": data() });
            let created = engine.post("/configs/create", &body).await;
            let id = created.map(|created| text(&created["ID"]).to_owned());
            (engine, id)
        }
    };
    let done = for_a_while(connections, span, work).await;
    let sample = done.sample();
    let ids = done.results.into_iter().map(|(id, _)| id).collect();
    let removed = remove(&engine, ids).await;
    done.error.map_or(removed, Err)?;
    Ok(sample)
}

/// Removes the created objects over a few parallel connections.
async fn remove(engine: &Engine, ids: Vec<String>) -> Result<()> {
    let mut workers = JoinSet::new();
    for part in ids.chunks(ids.len().div_ceil(16).max(1)) {
        let (mut engine, part) = (engine.another(), part.to_vec());
        workers.spawn(async move {
            for id in part {
                engine.delete(&format!("/configs/{id}")).await?;
            }
            anyhow::Ok(())
        });
    }
    workers.join_all().await.into_iter().collect()
}

/// The combined results of several clients.
#[derive(Debug)]
pub(super) struct Done<T> {
    /// The successful results, each with its latency.
    pub(super) results: Vec<(T, Duration)>,
    pub(super) took: Duration,
    /// The first error. A client stops after an error.
    pub(super) error: Option<anyhow::Error>,
}

impl<T> Done<T> {
    pub(super) fn sample(&self) -> Sample {
        let latencies = self.results.iter().map(|(_, took)| millis(*took));
        Sample {
            rate: per_second(self.results.len(), self.took),
            latencies: latencies.collect(),
        }
    }
}

/// Repeats `work` on each connection for `span`, and waits for the requests in progress.
pub(super) async fn for_a_while<C, T, F, W>(connections: Vec<C>, span: Duration, work: W) -> Done<T>
where
    C: Send + 'static,
    T: Send + 'static,
    F: Future<Output = (C, Result<T>)> + Send,
    W: Fn(C) -> F + Clone + Send + 'static,
{
    let started = Instant::now();
    let mut workers = JoinSet::new();
    for mut connection in connections {
        let work = work.clone();
        workers.spawn(async move {
            let mut results = Vec::new();
            while started.elapsed() < span {
                let begun = Instant::now();
                let result;
                (connection, result) = work(connection).await;
                match result {
                    Ok(result) => results.push((result, begun.elapsed())),
                    Err(error) => return (results, Some(error)),
                }
            }
            (results, None)
        });
    }
    let mut done = Done {
        results: Vec::new(),
        took: Duration::ZERO,
        error: None,
    };
    while let Some(worker) = workers.join_next().await {
        match worker.context("a client") {
            Ok((results, error)) => {
                done.results.extend(results);
                done.error = done.error.or(error);
            }
            Err(error) => done.error = done.error.or(Some(error)),
        }
    }
    done.took = started.elapsed();
    done
}
