//! Serves the leader's requests to capture volumes, and to run restic.

mod actions;
pub(crate) mod capture;
mod jobs;
mod restore;

use std::{io, sync::Arc, time::Duration};

use shoal_engine::{Engine, Machine, image::Proxies, volumes::write_frame};
use shoal_storage::restic::Restic;
use shoal_transport::stream::Stream;
use shoal_types::{
    text::{error_chain, without_error_numbers},
    wire::{
        VolumeFrame,
        backup::{Backup, Event, Failure, Repository, Request},
    },
};
use tokio::{io::AsyncReadExt as _, task::spawn_blocking, time};

use self::jobs::Jobs;
use crate::task::worker::WorkerContext;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// restic may use a quarter of the node's memory, but at least this much.
const MIN_MEMORY: u64 = 512 << 20;

static JOBS: Jobs = Jobs::new();

/// Starts the request's job or attaches to it, and reports its progress and result.
pub(crate) async fn serve(
    context: Arc<WorkerContext>,
    request: Request,
    mut stream: Stream,
) -> io::Result<()> {
    let measurements = context.measurements.clone();
    let mut job = JOBS.attach(&request, |progress| {
        let worker = actions::Worker { context, progress };
        Box::pin(worker.execute(request.clone()))
    });

    let result = loop {
        tokio::select! {
            result = job.result() => break result,
            // The leader sends nothing, so this only detects that it closed the stream.
            _closed = stream.read_u8() => return Ok(()),
            () = time::sleep(PROGRESS_INTERVAL) => {}
        }
        let event = serde_json::to_vec(&Event::Progress(job.progress()))?;
        write_frame(&mut stream, VolumeFrame::Data, &event).await?;
    };
    JOBS.reported(&job);
    for (volume, saved) in result.iter().flat_map(|outcome| &outcome.volumes) {
        if let Ok(backup) = saved {
            measurements.note_backup(volume.clone(), backup.bytes);
        }
    }

    let (end, message) = match &result {
        Ok(_) => (VolumeFrame::Done, String::new()),
        Err(failure) => (VolumeFrame::Failed, failure.message.clone()),
    };
    let event = serde_json::to_vec(&Event::Finished(result))?;
    write_frame(&mut stream, VolumeFrame::Data, &event).await?;
    write_frame(&mut stream, end, message.as_bytes()).await?;

    // Closing first could discard the answer.
    let _closed = time::timeout(CLOSE_TIMEOUT, stream.read_u8()).await;
    Ok(())
}

/// Prepares restic for a repository, with a low priority and a memory limit.
pub(crate) async fn open(engine: &Engine, repository: &Repository) -> Result<Restic, Failure> {
    let mut restic = Restic::open(repository, &engine.volumes().scratch_parent()).await?;

    // The daemon exports its proxy options. restic 0.14 knows only one name of the SOCKS scheme.
    let proxies = Proxies::from_env();
    let url = |proxy: &str| proxy.replacen("socks5h://", "socks5://", 1);
    restic.proxies = vec![
        ("HTTP_PROXY", url(&proxies.http)),
        ("HTTPS_PROXY", url(&proxies.https)),
        ("NO_PROXY", proxies.no_proxy),
    ];

    let runtime = engine.runtime().clone();
    let memory = MIN_MEMORY.max(Machine::read().memory_total / 4);
    restic.cgroups = blocking(move || runtime.background_cgroups(memory)).await?;
    Ok(restic)
}

/// Returns the backups in a repository. It needs no daemon, and blocks.
pub fn list_backups(repository: &Repository) -> Result<Vec<Backup>, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.map_err(failed)?.block_on(async {
        // Only root can create the scratch directory there.
        let restic = Restic::open(repository, "/run".as_ref()).await?;
        restic.list().await
    })
}

async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, Failure>
where
    T: Send + 'static,
    E: std::error::Error + Send + 'static,
{
    spawn_blocking(work).await.map_err(failed)?.map_err(failed)
}

/// Drops temporary data on another thread, because deleting a large tree takes long.
async fn delete(data: impl Send + 'static) {
    // The thread has already reported a panic.
    let _ = spawn_blocking(move || drop(data)).await;
}

fn failed(error: impl std::error::Error) -> Failure {
    // The text may contain the name of a container's file.
    let text = without_error_numbers(&error_chain(&error)).replace(char::is_control, " ");
    Failure::other(format!("{text:.800}"))
}
