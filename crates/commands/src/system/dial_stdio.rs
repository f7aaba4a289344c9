//! `system dial-stdio`, which a client runs through SSH to reach the daemon.

use std::{
    convert::Infallible,
    future,
    io::{stdin, stdout},
};

use shoal_api_types::client::{ClientError, Endpoint};
use tokio::io::{self, AsyncWriteExt};

use crate::{
    error::{CliError, Result},
    platform::duplicate,
};

const FAILED: &str = "failed to relay the connection to the daemon";
const BUFFER_SIZE: usize = 256 << 10;

/// Connects standard input and output to the daemon, until the daemon closes the connection.
pub(super) async fn run(endpoint: &Endpoint) -> Result {
    // If the address named this machine, each relay would start another one.
    if matches!(endpoint, Endpoint::Custom(_)) {
        return Err(CliError::message(format!(
            "dial-stdio does not relay to {endpoint}: select a unix:// or tcp:// address"
        )));
    }
    #[cfg(target_os = "linux")]
    if let Endpoint::Unix(path) = endpoint
        && let Some(relayed) = crate::platform::splice_stdio(path)
    {
        return relayed.map_err(CliError::file(FAILED));
    }

    let connection = endpoint.connect().await;
    let connection = connection.map_err(|source| ClientError::connect(endpoint.clone(), source))?;
    let input = duplicate(stdin()).map_err(CliError::file("standard input"))?;
    let mut output = duplicate(stdout()).map_err(CliError::file("standard output"))?;
    let (from_daemon, mut to_daemon) = io::split(connection);
    let mut input = io::BufReader::with_capacity(BUFFER_SIZE, input);
    let mut from_daemon = io::BufReader::with_capacity(BUFFER_SIZE, from_daemon);
    let send = async {
        io::copy_buf(&mut input, &mut to_daemon).await?;
        // An attached container may still write after its input has ended. If the daemon has closed first, this fails harmlessly.
        let _ = to_daemon.shutdown().await;
        future::pending::<io::Result<Infallible>>().await
    };
    let relayed = tokio::select! {
        Err(error) = send => Err(error),
        received = io::copy_buf(&mut from_daemon, &mut output) => received.map(drop),
    };
    relayed.map_err(CliError::file(FAILED))
}
