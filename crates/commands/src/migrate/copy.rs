//! Relays the passes of a volume transfer between the Docker host and a node, so that neither
//! needs credentials for the other.

use std::{
    cell::Cell,
    collections::BTreeSet,
    io,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use shoal_api_types::{
    client::{Filters, HijackedReader},
    wire::Service,
};
use shoal_image_name::digest::Digest;
use shoal_project::{
    run::wait::Wait,
    text::{human, printable},
};
use shoal_types::{
    anonymous::{part, service_prefix},
    wire::VolumeFrame,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter},
    process::ChildStdin,
};

use super::{
    PARALLEL,
    host::{self, Host},
    plan::Plan,
    storage::{Destination, Origin},
    target::Target,
};
use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
};

/// After a longer pass, enough may have changed to make another one worthwhile.
const SHORT_PASS: Duration = Duration::from_secs(5);
const LIVE_PASSES: usize = 3;
/// A pass fails after this time without traffic, so that a hung node cannot keep Docker stopped.
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Transfer {
    origin: Origin,
    node: String,
    volume: String,
    part: String,
}

/// Names the volumes of the plan. Its services must exist.
pub(super) fn transfers(plan: &Plan, services: &[Service]) -> Result<Vec<Transfer>> {
    let mut all = Vec::new();
    for ((node, to), origin) in &plan.copies {
        let (volume, part) = match to {
            Destination::Volume(name) => (name.clone(), String::new()),
            Destination::Anonymous {
                service,
                slot,
                target,
            } => {
                let found = services.iter().find(|other| other.spec.name == *service);
                let prefix =
                    found.and_then(|found| Some(service_prefix(service, found.id.parse().ok()?)));
                let prefix = prefix
                    .ok_or_else(|| CliError::message(format!("service {service} was removed")))?;
                // The slot's first generation, and the directory that a node derives for the path.
                let digest = Digest::of(target.as_bytes());
                (
                    format!("{prefix}{slot}.{:016x}", 1),
                    part(target, digest.hex()),
                )
            }
        };
        all.push(Transfer {
            origin: origin.clone(),
            node: node.clone(),
            volume,
            part,
        });
    }
    Ok(all)
}

/// Copies the data while its containers run, and waits until the managers know the volumes.
pub(super) async fn live(target: &Target<'_>, host: &Host, all: &[Transfer]) -> Result {
    for _ in 0..LIVE_PASSES {
        let started = Instant::now();
        pass(target, host, all, false).await?;
        if started.elapsed() < SHORT_PASS {
            break;
        }
    }

    Wait::within(&Terminal, IDLE_TIMEOUT)
        .until(async |is_late| {
            let known = target
                .session
                .api
                .swarm_volumes(&Filters::default())
                .await?;
            let is_known = |name: &str| {
                let nodes: BTreeSet<_> = all
                    .iter()
                    .filter(|transfer| transfer.volume == name)
                    .map(|transfer| &transfer.node)
                    .collect();
                known
                    .iter()
                    .any(|volume| volume.name == name && volume.copies.len() == nodes.len())
            };
            match all.iter().find(|transfer| !is_known(&transfer.volume)) {
                None => Ok(Some(())),
                Some(transfer) if is_late => Err(CliError::message(format!(
                    "volume {} is not on exactly the planned nodes: see shoal volume ls --cluster",
                    transfer.volume
                ))),
                Some(_) => Ok(None),
            }
        })
        .await
}

/// The final pass compares every block of both copies, and fails if a file changes meanwhile.
pub(super) async fn pass(
    target: &Target<'_>,
    host: &Host,
    all: &[Transfer],
    is_final: bool,
) -> Result {
    let traffic = &Cell::new(0_u64);
    let passes = stream::iter(all)
        .map(Ok::<_, CliError>)
        .try_for_each_concurrent(PARALLEL, |transfer| async move {
            let result = Box::pin(relay(target, host, transfer, is_final, traffic)).await;
            result.map_err(|error| {
                error.wrap(
                    format!(
                        "failed to copy {}: ",
                        printable::one_line(&transfer.origin.name)
                    ),
                    "",
                )
            })
        });
    let (mut seen, mut since) = (0, Instant::now());
    let watch = Wait::unlimited(&Terminal)
        .every(PROGRESS_INTERVAL)
        .until(async |_| {
            if traffic.get() != seen {
                (seen, since) = (traffic.get(), Instant::now());
                output::note(format!("  {} sent in this pass", human::size(seen, 3)));
            }
            Ok((since.elapsed() >= IDLE_TIMEOUT).then_some(()))
        });

    tokio::select! {
        biased;
        _ = watch => Err(CliError::message("the copy has made no progress for two minutes")),
        result = passes => result,
    }
}

async fn relay(
    target: &Target<'_>,
    host: &Host,
    transfer: &Transfer,
    is_final: bool,
    traffic: &Cell<u64>,
) -> Result {
    let kind = if is_final { "final" } else { "live" };
    let (child, input, mut output) =
        host.on(&transfer.origin.host)
            .stream(["send", kind, &transfer.origin.path])?;
    let call = target
        .session
        .api
        .receive_volume(&transfer.volume, &transfer.node, &target.origin);
    let call = call
        .query("part", &transfer.part)
        .query("stack", &transfer.origin.stack);
    let (reader, mut writer) = call.flag("final", is_final).await?.split();

    let lost = || CliError::file("the connection was lost");
    let send = async {
        let mut buffer = vec![0; 256 << 10];
        loop {
            let count = output.read(&mut buffer).await.map_err(lost())?;
            if count == 0 {
                return host::ended(child).await;
            }
            writer.write_all(&buffer[..count]).await.map_err(lost())?;
            writer.flush().await.map_err(lost())?;
            traffic.set(traffic.get() + count as u64);
        }
    };
    let receive = async { answers(reader, input, traffic).await.map_err(lost())? };
    tokio::try_join!(receive, send).map(drop)
}

/// Passes the node's frames to the sender, up to the node's result.
async fn answers(
    node: HijackedReader,
    sender: ChildStdin,
    traffic: &Cell<u64>,
) -> io::Result<Result> {
    let (mut node, mut sender) = (BufReader::new(node), BufWriter::new(sender));
    loop {
        let header = node.read_u32().await?;
        let (kind, length) = VolumeFrame::parse(header).ok_or(io::ErrorKind::InvalidData)?;
        let mut payload = vec![0; length];
        node.read_exact(&mut payload).await?;
        match kind {
            VolumeFrame::Done => return Ok(Ok(())),
            VolumeFrame::Failed => {
                return Ok(Err(CliError::message(printable::one_line(
                    &String::from_utf8_lossy(&payload),
                ))));
            }
            VolumeFrame::Data => traffic.set(traffic.get() + length as u64),
        }

        // If the sender has failed, its own error is the better one.
        let _ = sender
            .write_all(&[&header.to_be_bytes()[..], &payload[..]].concat())
            .await;
        if node.buffer().is_empty() {
            let _ = sender.flush().await;
        }
    }
}
