//! `shoal team enable`, `provider` and `status`.

use clap::Args;
use shoal_api_types::{
    client::{Client, Filters},
    wire::{PageSpec, ProviderSpec},
};
use shoal_project::{run::urls, text::printable};
use shoal_types::object::{Sensitive, team::CALLBACK};

use super::{explain, host_name, login::read_secret};
use crate::{
    error::{CliError, Result},
    input_files, output,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct EnableArgs {
    /// Secret with a certificate and its key (default: order a certificate)
    #[arg(long, value_name = "string")]
    cert: Option<String>,
    /// Do not wait for the certificate, and do not request the page
    #[arg(long)]
    no_check: bool,
    #[arg(value_name = "HOST")]
    page: String,
}

#[derive(Debug, Args)]
pub(crate) struct ProviderArgs {
    /// File with the root certificates of a provider that has a private CA
    #[arg(long, value_name = "string")]
    ca: Option<String>,
    /// ID of the client that you have registered with the provider
    #[arg(long, value_name = "string", required_unless_present = "remove")]
    client_id: Option<String>,
    /// Claim that lists a person's groups (default "groups")
    #[arg(long, value_name = "string")]
    groups_claim: Option<String>,
    /// Forget the provider, and end the logins of all people
    #[arg(long, conflicts_with_all = ["issuer", "client_id"])]
    remove: bool,
    /// Scope to request besides openid and email, such as groups
    #[arg(long, value_name = "list", value_delimiter = ',')]
    scope: Vec<String>,
    #[arg(value_name = "ISSUER", required_unless_present = "remove")]
    issuer: Option<String>,
}

pub(super) async fn enable(session: &Session, args: EnableArgs) -> Result {
    let (api, host) = (&session.api, host_name(&args.page));
    let before = api.team().await.map_err(explain)?;
    api.set_page(&PageSpec {
        host: host.clone(),
        certificate: args.cert.unwrap_or_default(),
    })
    .await?;

    if let Some(old) = before.page.filter(|old| old.host != host) {
        output::note(format!("The page is no longer served at {}", old.host));
    }
    if args.no_check {
        output::line(format!("https://{host}"))?;
    } else if !urls::check_host(&session.engine(), &host).await? {
        return Err(CliError::message(
            "The host name is stored, but the page does not work there yet. Fix the cause above, and run the same command again.",
        ));
    }

    output::note(match before.provider {
        Some(_) => format!("The provider must permit the redirect URI https://{host}{CALLBACK}"),
        None => format!(
            "Tokens can sign in now. For personal logins, register the redirect URI https://{host}{CALLBACK} with your provider, and run: shoal team provider"
        ),
    });
    Ok(())
}

pub(super) async fn provider(api: &Client, args: ProviderArgs) -> Result {
    if args.remove {
        api.remove_provider().await.map_err(explain)?;
        return output::line(
            "The provider is removed, and only tokens can sign in. The members are kept",
        );
    }

    // Replacing the secret must not drop the scope on which the groups depend.
    let (team, issuer) = (
        api.team().await.map_err(explain)?,
        args.issuer.unwrap_or_default(),
    );
    let old = team
        .provider
        .filter(|old| old.issuer == issuer)
        .unwrap_or_default();
    let spec = ProviderSpec {
        issuer,
        client_id: args.client_id.unwrap_or_default(),
        roots: args
            .ca
            .as_deref()
            .map_or(Ok(old.roots), input_files::read)?,
        scopes: if args.scope.is_empty() {
            old.scopes
        } else {
            args.scope
        },
        groups_claim: args.groups_claim.unwrap_or(old.groups_claim),
        client_secret: Sensitive(read_secret("client secret")?),
    };
    api.set_provider(&spec).await?;

    status(api).await?;
    if team.members.is_empty() {
        output::note(
            "Nobody may sign in yet. Add yourself with: shoal team add ADDRESS --role admin",
        );
    }
    Ok(())
}

pub(super) async fn status(api: &Client) -> Result {
    let team = api.team().await.map_err(explain)?;
    let mut rows = Vec::new();
    if let Some(page) = &team.page {
        for route in api
            .routes(&Filters::default().with("host", &page.host))
            .await?
        {
            rows.push(("Page:", format!("{}  {}", route.url, urls::summary(&route))));
            rows.extend(route.reasons.into_iter().map(|reason| ("", reason)));
        }
        rows.push(("Redirect URI:", format!("https://{}{CALLBACK}", page.host)));
    } else {
        rows.push(("Page:", "no host name".to_owned()));
    }

    match team.provider {
        Some(own) => rows.extend([
            ("Provider:", own.issuer),
            ("Client ID:", own.client_id),
            ("Scopes:", format!("openid email {}", own.scopes.join(" "))),
            ("Groups claim:", own.groups_claim),
        ]),
        None => rows.push(("Provider:", "none".to_owned())),
    }
    if !team.removed.is_empty() {
        rows.push(("Removed:", team.removed.join(", ")));
    }
    rows.iter().try_for_each(|(label, text)| {
        output::line(format!(
            "{label:14} {}",
            printable::one_line(text.trim_end())
        ))
    })
}
