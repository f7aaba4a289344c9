//! Throughput of container output that is both logged and sent to an attached client.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::json;

use super::{Plan, create, remove, start};
use crate::{stats::Series, swarm::daemon::Daemon};

const SAMPLES: usize = 5;
const MEBIBYTES: u32 = 64;

pub(super) async fn measure(daemon: &mut Daemon, plan: &Plan, series: &mut Series) -> Result<()> {
    let bytes = u64::from(MEBIBYTES) << 20;
    let line = "x".repeat(63);
    let script = format!("yes {line} | head -c {bytes}");
    while plan.deadline.allows(series.samples.len(), SAMPLES) {
        let body = json!({
            "Image": daemon.image,
            "Cmd": ["sh", "-c", script],
            "AttachStdout": true,
        });
        let id = create(&mut daemon.engine, &body).await?;
        let path = format!("/containers/{id}/attach?stream=1&stdout=1");
        let attached = daemon.engine.another().open(&path).await?;
        let began = Instant::now();
        start(&mut daemon.engine, &id).await?;
        let received = payload(attached).await;
        let seconds = began.elapsed().as_secs_f64();
        remove(&mut daemon.engine, &id).await?;
        let received = received?;
        ensure!(received == bytes, "{received} bytes of {bytes}");
        series.samples.push(f64::from(MEBIBYTES) / seconds);
    }
    Ok(())
}

/// Counts the payload bytes in Docker's frames. Each has an eight-byte header whose last four bytes are the payload length.
async fn payload(mut body: Incoming) -> Result<u64> {
    let (mut payload, mut left) = (0, 0);
    let mut header = Vec::with_capacity(8);
    while let Some(frame) = body.frame().await {
        let frame = frame.context("read the output")?.into_data();
        let mut data = frame.unwrap_or_default();
        while !data.is_empty() {
            if left > 0 {
                let part = data.split_to(data.len().min(left));
                left -= part.len();
                payload += part.len() as u64;
                continue;
            }
            let part = data.split_to(data.len().min(8 - header.len()));
            header.extend_from_slice(&part);
            if let [_, _, _, _, length @ ..] = header.as_slice()
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                left = usize::try_from(u32::from_be_bytes(length)).context("a length")?;
                header.clear();
            }
        }
    }
    Ok(payload)
}
