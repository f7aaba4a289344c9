//! The manager that runs in this process, with the tasks that serve it.

use std::sync::Arc;

use shoal_manager::Manager;
use shoal_node_agent::Serve;
use shoal_transport::{
    cluster::{ClusterListener, Incoming},
    dial::{self, Dialer},
};
use shoal_types::{text::error_chain, wire::Purpose};
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info_span, warn};

pub(super) struct LocalManager {
    pub(super) manager: Manager,
    /// `false` while the manager's request to join the Raft group is unanswered.
    pub(super) is_confirmed: bool,
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl LocalManager {
    /// Serves the cluster port, if there is one. A storage failure of the manager is reported to `failure`.
    pub(super) fn new(
        manager: Manager,
        port: Option<ClusterListener>,
        serve_api: Serve,
        failure: watch::Sender<Option<String>>,
    ) -> Self {
        let stop = CancellationToken::new();
        let watched = manager.clone();
        let mut tasks = vec![tokio::spawn(async move {
            let error = watched.failed().await;
            failure.send_replace(Some(error_chain(&error)));
        })];
        if let Some(port) = port {
            let serving = port.run(handler(manager.clone(), serve_api), stop.clone());
            tasks.push(tokio::spawn(serving.instrument(info_span!("cluster_port"))));
        }
        Self {
            manager,
            is_confirmed: true,
            stop,
            tasks,
        }
    }

    /// Returns a dialer that reaches this manager without the network.
    pub(super) fn serve_in_process(&mut self) -> Dialer {
        let (dialer, mut listener) = dial::local();
        let manager = self.manager.clone();
        let accept = async move {
            while let Some((purpose, stream)) = listener.accept().await {
                let manager = manager.clone();
                let serving = async move { manager.serve_local(purpose, stream).await };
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
            // The only error is the abort.
            let _ = task.await;
        }
    }
}

fn handler(manager: Manager, serve_api: Serve) -> Arc<dyn Fn(Incoming) + Send + Sync> {
    Arc::new(move |incoming: Incoming| {
        if incoming.purpose != Purpose::Api {
            let manager = manager.clone();
            tokio::spawn(async move { manager.serve(incoming).await }.in_current_span());
        } else if manager.may_use_api(&incoming) {
            serve_api(incoming.stream);
        } else {
            warn!(remote = %incoming.remote, "refused a forwarded API request from a node that is not a manager");
        }
    })
}
