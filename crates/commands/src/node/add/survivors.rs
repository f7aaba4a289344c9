//! Takes the workers of a lost swarm out of it, so that a recovery can continue with their data.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use futures_util::FutureExt as _;
use shoal_api_types::{client::Filters, wire::SwarmInfo};
use shoal_project::run::wait::Wait;
use shoal_types::wire::backup::FailureKind;
use tokio::time::timeout;

use super::{
    plan::{self, Standing},
    server::{Server, all},
    swarm::Swarm,
};
use crate::{
    error::Result,
    output::{self, Terminal},
    probe::{Path, Port, Request},
    recover::Attempt,
    session::Session,
};

/// How long a worker may take to notice that its manager is gone.
const SESSION_TIMEOUT: Duration = Duration::from_secs(45);
const CONTEXT_TIMEOUT: Duration = Duration::from_secs(5);

const ALIVE: &str = "it is in another swarm, which still has a manager. Repair that swarm as \
    docs/recover.md describes, or run \"shoal swarm leave\" on the server";

/// Has those servers leave their swarm that are workers without a manager. `new` is the swarm
/// that an earlier run has created.
pub(super) async fn release(
    session: &Session,
    attempt: &Attempt,
    new: Option<&Swarm>,
    servers: &[Server],
    states: &mut [SwarmInfo],
) -> Result {
    let nodes = new.map_or(&[][..], |swarm| &swarm.nodes);
    let mut workers = Vec::new();
    for (server, state) in servers.iter().zip(states) {
        match plan::standing(state, nodes) {
            Standing::OtherSwarm if !state.control_available && !attempt.options.drill => {
                workers.push((server, state));
            }
            // The caller refuses this server, so no other may be changed.
            Standing::OtherSwarm | Standing::Locked => return Ok(()),
            Standing::New | Standing::Member(_) => {}
        }
    }
    let Some((first, _)) = workers.first() else {
        return Ok(());
    };

    let reused = new
        .map(|swarm| swarm.network().managers)
        .unwrap_or_default();
    let checks = workers
        .iter()
        .map(|(server, state)| check_stranded(session, server, state, &reused).boxed_local());
    all(checks.collect()).await?;
    check_new_swarm(new, servers, first).await?;
    check_file(attempt, first).await?;

    for (server, _) in &workers {
        output::line(format!(
            "{} is a worker of a swarm whose managers do not answer. It leaves that swarm, which stops its tasks and keeps its volumes.",
            server.name()
        ))?;
    }
    attempt
        .confirmation
        .ask("Are those managers off for good?", "No server was changed")?;

    for (server, state) in workers {
        let left = server.api.leave_swarm(false).await;
        left.map_err(server.failed("leave the lost swarm"))?;
        *state = SwarmInfo::default();
    }
    Ok(())
}

/// Fails if the worker or this client reaches one of its managers. The new swarm may have
/// `reused` their addresses.
async fn check_stranded(
    session: &Session,
    server: &Server,
    state: &SwarmInfo,
    reused: &[SocketAddr],
) -> Result {
    server.progress("looking for the managers of its swarm");
    let from = state
        .node_addr
        .parse()
        .unwrap_or_else(|_| Ipv4Addr::UNSPECIFIED.into());
    let managers = state.remote_managers.iter().flatten();
    let paths = managers
        .filter_map(|peer| peer.addr.parse::<SocketAddr>().ok())
        .filter(|address| !reused.contains(address) && address.ip() != from)
        .map(|address| Path {
            from,
            to: address.ip(),
            port: Port::tcp(address.port()),
        });
    let request = Request {
        local: Some(from),
        paths: paths.collect(),
        ..Request::default()
    };

    // A manager without a quorum gives no session, but its port is open.
    let known = timeout(
        CONTEXT_TIMEOUT,
        session.api.node(&state.node_id).into_future(),
    );
    let (response, known) = tokio::join!(server.probe(&request), known);
    if !response?.open_paths.is_empty() || matches!(known, Ok(Ok(_))) {
        return Err(server.error(ALIVE));
    }

    Wait::within(&Terminal, SESSION_TIMEOUT)
        .until(async |is_late| {
            let info = server.api.info().await;
            let is_stranded = !info
                .map_err(server.failed("reach the daemon"))?
                .swarm
                .error
                .is_empty();
            if is_late && !is_stranded {
                return Err(server.error(ALIVE));
            }
            Ok(is_stranded.then_some(()))
        })
        .await
}

/// Fails if the new swarm would not use the data of `worker`.
async fn check_new_swarm(new: Option<&Swarm>, servers: &[Server], worker: &Server) -> Result {
    if let Some(server) = servers.iter().find(|own| own.survey.stays_older()) {
        return Err(server.error(
            "its package of Shoal is too old to keep a surviving server's data. Upgrade it",
        ));
    }
    if let Some(swarm) = new
        && !swarm
            .api
            .services(&Filters::default(), false)
            .await?
            .is_empty()
    {
        return Err(worker.error(
            "the other servers were recovered without its data, which may be newer. To use that data, recover onto \
             this server, alone or with empty ones. To go on without it, run \"shoal swarm leave\" on it",
        ));
    }
    Ok(())
}

/// Tasks that still serve users must not be stopped for a recovery that cannot start.
async fn check_file(attempt: &Attempt, server: &Server) -> Result {
    loop {
        let request = Request {
            repository: Some(attempt.repository()),
            ..Request::default()
        };
        let failure = match server.probe(&request).await?.backups {
            Ok(all) if all.iter().any(|backup| attempt.admits(backup)) => return Ok(()),
            Ok(_) => return Err(server.error(
                "the target has no backup of the cluster, or none that --at and --cluster select",
            )),
            // The installer adds a missing restic later.
            Err(failure) if failure.kind == FailureKind::Program => return Ok(()),
            Err(failure) => failure,
        };

        let error = server.error(&format!("failed to list the cluster's backups: {failure}"));
        match failure.kind {
            FailureKind::Denied => attempt.change_credentials(error)?,
            FailureKind::Unreachable => {
                let fix = "\nIf only the daemon's proxy reaches the target, first run \"shoal swarm leave\" on the server";
                return Err(error.wrap("", fix));
            }
            _ => return Err(error),
        }
    }
}
