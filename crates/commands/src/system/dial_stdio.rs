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

/// Connects standard input and output to the daemon, until the daemon closes the connection.
pub(super) async fn run(endpoint: &Endpoint) -> Result {
    // If the address named this machine, each relay would start another one.
    if matches!(endpoint, Endpoint::Custom(_)) {
        return Err(CliError::message(format!(
            "dial-stdio does not relay to {endpoint}: select a unix:// or tcp:// address"
        )));
    }
    let connection = endpoint.connect().await;
    let connection = connection.map_err(|source| ClientError::connect(endpoint.clone(), source))?;
    let mut input = duplicate(stdin()).map_err(CliError::file("standard input"))?;
    let mut output = duplicate(stdout()).map_err(CliError::file("standard output"))?;
    let (mut from_daemon, mut to_daemon) = io::split(connection);
    let send = async {
        io::copy(&mut input, &mut to_daemon).await?;
        // An attached container may still write after its input has ended. If the daemon has closed first, this fails harmlessly.
        let _ = to_daemon.shutdown().await;
        future::pending::<io::Result<Infallible>>().await
    };
    let relayed = tokio::select! {
        Err(error) = send => Err(error),
        received = io::copy(&mut from_daemon, &mut output) => received.map(drop),
    };
    relayed.map_err(CliError::file(
        "failed to relay the connection to the daemon",
    ))
}
