//! `shoal doctor --containers`, which is also the last step of `shoal node add`.
//!
//! 1. `setup` runs two containers of the built-in image on each node: one in temporary overlay
//!    networks with a published port, and one in the host's network.
//! 2. `plan` lists the probes of each round, and this module executes them in those containers.
//! 3. `report` turns their answers into results, each with its fix.
//! 4. `setup` removes the services and networks. If this process is killed, the leader does.

mod plan;
mod report;
mod setup;
#[cfg(test)]
mod tests;

use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use serde_json::json;
use shoal_api_types::{
    client::Client,
    wire::{ExecCreate, ExecStart, FrameDecoder, json::to_bytes},
};
use tokio::{io::AsyncReadExt, time::timeout};

pub(crate) use self::report::Report;
use self::{
    plan::{Answers, Batch, Round},
    setup::Setup,
};
use crate::{
    container::{Signals, ended_by},
    error::{CliError, Result},
    inspect, output, platform,
    session::Session,
};

/// Each execution needs an SSH session, and sshd allows ten for a connection.
const CONCURRENCY: usize = 4;
const EXEC_TIMEOUT: Duration = Duration::from_secs(45);
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

pub(crate) async fn doctor(session: &Session, format: &str) -> Result {
    inspect::parse(format)?;
    let report = run(&session.api, &[]).boxed_local().await?;
    if format.is_empty() {
        output::line(report.text())?;
    } else {
        inspect::print_formatted(&to_bytes(&report), format, json!({}))?;
    }

    if !report.is_success() {
        return Err(CliError::Reported);
    }
    Ok(())
}

/// Checks every node of the swarm that `api` manages. `listed` has the IDs of the nodes that
/// `node add` was given.
pub(crate) async fn run(api: &Client, listed: &[String]) -> Result<Report> {
    let setup = Setup::read(api).await?;
    if let Some(reason) = setup.obstacle() {
        return Ok(Report::skipped(&reason));
    }

    let mut signals = Signals::catch(platform::INTERRUPT_SIGNALS);
    let result = tokio::select! {
        result = probe(api, &setup, listed).boxed_local() => result,
        signal = signals.next() => Err(ended_by(signal)),
    };
    tokio::select! {
        () = setup.remove().boxed_local() => result,
        signal = signals.next() => Err(ended_by(signal)),
    }
}

async fn probe(api: &Client, setup: &Setup, listed: &[String]) -> Result<Report> {
    let layout = setup.start().await?;

    let mut answers = Answers::default();
    for round in [Round::Inside, Round::BetweenHosts, Round::Outbound] {
        let runs = stream::iter(layout.batches(round, &answers)).map(|batch| async move {
            let output = timeout(EXEC_TIMEOUT, execute(api, &batch, round)).await;
            let output = output.unwrap_or_else(|_| Err(CliError::message("timed out")));
            (batch, output.unwrap_or_else(|error| error.to_string()))
        });
        let outputs: Vec<_> = runs.buffer_unordered(CONCURRENCY).collect().await;
        for (batch, output) in outputs {
            answers.record(&batch, &output);
        }
    }
    Ok(Report::new(&layout, &answers, listed))
}

/// Returns the output of the probes. `image/hello/check.rs` is the other side.
async fn execute(api: &Client, batch: &Batch, round: Round) -> Result<String> {
    let mut cmd = vec![
        "/hello".to_owned(),
        "--check".to_owned(),
        round.seconds().to_string(),
    ];
    cmd.extend(batch.probes.iter().map(ToString::to_string));
    let request = ExecCreate {
        attach_stdout: true,
        attach_stderr: true,
        cmd,
        ..ExecCreate::default()
    };
    let exec = api.create_exec(&batch.container, &request).await?;
    let (reader, _writer) = api
        .attach_exec(&exec.id, &ExecStart::default())
        .await?
        .split();

    let mut bytes = Vec::new();
    let read = reader.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await;
    read.map_err(CliError::file("failed to read the output"))?;

    let (mut decoder, mut text) = (FrameDecoder::default(), String::new());
    decoder.push(&bytes);
    while let Ok(Some(frame)) = decoder.next_frame() {
        text.push_str(&String::from_utf8_lossy(&frame.payload));
    }
    Ok(text)
}
