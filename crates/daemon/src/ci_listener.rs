//! Opens and closes the port of `shoal ci enable`, which is a setting of the cluster.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use shoal_engine_api::{self as api, swarm::Membership};
use shoal_node_agent::Agent;
use shoal_types::object::ApiListeners;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::info;

use crate::token_listener;

/// Polling also notices a promotion, a demotion and a port that has become free.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until `stop`. `configured` is the address of `--api-addr`.
pub(crate) async fn run(
    membership: Arc<dyn Membership>,
    api: api::Api,
    agent: Agent,
    configured: Option<SocketAddr>,
    stop: CancellationToken,
) {
    let mut status = ApiListeners {
        configured: configured.map_or(0, |address| address.port()),
        ..ApiListeners::default()
    };
    let mut serving = None;

    loop {
        let port = wanted_port(&*membership).unwrap_or(0);
        if port != status.port || !status.error.is_empty() {
            drop(serving.take());
            status.port = port;
            status.error.clear();

            let is_served =
                configured.is_some_and(|own| own.port() == port && !own.ip().is_loopback());
            if port != 0 && !is_served {
                match listen(port, &membership, &api, &stop) {
                    Ok(guard) => serving = Some(guard),
                    Err(error) => status.error = format!("{error:#}"),
                }
            }
        }

        agent.set_api_listeners(status.clone());
        if stop.run_until_cancelled(sleep(INTERVAL)).await.is_none() {
            return;
        }
    }
}

fn wanted_port(membership: &dyn Membership) -> Option<u16> {
    let state = membership.control()?.local_state();
    Some(state.cluster()?.extensions.api_port)
}

/// Serves the port until the result is dropped.
fn listen(
    port: u16,
    membership: &Arc<dyn Membership>,
    api: &api::Api,
    stop: &CancellationToken,
) -> Result<DropGuard> {
    // The first address also accepts IPv4. The second is for kernels without IPv6.
    let addresses: [SocketAddr; 2] = [
        (Ipv6Addr::UNSPECIFIED, port).into(),
        (Ipv4Addr::UNSPECIFIED, port).into(),
    ];
    let listener = crate::listen::bind_tcp(&addresses[..]);
    let listener = listener.with_context(|| format!("failed to listen on port {port}"))?;
    let listener = token_listener::with_tls(listener, membership.clone())?;

    info!(port, "listening for API requests with tokens");
    let stop = stop.child_token();
    tokio::spawn(api::serve_tokens(listener, api.clone(), stop.clone()));
    Ok(stop.drop_guard())
}
