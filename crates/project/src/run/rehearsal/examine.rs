//! Samples the services of the fork. It has no routes, so requests go through the API's tunnel.

use std::{collections::BTreeMap, io, time::Duration};

use futures_util::future::join_all;
use shoal_api_types::{
    channel::Channel,
    client::Client,
    wire::{ServiceSpec, Task, TaskState},
};
use shoal_types::{
    behavior::{Endpoint, Reply, Visit},
    spec::Route,
};
use tokio::{io::AsyncWriteExt as _, time::timeout};

use super::readiness::{Baseline, Container, NOT_HTTP, Page, Sample};
use crate::{
    error::{Error, Result},
    model::{existing::Snapshot, program::Image, spec::routes},
    run::probe,
};

/// The limit for one container with all its routes.
const TIMEOUT: Duration = Duration::from_mins(1);
/// A published port of the current version that is silent for this long does not speak HTTP.
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);
/// The most published ports of one service that are examined.
const MAX_PORTS: usize = 16;

/// The targets that each service has in production, by the service's name in the fork.
pub(crate) type Routes = BTreeMap<String, Targets>;

#[derive(Clone, Default)]
pub(crate) struct Targets {
    pub routes: Vec<Route>,
    /// The routes of the whole project.
    neighbours: Vec<Route>,
    /// The container's other published TCP ports, by a name that outlasts a change of the target.
    ports: BTreeMap<String, u16>,
}

impl Targets {
    pub(crate) fn of(spec: &ServiceSpec) -> Self {
        if spec
            .labels
            .get(shoal_types::behavior::LABEL)
            .is_some_and(|value| value == "false")
        {
            return Self::default();
        }

        let mut routes = routes(spec);
        routes.retain(|route| route.redirect.is_none());

        let ports = spec
            .ports()
            .iter()
            .filter(|port| port.protocol_and_mode().0 == "tcp" && !Image::of(spec).is_database())
            .filter_map(|port| {
                let number = match port.published_port {
                    0 => port.target_port,
                    number => number,
                };
                let target = u16::try_from(port.target_port).ok()?;
                Some((format!("port {number} of {}", spec.name), target))
            })
            .filter(|(_, target)| routes.iter().all(|route| route.port != *target))
            .take(MAX_PORTS)
            .collect();
        Self {
            routes,
            ports,
            ..Self::default()
        }
    }
}

pub(crate) async fn samples<'a>(
    api: &Client,
    now: &'a Snapshot,
    routes: &Routes,
    baseline: Option<&Baseline>,
) -> Vec<Sample<'a>> {
    let lasting = now
        .services
        .iter()
        .filter(|service| !service.spec.mode.is_job() && service.replicas() != Some(0));
    let samples = lasting.map(async |service| {
        let mut tasks: Vec<_> = now
            .tasks
            .iter()
            .filter(|task| task.service_id == service.id)
            .collect();
        tasks.sort_by_key(|task| task.created_at);
        let mut targets = routes.get(&service.spec.name).cloned().unwrap_or_default();
        targets
            .ports
            .retain(|name, _| baseline.is_none_or(|all| all.contains_key(name)));

        targets.neighbours = routes
            .values()
            .flat_map(|other| other.routes.clone())
            .collect();
        let container = match tasks.last() {
            Some(task) if task.status.state == TaskState::Running => {
                match timeout(TIMEOUT, Box::pin(container(api, task, &targets, baseline))).await {
                    Ok(result) => result.map_err(|error| error.to_string()),
                    Err(_) => Err("its node does not answer".to_owned()),
                }
            }
            Some(task) if !task.status.err.is_empty() => Err(task.status.err.clone()),
            _ => Err("it has not started, or has not passed its health check".to_owned()),
        };
        Sample {
            service,
            tasks,
            is_routed: !targets.routes.is_empty(),
            container,
        }
    });
    join_all(samples).await
}

pub(crate) fn container_id(task: &Task) -> &str {
    task.status
        .container_status
        .as_ref()
        .map_or("", |status| &status.container_id)
}

async fn container(
    api: &Client,
    task: &Task,
    targets: &Targets,
    baseline: Option<&Baseline>,
) -> Result<Container> {
    let (id, mut pages, mut ports) = (container_id(task), Vec::new(), Vec::new());
    let (routes, has_ports) = (&targets.routes, !targets.ports.is_empty());
    let was_reached = has_ports && baseline.is_some();

    // A token cannot connect to a service that only an administrator could deploy.
    if (has_ports || !routes.is_empty())
        && let connection = api.forward_ports(id, &[]).await
        && !connection
            .as_ref()
            .is_err_and(|error| error.status() == Some(403) && !was_reached)
    {
        let (channel, _) = Channel::start(Box::new(connection?.into_inner()));
        let requests = routes.iter().map(async |route| Page {
            url: route.url(),
            status: page(&channel, route, &targets.neighbours)
                .await
                .map_err(|error| error.to_string()),
            is_optional: route.ready.is_some(),
        });
        let probes = targets.ports.iter().map(async |(name, port)| {
            let before = baseline.and_then(|all| all.get(name)).copied();
            let status = published(&channel, *port, before).await;
            Page {
                url: name.clone(),
                status: status.map_err(|error| error.to_string()),
                is_optional: true,
            }
        });
        (pages, ports) = tokio::join!(join_all(requests), join_all(probes));
    }

    // This comes last, because a request may crash the server.
    let state = api.container(id).await?.state;
    if !state.running {
        return Err(Error::message("its container has stopped"));
    }
    Ok(Container {
        health: state.health.map(|health| health.log),
        pages,
        ports,
    })
}

/// Returns the status of `/`, or [`NOT_HTTP`]. `before` is the result of the current version.
async fn published(channel: &Channel, port: u16, before: Option<u16>) -> io::Result<u16> {
    let route = Route {
        host: "localhost".to_owned(),
        port,
        ..Route::default()
    };
    if before.is_some_and(|status| status != NOT_HTTP) {
        return visit(channel, &route, &[]).await;
    }

    let stream = channel.open(port).await?;
    stream.accepted().await?;
    // An idle connection would block a server with one thread.
    stream.reset("the port is open").await;
    if before.is_some() {
        return Ok(NOT_HTTP);
    }
    let status = timeout(HTTP_TIMEOUT, Box::pin(visit(channel, &route, &[]))).await;
    Ok(status.ok().and_then(io::Result::ok).unwrap_or(NOT_HTTP))
}

async fn page(channel: &Channel, route: &Route, all: &[Route]) -> io::Result<u16> {
    if let Some(path) = &route.ready
        && let status @ 400.. = get(channel, route, path).await?.status
    {
        return Err(io::Error::other(format!("{path} answers {status}")));
    }
    visit(channel, route, all).await
}

async fn visit(channel: &Channel, route: &Route, all: &[Route]) -> io::Result<u16> {
    let endpoint = Endpoint::of_route(route, all.iter());
    let mut visit = Visit::new(&endpoint);
    loop {
        let reply = Box::pin(get(channel, route, &visit.path())).await?;
        if let Some(status) = visit.receive(&reply) {
            return Ok(status.0);
        }
    }
}

async fn get(channel: &Channel, route: &Route, path: &str) -> io::Result<Reply> {
    let stream = channel.open(route.port).await?;
    stream.accepted().await?;
    // A gRPC server has no page, so its open port must suffice.
    if route.h2c {
        return Ok(Reply {
            status: 200,
            ..Reply::default()
        });
    }

    let (near, far) = tokio::io::duplex(16 << 10);
    let (mut reader, mut writer) = tokio::io::split(far);
    let receive = async {
        while let Ok(Some(data)) = stream.receive().await {
            writer.write_all(&data).await?;
        }
        writer.shutdown().await
    };
    let relay = async {
        // The request reports a broken stream, as a missing response.
        let _ = tokio::join!(stream.send_all(&mut reader), receive);
        std::future::pending::<io::Result<Reply>>().await
    };

    tokio::select! {
        status = Box::pin(probe::backend_reply(near, route, path)) => status,
        never = relay => never,
    }
}
