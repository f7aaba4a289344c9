//! One-off commands. The leader creates the job, and the container's node serves the client.

use axum::{
    Extension,
    extract::{Path, Request},
    response::Response,
};
use http::{HeaderMap, StatusCode};
use shoal_api_types::channel::{Channel, Event, Message};
use shoal_engine::{Command, Ended, Engine, Foreground, runtime::TerminalSize, standalone::Status};
use shoal_manager::{
    OneOffCommand, mark_restored, one_off_job, projects::deployments, undeployed_job,
};
use shoal_types::{
    ContainerId, ServiceId, TaskState, object::Kind, spec::stack_of, text::error_chain,
};
use tokio::{
    io::AsyncWriteExt,
    time::{Duration, sleep, timeout},
};

use super::{
    images::cluster::{describe_image, set_origin},
    services::{Resolve, check_runnable},
};
use crate::{
    convert,
    server::{
        access::auth::Caller,
        backend::Backend,
        body::{Json, registry_auth},
        error::{ApiError, ApiResult},
        find,
        forward::leader_proxy::LeaderRequest,
        hijack::{Client, hijack},
    },
    swarm::Control,
    wire,
};

/// The response waits this long for the container, which usually saves the client a request.
const PREPARE_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) async fn forward(
    backend: Backend,
    caller: Caller,
    Extension(mut leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    // The leader reports an invalid body.
    let request = wire::json::from_slice::<wire::OneOffRequest>(leader.body()).unwrap_or_default();
    describe_image(
        &backend,
        &caller,
        request.spec.unwrap_or_default().image(),
        leader.headers_mut(),
    );
    leader.send().await
}

pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    headers: HeaderMap,
    Json(request): Json<wire::OneOffRequest>,
) -> ApiResult<Json<wire::OneOffCreated>> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let service = find::service(&state, &id)?;
    if let Some(confinement) = caller.confinement() {
        confinement.owned(Kind::Service, &id, &service.spec.labels)?;
    }

    let command = OneOffCommand {
        command: request.cmd,
        entrypoint: request.entrypoint,
        env: request.env,
        user: request.user,
        dir: request.working_dir,
        init: request.init,
        tty: request.tty,
        console_size: (request.rows > 0).then_some([request.rows, request.columns]),
    };
    let stored = request.spec.is_none().then_some(&service.spec);
    let (mut job, warning) = if let Some(spec) = request.spec {
        let mut spec = convert::service_spec(spec, registry_auth(&headers), &Resolve(&state))?;
        set_origin(&state, &headers, None, &mut spec);
        check_runnable(&spec)?;
        super::registry_auth::add_login(&state, &headers, None, &mut spec);
        if let Some(confinement) = caller.confinement() {
            confinement.service(&state, &spec)?;
        }
        // An administrator's command must not trust the images and volumes that a token chose.
        let records = deployments::records(&state, stack_of(&spec.labels).unwrap_or_default());
        let record = records
            .iter()
            .find(|own| Some(own.body.number) == request.deployment);
        if let Some(recorded) = record.and_then(|own| own.body.confined.as_ref()) {
            mark_restored(recorded, None, &mut spec);
        }
        super::stacks::admit(&backend, &caller, &state, &spec).await?;
        undeployed_job(&state, service, spec, command, rand::random())?
    } else {
        // An administrator may have given the service more access than the token has.
        if let Some(confinement) = caller.confinement() {
            confinement.task(&state, &service.spec.task)?;
        }
        one_off_job(&state, service, command, rand::random())?
    };
    if let Some(confinement) = caller.confinement() {
        confinement.mark(stored, &mut job);
    }

    let job = manager.create_service(job).await?;
    let container = timeout(PREPARE_TIME, prepared(&manager, job)).await;
    Ok(Json(wire::OneOffCreated {
        id: job.to_string(),
        container_id: container.unwrap_or_default(),
        warnings: warning.into_iter().collect(),
    }))
}

/// Waits for the job's container, and returns its ID. The ID is empty if the task has failed.
async fn prepared(manager: &Control, job: ServiceId) -> String {
    loop {
        sleep(POLL_INTERVAL).await;
        let state = manager.local_state();
        let status = state.tasks_of(job).next().map(|task| &task.status);
        if let Some(status) = status.filter(|status| status.state >= TaskState::Starting) {
            let container = status
                .container
                .as_ref()
                .filter(|_| !status.state.is_terminal());
            return container
                .map(|container| container.id.to_string())
                .unwrap_or_default();
        }
    }
}

pub(crate) async fn start(
    backend: Backend,
    Path(id): Path<String>,
    mut request: Request,
) -> ApiResult<Response> {
    let engine = backend.engine.clone();
    let container = engine.inspect(&id).await?;
    let (id, is_new) = (container.id(), container.status() == Status::Created);
    let Some(foreground) = is_new.then(|| engine.foreground(id)).flatten() else {
        let message = format!("container {id} is not a one-off command that waits for its client");
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    };

    let response = hijack(&mut request, false, move |client| {
        serve(engine, id, foreground, client)
    });
    response.ok_or_else(|| ApiError::bad_request("this connection cannot be upgraded"))
}

/// Runs the command for as long as the client is connected.
async fn serve(engine: Engine, id: ContainerId, foreground: Box<dyn Foreground>, client: Client) {
    let (channel, mut events) = Channel::start(Box::new(client));
    let (runtime, name) = (engine.runtime(), id.as_str());
    let Ok(stream) = channel.open(0).await else {
        return;
    };
    let (input, mut output) =
        match tokio::try_join!(runtime.input(name), runtime.attach(name, true, true)) {
            Ok(streams) => streams,
            Err(error) => return stream.reset(&error_chain(&error)).await,
        };
    let mut input = Some(input);
    foreground.start().await;

    let feed = async {
        loop {
            match (stream.receive().await, &mut input) {
                (Ok(Some(data)), Some(pipe)) => {
                    // The program need not read all of its input.
                    if pipe.write_all(&data).await.is_err() {
                        return;
                    }
                }
                (Ok(None), pipe) => *pipe = None,
                _ => return,
            }
        }
    };
    let report = async {
        if let Err(error) = stream.send_all(&mut output).await {
            return stream.reset(&error.to_string()).await;
        }
        let Ended { code, error } = foreground.ended().await;
        let _ = channel.send_message(&Message::Exit { code, error }).await;
    };
    let obey = async {
        while let Some(Event::Message(message)) = events.recv().await {
            // These fail if the program has just exited.
            match message {
                Message::Signal(signal) => drop(engine.execute(id, Command::Kill { signal }).await),
                Message::Resize([rows, columns]) => {
                    drop(runtime.resize(name, TerminalSize { rows, columns }).await);
                }
                Message::Exit { .. } => return,
            }
        }
    };
    tokio::select! {
        () = obey => {}
        _closed = async { tokio::join!(feed, report, channel.closed()) } => {}
    }

    // The input stays open until the exit, so that a program does not take a part for the whole.
    let ended = foreground.ended();
    drop((foreground, output, stream, channel));
    ended.await;
    drop(input);
}
