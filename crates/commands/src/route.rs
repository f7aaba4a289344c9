//! `shoal route ls`.

use std::collections::BTreeSet;

use clap::Subcommand;
use jiff::Timestamp;
use shoal_api_types::wire::{CertificateState, Route, RouteCertificate, RouteState, Time};
use shoal_project::text::{human, printable};

use crate::{
    error::Result,
    opts::{self, Filter, TableFormat},
    output::{self, Columns, Row, table},
    session::Session,
};

#[derive(Debug, Subcommand)]
pub(crate) enum RouteCommand {
    /// List routes, and the reasons why any of them waits
    #[command(visible_alias = "list")]
    Ls {
        /// Filter the output by host, service or stack (KEY=VALUE)
        #[arg(short, long, value_name = "filter")]
        filter: Vec<Filter>,
        #[command(flatten)]
        format: TableFormat,
        /// Only display URLs
        #[arg(short, long)]
        quiet: bool,
    },
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.routeContext",
    titles: &[
        ("URL", "URL"),
        ("Service", "SERVICE"),
        ("Target", "TARGET"),
        ("Ready", "READY"),
        ("Certificate", "CERTIFICATE"),
        ("Status", "STATUS"),
        ("Reasons", "REASONS"),
    ],
    table: "{{.URL}}\t{{.Service}}\t{{.Target}}\t{{.Ready}}\t{{.Certificate}}\t{{.Status}}",
};

pub(crate) async fn run(session: &Session, command: RouteCommand) -> Result {
    let RouteCommand::Ls {
        filter,
        format,
        quiet,
    } = command;
    let routes = session.api.routes(&opts::filters(&filter)).await;
    let mut routes = routes?;
    routes.sort_by(|a, b| {
        human::natural(&a.host, &b.host)
            .then_with(|| (&a.url, &a.service).cmp(&(&b.url, &b.service)))
    });
    let now = Timestamp::now();
    let rows: Vec<Row> = routes.iter().map(|route| row(route, now)).collect();
    table::print(&format, quiet, &COLUMNS, &rows)?;
    // The reasons are too long for a column, and many routes share them.
    let reasons: BTreeSet<_> = routes.iter().flat_map(|route| &route.reasons).collect();
    if !quiet && format.is_empty() && !reasons.is_empty() {
        output::line("")?;
        let width = output::columns().map_or(usize::MAX, |most| most.saturating_sub(2));
        for reason in reasons {
            let lines = human::wrapped(&printable::one_line(reason), width);
            output::line(lines.join("\n  "))?;
        }
    }
    Ok(())
}

fn row(route: &Route, now: Timestamp) -> Row {
    let (target, ready) = match route.redirect.as_str() {
        "" => (
            format!(":{}", route.port),
            format!("{}/{}", route.ready_tasks, route.desired_tasks),
        ),
        url => (url.to_owned(), String::new()),
    };
    let status = match route.state {
        _ if route.maintenance => "maintenance",
        RouteState::Ready => "ready",
        RouteState::Asleep => "asleep",
        RouteState::Waiting => "waiting",
    };
    let certificate = route
        .certificate
        .as_ref()
        .map(|certificate| describe(certificate, now));
    Row::default()
        .with("URL", &route.url)
        .with("Service", &route.service)
        .with("Target", target)
        .with("Ready", ready)
        .with("Certificate", certificate.unwrap_or_default())
        .with("Status", status)
        .with("Reasons", route.reasons.join("; "))
}

fn describe(certificate: &RouteCertificate, now: Timestamp) -> String {
    match certificate.state {
        CertificateState::Valid if certificate.expires_at.is_none() => certificate.source.clone(),
        CertificateState::Valid => {
            let expiry = certificate
                .expires_at
                .and_then(Time::to_jiff)
                .unwrap_or(now);
            let left = human::duration(expiry.as_second() - now.as_second());
            format!("valid for {} ({})", left.to_lowercase(), certificate.source)
        }
        CertificateState::Failed => "failed".to_owned(),
        CertificateState::Expired => "expired".to_owned(),
        CertificateState::Pending => "pending".to_owned(),
    }
}
