//! Pings the backends that [may have stopped answering](crate::routing::silence).

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::backend::connection::is_local_error;
use crate::limits::CONNECT_TIMEOUT;
use crate::probe::ping;
use crate::routing::target::Target;
use crate::shared::Shared;

/// A ping waits this long, so that few of them collect in a stopped backend's queue.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(shared: Arc<Shared>) {
    let mut had_silent = false;
    loop {
        sleep(shared.limits.silence).await;
        let has_silent = shared.end_round();
        if has_silent || had_silent {
            shared.status_changed.notify_one();
        }
        had_silent = has_silent;

        let snapshot = shared.snapshot.borrow().clone();
        for member in snapshot.members() {
            for target in member.endpoints.iter().map(|endpoint| &endpoint.target) {
                if target.silence.begin_ping() {
                    let host = member.route.host.replacen('*', "ready", 1);
                    tokio::spawn(check(target.clone(), host, member.route.h2c));
                }
            }
        }
    }
}

async fn check(target: Arc<Target>, host: String, h2c: bool) {
    let backend = &target.backend;
    let is_answered = match timeout(CONNECT_TIMEOUT, TcpStream::connect(backend.address)).await {
        Ok(Ok(socket)) => {
            let answer = ping(socket, &host, h2c, backend.tls.is_some());
            timeout(PING_TIMEOUT, answer).await.is_ok()
        }
        Ok(Err(error)) => is_local_error(&error),
        Err(_) => false,
    };
    target.silence.end_ping(is_answered);
}
