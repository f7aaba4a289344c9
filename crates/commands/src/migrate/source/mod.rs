//! The helper that `shoal migrate` runs as root on the Docker host.
//!
//! It outlives its client: when the input ends or falls silent, it restarts the projects that it
//! has stopped, unless they are committed.

mod cutover;
mod export;
mod files;
mod fingerprints;
mod firewall;
mod images;
mod journal;
mod originals;
mod secrets;
mod survey;
mod variables;

use std::{io, path::Path, sync::mpsc, thread, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};
use shoal_api_types::client::{Client, Endpoint};

use self::journal::Journal;
use super::{
    phase::State,
    protocol::{Reply, Request},
};
use crate::{
    error::{CliError, Result},
    output, session,
};

/// A client that sends nothing for this long is gone.
const SILENCE: Duration = Duration::from_secs(20);

/// Runs the helper. `send` sends a path, and its second argument marks the final pass.
pub fn run(words: &[std::ffi::OsString], send: fn(&Path, bool) -> io::Result<()>) -> Result {
    let docker = |socket: &str| Client::new(Endpoint::Unix(socket.into())).unversioned();
    let words: Vec<&str> = words.iter().filter_map(|word| word.to_str()).collect();
    match words[..] {
        ["serve", socket] => serve(&docker(socket)),
        ["save", socket, image] => {
            session::runtime()?.block_on(save(&docker(socket), image).boxed_local())
        }
        ["export", socket, container] => {
            session::runtime()?.block_on(export::print(&docker(socket), container).boxed_local())
        }
        ["send", pass, path] => {
            send(Path::new(path), pass == "final").map_err(CliError::file(path))
        }
        _ => Err(CliError::message(
            "only shoal migrate of the same release can use this command",
        )),
    }
}

async fn save(docker: &Client, image: &str) -> Result {
    let mut archive = docker.save_images(&[image.to_owned()]).await?;
    while let Some(bytes) = archive.next().await {
        output::write(bytes?)?;
    }
    Ok(())
}

fn serve(docker: &Client) -> Result {
    let (runtime, mut journal) = (session::runtime()?, Journal::open()?);
    let mut handle =
        |request| runtime.block_on(answer(docker, &mut journal, request).boxed_local());

    let (sender, lines) = mpsc::channel();
    thread::spawn(move || io::stdin().lines().try_for_each(|line| sender.send(line)));
    while let Ok(Ok(line)) = lines.recv_timeout(SILENCE) {
        if line.is_empty() {
            continue;
        }
        let Ok(request) = serde_json::from_str::<Request>(&line) else {
            break;
        };
        let reply: Reply = handle(request).map_err(|error| error.to_string());
        if output::write(format!("{}\n", json!(reply))).is_err() {
            break;
        }
    }

    // Docker may be restarting.
    for _ in 0..30 {
        if handle(Request::Restart(Vec::new())).is_ok() {
            return Ok(());
        }
        thread::sleep(Duration::from_secs(1));
    }
    Err(CliError::message("failed to restart the containers"))
}

async fn answer(docker: &Client, journal: &mut Journal, request: Request) -> Result<Value> {
    match request {
        Request::Survey(projects) => {
            cutover::settle(docker).await;
            let mut survey = survey::read(docker, &projects, Vec::new()).await?;
            survey.journal.clone_from(&journal.entries);
            survey.definitions = files::read_all(&survey, &projects);
            return Ok(json!(survey));
        }
        Request::SurveyNode { stacks, services } => {
            return Ok(json!(survey::read(docker, &stacks, services).await?));
        }
        Request::CheckStopped(entries) => cutover::check_stopped(docker, &entries).await?,
        Request::ReadSecret(source) => return Ok(json!(secrets::read(docker, &source).await?)),
        Request::Stop(entries) => return Ok(json!(cutover::stop(docker, journal, entries).await?)),
        Request::Fingerprint(projects) => {
            journal.replace(fingerprints::add(&journal.entries, &projects))?;
            return Ok(json!(journal.entries));
        }
        Request::Commit(projects) => cutover::commit(docker, journal, &projects).await?,
        Request::AwaitTasks(services) => cutover::await_tasks(docker, &services).await?,
        Request::Finish(projects) => journal.set(&projects, State::Done)?,
        Request::Restart(projects) => {
            return Ok(json!(cutover::restart(docker, journal, &projects).await?));
        }
    }
    Ok(Value::Null)
}

async fn list(docker: &Client, path: &[&str]) -> Result<Vec<Value>> {
    Ok(super::protocol::items(&docker.get_untyped(path).await?).to_vec())
}

/// Returns `None` if the object does not exist.
async fn find(docker: &Client, path: &[&str]) -> Result<Option<Value>> {
    match docker.get_untyped(path).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => Ok(Some(found?)),
    }
}
