//! Exchanges the provider's answer for a login. The web page has no privileges to do that itself.

use std::net::IpAddr;

use futures_util::future::BoxFuture;
use http::StatusCode;
use shoal_engine::clock::now;
use shoal_oidc::{Flow, OidcError};
use shoal_types::object::team::{GROUP, Login, Person, Provider};
use shoal_web::{Attempt, Gate};

use super::audit;
use crate::{
    server::{
        backend::Backend,
        error::{ApiError, ApiResult},
        routes::logins,
    },
    wire::{AccessToken, docker_phrases},
};

pub(in crate::server) struct ProviderGate(pub(in crate::server) Backend);

impl ProviderGate {
    /// Returns the provider, the page's host, and whether any member is a group.
    fn settings(&self) -> ApiResult<(Provider, String, bool)> {
        let state = self.0.manager()?.local_state();
        let found = state.team().and_then(|team| {
            Some((
                team.provider.clone()?,
                team.page.clone()?.host,
                team.members.keys().any(|name| name.starts_with(GROUP)),
            ))
        });
        found.ok_or_else(|| {
            ApiError::bad_request("this cluster has no provider: sign in with a token")
        })
    }

    /// Sets `address` as soon as the provider has identified someone.
    async fn admit(
        &self,
        attempt: &Attempt,
        code: &str,
        address: &mut String,
    ) -> ApiResult<AccessToken> {
        let (provider, host, has_groups) = self.settings()?;
        let mut asked = provider.clone();
        if !has_groups {
            asked.groups_claim.clear();
        }
        let account = Flow::discover(&asked, &host)
            .await?
            .finish(values(attempt), code)
            .await?;
        *address = account.address;

        let text = logins::new_text(&self.0).await?;
        let login = Login {
            digest: text.digest(),
            expires_at: now().after(Login::LIFETIME),
        };
        let person = Person {
            subject: account.subject,
            groups: account.groups,
            was_admin: false,
        };
        let control = self.0.manager()?;
        if control.sign_in(&provider, address, &person, login).await? {
            return Ok(text);
        }

        // The exact names of groups are hard to find at most providers.
        let groups = match Vec::from_iter(person.groups).join(", ") {
            _ if !has_groups => String::new(),
            names if names.is_empty() => " (the provider has named no groups)".to_owned(),
            names => format!(" (groups: {names:.500})"),
        };
        Err(ApiError::new(
            StatusCode::FORBIDDEN,
            format!(
                "{address}{groups} is not a member of this cluster's team: ask an administrator to add you. \
                 To use another account, sign out at {} first",
                provider.issuer
            ),
        ))
    }
}

impl Gate for ProviderGate {
    fn issuer(&self) -> Option<String> {
        Some(self.settings().ok()?.0.issuer)
    }

    fn begin<'a>(&'a self, attempt: &'a Attempt) -> BoxFuture<'a, Result<String, String>> {
        Box::pin(async {
            let (provider, host, _) = self
                .settings()
                .map_err(|error| docker_phrases::reason(&error.message).clone())?;
            let flow = Flow::discover(&provider, &host)
                .await
                .map_err(|error| error.to_string())?;
            Ok(flow.url(values(attempt)))
        })
    }

    fn finish<'a>(
        &'a self,
        attempt: &'a Attempt,
        code: &'a str,
        client: IpAddr,
    ) -> BoxFuture<'a, Result<AccessToken, String>> {
        Box::pin(async move {
            let mut address = String::new();
            let result = self.admit(attempt, code, &mut address).await;

            let status = if result.is_ok() {
                StatusCode::OK
            } else {
                StatusCode::FORBIDDEN
            };
            audit::record_sign_in(&self.0, client, &address, status).await;
            result.map_err(|error| docker_phrases::reason(&error.message).clone())
        })
    }
}

fn values(attempt: &Attempt) -> shoal_oidc::Attempt<'_> {
    shoal_oidc::Attempt {
        state: &attempt.state,
        nonce: &attempt.nonce,
        verifier: &attempt.verifier,
    }
}

impl From<OidcError> for ApiError {
    fn from(error: OidcError) -> Self {
        Self::new(StatusCode::FORBIDDEN, error.to_string())
    }
}
