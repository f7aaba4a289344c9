//! The manager that runs in this process, with the tasks that serve it.

use std::sync::Arc;

use shoal_engine::image::peer::PeerServer;
use shoal_manager::Manager;
use shoal_node_agent::Serve;
use shoal_transport::{
    cluster::{ClusterListener, Incoming},
    dial::{self, Dialer},
};
use shoal_types::{text::error_chain, wire::Purpose};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info_span, warn};

use super::{Parts, images};

pub(super) struct LocalManager {
    pub(super) manager: Manager,
    /// `false` while the manager's request to join the Raft group is unanswered.
    pub(super) is_confirmed: bool,
    image_server: PeerServer,
    serve_page: Serve,
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl LocalManager {
    /// Serves the cluster port, if there is one. A storage failure of the manager is reported to [`Parts::failure`].
    pub(super) fn new(manager: Manager, port: Option<ClusterListener>, parts: &Parts) -> Self {
        let stop = CancellationToken::new();
        let (watched, failure) = (manager.clone(), parts.failure.clone());
        let mut tasks = vec![tokio::spawn(async move {
            let error = watched.failed().await;
            failure.send_replace(Some(error_chain(&error)));
        })];
        if let Some(port) = port {
            let serving = port.run(handler(manager.clone(), parts), stop.clone());
            tasks.push(tokio::spawn(serving.instrument(info_span!("cluster_port"))));
        }
        Self {
            manager,
            is_confirmed: true,
            serve_page: parts.serve_page.clone(),
            image_server: parts.agent.image_server(),
            stop,
            tasks,
        }
    }

    /// Returns a dialer that reaches this manager without the network.
    pub(super) fn serve_in_process(&mut self) -> Dialer {
        let (dialer, mut listener) = dial::local();
        let (manager, server) = (self.manager.clone(), self.image_server.clone());
        let serve_page = self.serve_page.clone();
        let accept = async move {
            while let Some((purpose, stream)) = listener.accept().await {
                if purpose == Purpose::Page {
                    serve_page(stream);
                    continue;
                }

                let (manager, server) = (manager.clone(), server.clone());
                let serving = async move {
                    if purpose == Purpose::Image {
                        let node = manager.node();
                        images::serve(manager, server, node, stream).await;
                    } else {
                        manager.serve_local(purpose, stream).await;
                    }
                };
                tokio::spawn(serving.in_current_span());
            }
        };
        let accept = accept.instrument(info_span!("dispatcher"));
        self.tasks.push(tokio::spawn(accept));
        dialer
    }

    pub(super) async fn shutdown(self) {
        self.stop.cancel();
        self.manager.shutdown().await;
        for task in self.tasks {
            task.abort();
            // The task was aborted, so the error is expected.
            let _ = task.await;
        }
    }
}

fn handler(manager: Manager, parts: &Parts) -> Arc<dyn Fn(Incoming) + Send + Sync> {
    let (serve_api, serve_page) = (parts.serve_api.clone(), parts.serve_page.clone());
    let server = parts.agent.image_server();
    Arc::new(move |incoming: Incoming| {
        if let (Purpose::Image, Some(caller)) = (incoming.purpose, incoming.identity) {
            let serving = images::serve(
                manager.clone(),
                server.clone(),
                caller.node,
                incoming.stream,
            );
            tokio::spawn(serving.in_current_span());
        } else if incoming.purpose == Purpose::Page {
            serve_page(incoming.stream);
        } else if incoming.purpose != Purpose::Api {
            let manager = manager.clone();
            tokio::spawn(async move { manager.serve(incoming).await }.in_current_span());
        } else if manager.may_use_api(&incoming) {
            serve_api(incoming.stream);
        } else {
            warn!(remote = %incoming.remote, "refused a forwarded API request from a node that is not a manager");
        }
    })
}
