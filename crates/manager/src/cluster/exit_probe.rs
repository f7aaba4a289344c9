//! Detects that another manager's process has exited.

use std::{io::ErrorKind, time::Duration};

use tokio::{
    io::AsyncReadExt,
    net::TcpStream,
    time::{sleep, timeout},
};

/// The timeout of the probe. It is short, because a reachable host refuses a connection at once.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before the next attempt after a connection was closed.
const RETRY_DELAY: Duration = Duration::from_millis(2);

/// Returns whether the host refuses connections to `addr` (`host:port`). A process that is being killed may close its
/// connections before its listener. During that time, new connections are accepted and then closed.
pub(super) async fn has_exited(addr: &str) -> bool {
    let probe = async {
        loop {
            match TcpStream::connect(addr).await {
                // A live manager waits for the client to send first, so this read ends only if the connection is closed.
                Ok(mut stream) => drop(stream.read_u8().await),
                Err(error) => match error.kind() {
                    ErrorKind::ConnectionRefused => return true,
                    ErrorKind::ConnectionReset => {}
                    _ => return false,
                },
            }
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(TIMEOUT, probe).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn who_takes_a_connection_and_cuts_it_with_its_last_breath_has_ended() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let ending = async move {
            let taken = listener.accept().await.unwrap();
            drop(taken);
            drop(listener);
        };
        let (ended, ()) = tokio::join!(has_exited(&addr), ending);
        assert!(ended);
    }

    #[tokio::test(start_paused = true)]
    async fn who_takes_a_connection_and_waits_lives() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        assert!(!has_exited(&addr).await);
    }
}
