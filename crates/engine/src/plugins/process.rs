//! Starts, restarts and stops the container of a plugin. Like any container, it keeps running while the daemon restarts.

use std::{sync::Arc, time::Duration};

use futures_util::TryStreamExt;
use jiff::Timestamp;
use shoal_runtime::{Keep, LogLine, LogOptions, Phase, Signal};
use tokio::time::{self, Instant};
use tracing::warn;

use super::{blueprint::blueprint, config::Kind, store::Installed};
use crate::{
    container::{
        make::{
            self,
            context::{ImageDefaults, RunContext},
        },
        sources,
    },
    error::EngineError,
    spawn::blocking,
    tools::Tools,
    volumes::plugin_client::{Address, Driver},
};

/// The default time for a plugin to answer on its socket.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before a restart doubles from the first value to the second, unless the plugin ran for longer than the second.
const RESTART_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(20)];
const KEEP: Keep = Keep {
    log: true,
    layer: true,
};

pub(super) fn driver(plugin: &Installed) -> Driver {
    let socket = plugin.sockets.join(plugin.get().config.interface.socket);
    Driver {
        name: plugin.name.clone(),
        address: Address::Managed(socket, plugin.id),
    }
}

/// Starts the plugin unless it runs, and waits until it completes the handshake.
pub(super) async fn start(
    tools: &Tools,
    plugin: &Installed,
    timeout: Duration,
) -> Result<(), EngineError> {
    let (began, deadline) = (Timestamp::now(), Instant::now() + timeout);
    if !is_running(tools, plugin).await? {
        Box::pin(create(tools, plugin)).await?;
        let started = tools.runtime.start(plugin.id.as_str()).await;
        started.map_err(EngineError::failed)?;
    }
    loop {
        let driver = driver(plugin);
        let problem = match blocking(move || driver.implements()).await {
            Ok(names) => {
                let mut kinds = plugin.get().config.kinds().into_iter().map(Kind::name);
                match kinds.find(|kind| names.iter().all(|name| name != kind)) {
                    Some(kind) => format!("it does not implement {kind}"),
                    None => return Ok(()),
                }
            }
            Err(_) if !is_running(tools, plugin).await? => "it exited".to_owned(),
            Err(_) if Instant::now() < deadline => {
                time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Err(_) => format!("it did not answer within {} seconds", timeout.as_secs()),
        };
        return Err(EngineError::Failed(
            problem + &last_output(tools, plugin, began).await,
        ));
    }
}

async fn is_running(tools: &Tools, plugin: &Installed) -> Result<bool, EngineError> {
    let state = tools.runtime.state(plugin.id.as_str()).await;
    let phase = state.map_err(EngineError::failed)?.map(|state| state.phase);
    Ok(matches!(phase, Some(Phase::Running(_))))
}

async fn create(tools: &Tools, plugin: &Installed) -> Result<(), EngineError> {
    let deleted = tools.runtime.delete_keeping(plugin.id.as_str(), KEEP).await;
    deleted.map_err(EngineError::failed)?;
    // Not every plugin replaces the socket of its previous run. The directory does not exist before the first run.
    let _ = shoal_runtime::remove_tree(&plugin.sockets);
    let blueprint = blueprint(plugin);
    let blueprint = tools.stand_ins.fill(&blueprint).unwrap_or(blueprint);
    for mount in &blueprint.mounts {
        sources::provide(&tools.volumes, mount, plugin.id, None)?;
    }
    let node = tools.node_context(&blueprint).await?;
    let image = ImageDefaults {
        layers_dir: plugin.directory.clone(),
        lower: plugin.lower(),
        ..ImageDefaults::default()
    };
    let context = RunContext::default();
    let request = make::request(
        &blueprint,
        &image,
        &node,
        &tools.volumes,
        context,
        Vec::new(),
    );
    let created = tools
        .runtime
        .create(request.map_err(EngineError::invalid)?)
        .await;
    created.map(drop).map_err(EngineError::failed)
}

/// Returns the end of the plugin's log as the suffix of an error message.
async fn last_output(tools: &Tools, plugin: &Installed, since: Timestamp) -> String {
    const LINES: usize = 3;
    const LINE_LIMIT: usize = 300;
    let options = LogOptions {
        tail: Some(LINES),
        since: Some(since),
        stdout: true,
        stderr: true,
        ..LogOptions::default()
    };
    let lines = tools.runtime.logs(plugin.id.as_str(), options);
    let lines: Vec<LogLine> = lines.try_collect().await.unwrap_or_default();
    let text = |line: &LogLine| {
        let start = line.bytes.get(..LINE_LIMIT).unwrap_or(&line.bytes);
        String::from_utf8_lossy(start.trim_ascii()).replace(char::is_control, " ")
    };
    if lines.is_empty() {
        return String::new();
    }
    let lines: Vec<String> = lines.iter().map(text).collect();
    format!("; its last output: {}", lines.join(" | "))
}

/// Stops the plugin if it runs. Its log and writable layer are kept.
pub(super) async fn stop(tools: &Tools, plugin: &Installed) -> Result<(), EngineError> {
    let (runtime, id) = (&tools.runtime, plugin.id.as_str());
    if runtime.signal(id, Signal::TERM).await.is_ok() {
        // After a timeout, the deletion kills the plugin.
        let _ = time::timeout(STOP_TIMEOUT, runtime.wait(id)).await;
    }
    runtime
        .delete_keeping(id, KEEP)
        .await
        .map_err(EngineError::failed)
}

/// Keeps an enabled plugin running. Abort the task only while holding the plugin's `control` lock.
pub(super) async fn supervise(tools: Arc<Tools>, plugin: Arc<Installed>) {
    let [shortest, longest] = RESTART_DELAYS;
    let mut delay = shortest;
    loop {
        let began = Instant::now();
        let control = plugin.control.lock().await;
        if let Err(error) = start(&tools, &plugin, START_TIMEOUT).await {
            warn!(plugin.name = plugin.name, %error, "failed to start the plugin");
        }
        drop(control);
        if let Ok(exit) = tools.runtime.wait(plugin.id.as_str()).await {
            warn!(
                plugin.name = plugin.name,
                exit.code = exit.code,
                "the plugin exited; restarting it"
            );
        }
        delay = if began.elapsed() > longest {
            shortest
        } else {
            shoal_backoff::doubled(delay, longest)
        };
        time::sleep(delay).await;
    }
}
