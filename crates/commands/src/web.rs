//! `shoal web`.

use clap::Args;
use shoal_api_types::wire::OverviewQuery;
use shoal_web::LocalServer;

use crate::{
    error::{CliError, Result},
    output,
    platform::{self, SignalName},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct WebArgs {
    /// Port to listen on at 127.0.0.1 (default: a free port)
    #[arg(short, long, value_name = "int")]
    port: Option<u16>,
}

pub(crate) async fn run(session: &Session, args: &WebArgs) -> Result {
    let api = &session.api;
    let viewer = match api.whoami().await {
        Err(error) if error.is_not_found() => {
            return Err(CliError::message(
                "this daemon does not support the web page: it needs Shoal",
            ));
        }
        viewer => viewer?,
    };
    // Reports a worker or a node without a swarm here, instead of in the browser.
    api.overview(&OverviewQuery::default()).await?;
    // Returning on Ctrl-C closes a shared SSH connection.
    let mut interrupts =
        platform::catch_signal(SignalName::SIGINT).map_err(CliError::file("SIGINT"))?;
    let port = args.port.unwrap_or(0);
    let context = Some(session.context.clone()).filter(|name| name != "default");
    let server = LocalServer::bind(port, api.clone(), viewer, context.unwrap_or_default()).await;
    let server = server.map_err(CliError::file(format!(
        "failed to listen on 127.0.0.1:{port}"
    )))?;
    output::note("Open this link in a browser. It works once. Press Ctrl-C to stop.");
    output::line(server.link())?;
    tokio::select! {
        never = server.serve() => match never {},
        _ = interrupts.recv() => {}
    }

    let explain =
        || output::note("Waiting for a change to end. Press Ctrl-C again to interrupt it.");
    tokio::select! {
        () = shoal_web::finish_operations(explain) => Ok(()),
        _ = interrupts.recv() => Err(CliError::Interrupted),
    }
}
