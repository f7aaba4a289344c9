//! Connects a WebSocket to a shell in a task's container, through the terminal emulator.

use std::{convert::Infallible, future, sync::Arc, time::Duration};

use futures_util::{SinkExt, StreamExt};
use http::{StatusCode, header, request::Parts};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use shoal_api_types::{
    client::{Client, Hijacked, HijackedWriter},
    wire::{ExecCreate, ExecStart},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{OwnedSemaphorePermit, mpsc},
    task::spawn_blocking,
    time::{Instant, interval, sleep, sleep_until, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        handshake::derive_accept_key,
        protocol::{Role, WebSocketConfig},
    },
};

use super::{
    load::{ApiError, call},
    response::{self, Response, with},
    sessions::Session,
};
use crate::{
    query::Fields,
    terminal::{Input, START_SHELL, Terminal, Update},
};

const MAX_MESSAGE: usize = 256 << 10;
/// Input is dropped while this many messages wait for a program that does not read them.
const MAX_PENDING_INPUT: usize = 256;
/// The minimum time between two screen updates.
const FRAME: Duration = Duration::from_millis(25);
/// A browser that has disappeared is noticed when a ping cannot be delivered.
const PING: Duration = Duration::from_secs(30);

type Socket = WebSocketStream<TokioIo<Upgraded>>;

#[derive(Debug, thiserror::Error)]
enum ShellError {
    #[error("the task has no container")]
    NoContainer,
    #[error(transparent)]
    Api(#[from] ApiError),
}

pub(super) fn open(
    request: &mut Parts,
    fields: &Fields,
    api: Client,
    session: Arc<Session>,
    permit: OwnedSemaphorePermit,
) -> Response {
    let key = request.headers.get(header::SEC_WEBSOCKET_KEY);
    let accept = key.map(|key| derive_accept_key(key.as_bytes()));
    let Some((accept, upgrade)) = accept.zip(request.extensions.remove::<OnUpgrade>()) else {
        return response::text(
            StatusCode::BAD_REQUEST,
            "This address requires a WebSocket.",
        );
    };
    let task = fields.get("task").to_owned();
    let size = [("rows", 24), ("columns", 80)];
    let terminal =
        Terminal::new(size.map(|(key, default)| fields.get(key).parse().unwrap_or(default)));
    tokio::spawn(async move {
        // The upgrade fails if the browser disconnects before the response.
        if let Ok(upgraded) = upgrade.await {
            let config = WebSocketConfig::default()
                .read_buffer_size(4096)
                .max_frame_size(Some(MAX_MESSAGE))
                .max_message_size(Some(MAX_MESSAGE));
            let socket =
                Socket::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config));
            Box::pin(serve(socket.await, terminal, &api, &task, &session)).await;
        }
        drop(permit);
    });
    let switching = response::text(StatusCode::SWITCHING_PROTOCOLS, "");
    let switching = with(switching, header::CONNECTION, "Upgrade");
    let switching = with(switching, header::UPGRADE, "websocket");
    with(switching, header::SEC_WEBSOCKET_ACCEPT, &accept)
}

async fn serve(
    mut socket: Socket,
    mut terminal: Terminal,
    api: &Client,
    task: &str,
    session: &Session,
) {
    let mut hang_up = None;
    match Exec::start(api, task, terminal.size()).await {
        Ok((exec, connection)) => {
            let mut pid = None;
            let has_exited = tokio::select! {
                exited = exec.relay(connection, &mut socket, terminal, &mut pid) => exited.is_some(),
                () = session.ended() => false,
            };
            hang_up = pid.filter(|_| !has_exited).map(|pid| (exec, pid));
        }
        Err(error) => {
            terminal.output(format!("Failed to start a shell: {error}").as_bytes());
            show(&mut socket, &mut terminal).await;
        }
    }
    let _ = timeout(Duration::from_secs(1), socket.close(None)).await;
    if let Some((exec, pid)) = hang_up {
        // This fails if the container has stopped or the token was revoked.
        let _ = exec.hang_up(pid).await;
    }
}

/// Sends the changed rows. Returns `None` if the browser has disconnected.
async fn show(socket: &mut Socket, terminal: &mut Terminal) -> Option<()> {
    match terminal.update() {
        Some(update) => send(socket, &update).await,
        None => Some(()),
    }
}

async fn send(socket: &mut Socket, update: &Update) -> Option<()> {
    let message = Message::text(serde_json::to_string(update).ok()?);
    socket.send(message).await.ok()
}

struct Exec<'a> {
    api: &'a Client,
    container: String,
    id: String,
}

impl<'a> Exec<'a> {
    async fn start(
        api: &'a Client,
        task: &str,
        size: [u16; 2],
    ) -> Result<(Self, Hijacked), ShellError> {
        let status = call(api.task(task)).await?.status.container_status;
        let container = status.ok_or(ShellError::NoContainer)?.container_id;
        let request = ExecCreate {
            attach_stdin: true,
            attach_stdout: true,
            attach_stderr: true,
            tty: true,
            // The terminal never sends this key. The default sequence would delay Ctrl-P.
            detach_keys: "ctrl-@".to_owned(),
            cmd: ["sh", "-c", START_SHELL].map(str::to_owned).to_vec(),
            console_size: Some(size),
            ..ExecCreate::default()
        };
        let id = call(api.create_exec(&container, &request)).await?.id;
        let start = ExecStart {
            detach: false,
            tty: true,
            console_size: Some(size),
        };
        let connection = call(api.attach_exec(&id, &start)).await?;
        Ok((Self { api, container, id }, connection))
    }

    /// Returns `Some` when the shell's output ends, and `None` when the browser disconnects. Stores the shell's process ID
    /// in `pid`.
    async fn relay(
        &self,
        connection: Hijacked,
        socket: &mut Socket,
        mut terminal: Terminal,
        pid: &mut Option<u32>,
    ) -> Option<()> {
        let (mut output, input) = connection.split();
        let (to_program, pending) = mpsc::channel(MAX_PENDING_INPUT);
        let exchange = async {
            let mut buffer = vec![0; 4096];
            let mut ping = interval(PING);
            let (mut is_changed, mut next_frame) = (true, Instant::now());
            loop {
                let text = tokio::select! {
                    count = output.read(&mut buffer) => {
                        let Ok(count @ 1..) = count else {
                            let history = spawn_blocking(|| terminal.into_history());
                            return send(socket, &history.await.ok()?).await;
                        };
                        let responses;
                        (terminal, responses) = emulate(terminal, buffer[..count].to_vec()).await?;
                        *pid = terminal.shell_pid();
                        responses
                    }
                    message = socket.next() => match message?.ok()? {
                        Message::Text(json) => self.apply(&mut terminal, serde_json::from_str(&json).ok()?).await,
                        _ => continue,
                    },
                    () = sleep_until(next_frame), if is_changed => {
                        show(socket, &mut terminal).await?;
                        (is_changed, next_frame) = (false, Instant::now() + FRAME);
                        continue;
                    }
                    _ = ping.tick() => {
                        socket.send(Message::Ping(Default::default())).await.ok()?;
                        continue;
                    }
                };
                is_changed = true;
                if !text.is_empty() {
                    let _ = to_program.try_send(text);
                }
            }
        };
        tokio::select! {
            exited = exchange => exited,
            never = write(input, pending) => match never {},
        }
    }

    async fn apply(&self, terminal: &mut Terminal, input: Input) -> String {
        let before = terminal.size();
        let text = terminal.input(input);
        let [rows, columns] = terminal.size();
        if before != [rows, columns] {
            let resize = self.api.resize_exec(&self.id).query("h", rows.to_string());
            // This fails if the shell has just exited.
            let _ = call(resize.query("w", columns.to_string())).await;
        }
        text
    }

    /// Sends SIGHUP to the shell, as closing a terminal window does. An exec otherwise outlives its client.
    async fn hang_up(&self, pid: u32) -> Result<(), ApiError> {
        let request = ExecCreate {
            cmd: vec!["sh".to_owned(), "-c".to_owned(), format!("kill -HUP {pid}")],
            ..ExecCreate::default()
        };
        let id = call(self.api.create_exec(&self.container, &request))
            .await?
            .id;
        let start = ExecStart {
            detach: true,
            ..ExecStart::default()
        };
        call(self.api.start_exec(&id, &start)).await
    }
}

/// Processes output on a blocking thread, because a short escape sequence can repeat a character 65,535 times. After expensive
/// output it pauses, so that one shell cannot occupy a manager's core.
async fn emulate(mut terminal: Terminal, output: Vec<u8>) -> Option<(Terminal, String)> {
    let work = spawn_blocking(move || {
        let started = Instant::now();
        let responses = terminal.output(&output);
        (terminal, responses, started.elapsed())
    });
    let (terminal, responses, duration) = work.await.ok()?;
    if duration > FRAME {
        sleep(duration * 3).await;
    }
    Some((terminal, responses))
}

/// Writes input concurrently with reading output, because a program may stop reading until its output has been read.
async fn write(mut input: HijackedWriter, mut pending: mpsc::Receiver<String>) -> Infallible {
    while let Some(text) = pending.recv().await {
        if input.write_all(text.as_bytes()).await.is_err() || input.flush().await.is_err() {
            break;
        }
    }
    future::pending().await
}
