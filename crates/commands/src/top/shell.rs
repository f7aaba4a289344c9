//! Runs a shell in a task's container.
//!
//! `shoal exec` cannot be reused: a read of standard input cannot be cancelled, so a second reader would swallow keys.

use shoal_api_types::{
    client::Client,
    wire::{ExecCreate, ExecStart, OverviewQuery, OverviewTable, TaskState},
};
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncWriteExt},
};

use super::rows::Target;
use crate::{
    container::{follow_window, terminal},
    error::{CliError, Result},
    output,
};

const PREFER_BASH: &str = "command -v bash >/dev/null && exec bash; exec sh";

/// Returns the container of the task, or of one running task of the service.
async fn container(api: &Client, target: Target) -> Result<String> {
    let container = match target {
        Target::Task { container, .. } => Some(container),
        Target::Service(service) => {
            let query = OverviewQuery {
                tables: vec![OverviewTable::Tasks],
                service,
                search: "running".to_owned(),
                ..OverviewQuery::default()
            };
            let mut tasks = api.overview(&query).await?.tasks.into_iter();
            tasks
                .find(|task| task.state == TaskState::Running)
                .map(|task| task.container_id)
        }
        _ => None,
    };
    let container = container.filter(|id| !id.is_empty());
    container.ok_or_else(|| CliError::message("a shell needs a running task"))
}

/// Connects the terminal, which must be in raw mode, to a new shell until it exits.
pub(super) async fn run(api: &Client, target: Target, stdin: &mut File) -> Result {
    let container = container(api, target).await?;
    let console_size = terminal::window();
    let request = ExecCreate {
        attach_stdin: true,
        attach_stdout: true,
        attach_stderr: true,
        tty: true,
        cmd: ["sh", "-c", PREFER_BASH].map(str::to_owned).into(),
        console_size,
        ..ExecCreate::default()
    };
    let id = api.create_exec(&container, &request).await?.id;
    let start = ExecStart {
        detach: false,
        tty: true,
        console_size,
    };
    let (mut reader, mut writer) = api.attach_exec(&id, &start).await?.split();
    let mut was_used = false;
    let input = async {
        let mut buffer = vec![0; 4096];
        while let Ok(count @ 1..) = stdin.read(&mut buffer).await {
            was_used = true;
            if writer.write_all(&buffer[..count]).await.is_err() {
                break;
            }
        }
    };
    let shown = async {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(count @ 1..) = reader.read(&mut buffer).await {
            output::write(&buffer[..count])?;
        }
        Ok::<(), CliError>(())
    };
    tokio::select! {
        () = input => {}
        result = shown => result?,
        never = follow_window(|| api.resize_exec(&id)) => match never {},
    }
    if !was_used && matches!(api.exec(&id).await?.exit_code, Some(126 | 127)) {
        return Err(CliError::message("the image has no shell"));
    }
    Ok(())
}
