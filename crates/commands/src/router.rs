//! `shoal router`: the router's settings, its local CA and its access log.

use clap::{Args, Subcommand};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use shoal_api_types::{
    client::{ByteStream, Call, Client},
    wire::RouterSpec,
};

use crate::{
    error::{CliError, Result},
    input_files, inspect,
    opts::{GoDuration, ObjectFormat, assign},
    output,
    session::Session,
};

/// How often an update is attempted if the cluster object changes in between.
const ATTEMPTS: usize = 5;

#[derive(Debug, Subcommand)]
pub(crate) enum RouterCommand {
    /// Print the root certificate for local names, such as app.test
    Ca,
    /// Display the router's settings and nodes
    Inspect(ObjectFormat),
    /// Fetch the access log of one node or of all nodes
    Logs(LogsArgs),
    /// Change the router's settings, and retry failed certificate orders
    Update(Box<UpdateArgs>),
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of each node's log
    #[arg(short = 'n', long, value_name = "string", default_value = "all")]
    tail: String,
    #[arg(value_name = "NODE")]
    node: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Log each request
    #[arg(long, value_name = "bool")]
    access_log: Option<bool>,
    /// URL of the ACME directory (default: Let's Encrypt)
    #[arg(long, value_name = "string")]
    acme_directory: Option<String>,
    /// DNS provider for wildcards and private hosts, such as cloudflare,secret=SECRET
    #[arg(long, value_name = "string")]
    acme_dns: Option<String>,
    /// Key ID for external account binding
    #[arg(long, value_name = "string")]
    acme_eab_key_id: Option<String>,
    /// Name of the secret that holds the key for external account binding
    #[arg(long, value_name = "string")]
    acme_eab_secret: Option<String>,
    /// Contact address of the ACME account
    #[arg(long, value_name = "string")]
    acme_email: Option<String>,
    /// Address of the DNS server that is asked where a host name points (default: the leader's resolver)
    #[arg(long, value_name = "string")]
    acme_resolver: Option<String>,
    /// PEM file with additional root certificates for connections to the CA
    #[arg(long, value_name = "file")]
    acme_root: Option<String>,
    /// Name of the secret with the certificate for clients that send no known server name
    #[arg(long, value_name = "string")]
    default_cert: Option<String>,
    /// Timeout for a TLS handshake and for the headers of a request (default 10s)
    #[arg(long, value_name = "duration")]
    header_timeout: Option<GoDuration>,
    /// Path at which each router answers a load balancer's health checks, for any host
    #[arg(long, value_name = "string")]
    health_path: Option<String>,
    /// How long a request waits for a ready task (default 30s)
    #[arg(long, value_name = "duration")]
    hold_timeout: Option<GoDuration>,
    /// How long a connection without requests stays open (default 75s)
    #[arg(long, value_name = "duration")]
    idle_timeout: Option<GoDuration>,
    /// Run the router only on the nodes that match a constraint; "" selects all that are not behind NAT
    #[arg(long, value_name = "list")]
    nodes: Vec<String>,
    /// How long a client may pause while it sends or receives a body (default 60s)
    #[arg(long, value_name = "duration")]
    stall_timeout: Option<GoDuration>,
    /// Create routes from the Traefik labels of services
    #[arg(long, value_name = "bool")]
    traefik_labels: Option<bool>,
    /// Address or range of a proxy that may send X-Forwarded-* and PROXY headers; "" trusts none
    #[arg(long, value_name = "list")]
    trusted_proxy: Vec<String>,
}

impl UpdateArgs {
    fn apply(&self, spec: &mut RouterSpec) {
        assign(&mut spec.access_log, self.access_log);
        assign(&mut spec.traefik_labels, self.traefik_labels);
        for (list, values) in [
            (&mut spec.constraints, &self.nodes),
            (&mut spec.trusted_proxies, &self.trusted_proxy),
        ] {
            if !values.is_empty() {
                *list = values.iter().filter(|v| !v.is_empty()).cloned().collect();
            }
        }
        let acme = &mut spec.acme;
        assign(&mut acme.directory, self.acme_directory.as_ref());
        assign(&mut acme.dns, self.acme_dns.as_ref());
        assign(&mut acme.eab_key_id, self.acme_eab_key_id.as_ref());
        assign(&mut acme.eab_secret, self.acme_eab_secret.as_ref());
        assign(&mut acme.email, self.acme_email.as_ref());
        assign(&mut acme.resolver, self.acme_resolver.as_ref());

        let listener = spec.listener.get_or_insert_default();
        assign(&mut listener.default_cert, self.default_cert.as_ref());
        assign(&mut listener.health_path, self.health_path.as_ref());
        assign(&mut listener.idle_timeout, self.idle_timeout);
        assign(&mut listener.header_timeout, self.header_timeout);
        assign(&mut listener.stall_timeout, self.stall_timeout);
        assign(&mut listener.hold_timeout, self.hold_timeout);
    }
}

pub(crate) async fn run(session: &Session, command: RouterCommand) -> Result {
    let api = &session.api;
    match command {
        RouterCommand::Ca => match api.router().await?.local_ca.as_str() {
            "" => Err(CliError::message(
                "the cluster has no local CA yet: it is created with the first route for a name such as app.test",
            )),
            pem => output::line(pem.trim_end()),
        },
        RouterCommand::Inspect(format) => {
            let json = api.router().raw().await?;
            inspect::print_one(&json, &format)
        }
        RouterCommand::Logs(args) => logs(api, &args).await,
        RouterCommand::Update(args) => update(api, &args).await,
    }
}

/// Fails if the daemon would store a route label without effect.
pub(crate) async fn require(api: &Client) -> Result {
    Ok(api.router().await.map(drop)?)
}

async fn update(api: &Client, args: &UpdateArgs) -> Result {
    let roots = match args.acme_root.as_deref() {
        Some("") => Some(String::new()),
        file => file.map(input_files::read).transpose()?,
    };
    let mut attempt = 1;
    loop {
        let mut router = api.edit_router().await?;
        args.apply(&mut router.spec);
        assign(&mut router.spec.acme.roots, roots.as_ref());
        match api.update_router(&router).await.map_err(CliError::from) {
            Err(error) if error.is_out_of_sequence() && attempt < ATTEMPTS => attempt += 1,
            updated => {
                output::warnings(updated?.warnings);
                return output::line("Router updated.");
            }
        }
    }
}

/// Prints the log of one node as it is, or the logs of all router nodes with the node's name before each line.
async fn logs(api: &Client, args: &LogsArgs) -> Result {
    let router = api.router().await?;
    if !router.spec.access_log {
        output::note("The access log is off. Turn it on with: shoal router update --access-log");
    }
    let open = |node: &str| api.router_logs(node, &args.tail, args.follow);
    if let Some(node) = &args.node {
        return copy_lines(open(node), String::new()).await;
    }
    let copies = router.nodes.iter().map(|node| async move {
        let name = &node.hostname;
        match copy_lines(open(&node.id), format!("{name} | ")).await {
            Err(error) if !error.is_broken_pipe() => {
                output::note(format!(
                    "failed to read the access log of node {name}: {error}"
                ));
                Ok(false)
            }
            result => result.map(|()| true),
        }
    });
    let at_once = if args.follow {
        router.nodes.len().max(1)
    } else {
        1
    };
    let results: Vec<bool> = stream::iter(copies)
        .buffer_unordered(at_once)
        .try_collect()
        .await?;
    if results.contains(&false) {
        return Err(CliError::message("the access log is incomplete"));
    }
    Ok(())
}

/// Prints only whole lines, so that the lines of several nodes do not mix.
async fn copy_lines(call: Call<ByteStream>, prefix: String) -> Result {
    let mut chunks = call.await?;
    let mut pending = Vec::new();
    while let Some(chunk) = chunks.try_next().await? {
        pending.extend_from_slice(&chunk);
        let Some(end) = pending.iter().rposition(|byte| *byte == b'\n') else {
            continue;
        };
        let lines = String::from_utf8_lossy(&pending[..end]).replace('\n', &format!("\n{prefix}"));
        output::line(format!("{prefix}{lines}"))?;
        pending.drain(..=end);
    }
    Ok(())
}
