//! Measures how quickly the loss of a worker reaches a webhook.

use std::{
    net::TcpListener,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net,
    time::timeout,
};

use super::{
    hub::{Hub, within},
    machines::Machines,
    millis,
};
use crate::stats::{Series, Unit};

const LIMIT: Duration = Duration::from_secs(90);

pub(crate) async fn measure(machines: &mut Machines, trials: usize) -> (Result<()>, Vec<Series>) {
    let mut times = Series::new("worker loses power → webhook", Unit::Millis);
    let result = async {
        let pid = machines.nodes[0].sandbox()?.init();
        let bound = within(pid, || TcpListener::bind((Hub::address(0), 0)))?.join();
        let listener = bound.map_err(|_| anyhow!("failed to listen"))???;
        listener.set_nonblocking(true)?;
        let listener = net::TcpListener::from_std(listener)?;
        for _ in 0..trials {
            times.samples.push(millis(lose(machines, &listener).await?));
        }
        Ok(())
    }
    .await;
    (result, vec![times])
}

/// Each sample has a new alert, so that the message about the previous one does not delay it.
async fn lose(machines: &mut Machines, listener: &net::TcpListener) -> Result<Duration> {
    let leader = machines.settled().await?;
    let mut engine = machines.engine(leader);
    let url = format!("http://{}/", listener.local_addr()?);
    let spec = json!({"Name": "bench", "URL": url});
    engine.post("/swarm/alerts/create", &spec).await?;
    let worker = machines.managers().end;
    let started = Instant::now();
    machines.nodes[worker].cut_power(&machines.hub)?;
    let received = timeout(LIMIT, node_down(listener)).await;
    received.context("the webhook was not called")??;
    let took = started.elapsed();
    engine.delete("/swarm/alerts/bench").await?;
    machines.nodes[worker].boot(&machines.hub)?;
    machines.nodes[worker].answers().await?;
    Ok(took)
}

/// Answers requests until one reports a lost node.
async fn node_down(listener: &net::TcpListener) -> Result<()> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        let mut request = Vec::new();
        while !request.ends_with(b"]}") && stream.read_buf(&mut request).await? > 0 {}
        stream.write_all(b"HTTP/1.1 204 -\r\n\r\n").await?;
        if String::from_utf8_lossy(&request).contains(r#""firing","kind":"node_down""#) {
            return Ok(());
        }
    }
}
