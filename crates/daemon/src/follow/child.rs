//! Starts the confined deployment, serves its API socket, and collects its report.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::OwnedFd,
        unix::{fs::PermissionsExt as _, net},
    },
    path::Path,
    time::Duration,
};

use parking_lot::Mutex;
use shoal_engine_api::{self as api, Api};
use shoal_types::{
    unattended::{COMMAND, Job, Outcome, Report, SOCKET},
    variable::is_name,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixListener,
    process::Command,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{printable, scratch::socket_path};

const TIMEOUT: Duration = Duration::from_hours(2);
const MAX_REPORT: u64 = 16 << 20;

/// The limits of the texts and lists that the leader stores.
const MAX_TEXT: usize = 8 << 10;
const MAX_ITEMS: usize = 64;

/// Runs `job` in `directory` of the checkout in `root`.
pub(super) async fn run(
    root: &Path,
    directory: &str,
    job: &Job,
    api: Api,
    tail: &Tail,
) -> io::Result<Report> {
    let stop = CancellationToken::new();
    tokio::spawn(api::serve(
        shoal_engine::on_disk(|| listen(root, SOCKET))?,
        api,
        stop.clone(),
    ));
    let _serving = stop.drop_guard();

    let (control, input) = net::UnixStream::pair()?;
    let (output, writer) = net::UnixStream::pair()?;
    let mut control = shoal_process::stream(control.into())?;
    let output = shoal_process::stream(output.into())?;
    let mut child = Command::new(shoal_process::OWN_PROGRAM)
        .arg0("shoal")
        .arg(COMMAND)
        .arg(root)
        .arg(directory)
        .env_clear()
        .stdin(OwnedFd::from(input))
        .stdout(OwnedFd::from(writer.try_clone()?))
        .stderr(OwnedFd::from(writer))
        .kill_on_drop(true)
        .spawn()?;

    let (request, mut answer) = (serde_json::to_vec(job)?, Vec::new());
    let exchange = async {
        control.write_all(&request).await?;
        control.take(MAX_REPORT).read_to_end(&mut answer).await
    };
    let all = async { tokio::join!(child.wait(), exchange, tail.keep(output)).0 };
    let status = timeout(TIMEOUT, all).await.ok().transpose()?;

    let mut report: Report = serde_json::from_slice(&answer).unwrap_or_else(|_| {
        let (outcome, error) = match status {
            None => (
                Outcome::Failed,
                "the deployment took more than two hours".to_owned(),
            ),
            Some(status) => (
                status
                    .code()
                    .map_or(Outcome::Interrupted, |_| Outcome::Failed),
                format!("the deployment has ended without a result ({status})"),
            ),
        };
        Report {
            outcome,
            error,
            ..Report::default()
        }
    });
    report.output = tail.text();
    report.error = printable(&report.error, MAX_TEXT);
    report.missing.truncate(MAX_ITEMS);
    let variables = std::mem::take(&mut report.missing_variables).into_iter();
    report.missing_variables = variables
        .filter(|(name, _)| is_name(name))
        .take(MAX_ITEMS)
        .collect();
    report.missing_env_files = report
        .missing_env_files
        .iter()
        .take(MAX_ITEMS)
        .map(|path| printable(path, 256))
        .collect();
    report.hazards.truncate(MAX_ITEMS);
    for hazard in &mut report.hazards {
        (hazard.id, hazard.text) = (printable(&hazard.id, 1000), printable(&hazard.text, 1000));
    }
    Ok(report)
}

/// Only root can search the parents of `root`, so no other user reaches the socket.
pub(super) fn listen(root: &Path, name: &str) -> io::Result<UnixListener> {
    let directory = File::open(root)?;
    let path = socket_path(&directory, name);
    let listener = UnixListener::bind(&path)?;
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// The end of a deployment's output.
#[derive(Debug, Default)]
pub(super) struct Tail(Mutex<Vec<u8>>);

impl Tail {
    async fn keep(&self, mut output: impl AsyncRead + Unpin) {
        let mut piece = Vec::with_capacity(MAX_TEXT);
        while let Ok(1..) = output.read_buf(&mut piece).await {
            let mut tail = self.0.lock();
            tail.append(&mut piece);
            let excess = tail.len().saturating_sub(MAX_TEXT);
            tail.drain(..excess);
        }
    }

    pub(super) fn text(&self) -> String {
        printable(&String::from_utf8_lossy(&self.0.lock()), MAX_TEXT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_end_of_the_output_is_kept() {
        let (output, tail) = ("x".repeat(1 << 20) + "end", Tail::default());
        tail.keep(output.as_bytes()).await;

        let tail = tail.0.lock();
        assert!(tail.len() == MAX_TEXT && tail.ends_with(b"end"));
    }
}
