//! The browser's side of a sign-in with OpenID Connect.

use std::net::IpAddr;

use futures_util::future::BoxFuture;
use http::{header, request::Parts};
use shoal_api_types::wire::AccessToken;

use super::{
    guard,
    response::{Response, redirect, with},
    sessions::secret,
};
use crate::{location::Location, query::Fields};

/// Browsers let no other host, not even a sibling domain, set a cookie with this prefix.
const COOKIE: &str = "__Host-shoal-attempt";

/// The manager's side of a sign-in. Its errors are shown to the person.
pub trait Gate: Send + Sync {
    /// Returns `None` if the cluster has no provider.
    fn issuer(&self) -> Option<String>;

    /// Returns the provider's URL at which the person signs in.
    fn begin<'a>(&'a self, attempt: &'a Attempt) -> BoxFuture<'a, Result<String, String>>;

    /// Exchanges the provider's `code` for a login.
    fn finish<'a>(
        &'a self,
        attempt: &'a Attempt,
        code: &'a str,
        client: IpAddr,
    ) -> BoxFuture<'a, Result<AccessToken, String>>;
}

/// The random values that tie the provider's answer to the browser that has asked for it.
pub struct Attempt {
    pub state: String,
    pub nonce: String,
    pub verifier: String,
}

/// Sends the browser to the provider. A cookie keeps the attempt, and the view to return to.
pub(super) async fn begin(gate: &dyn Gate, next: &Location) -> Result<Response, String> {
    let attempt = Attempt {
        state: secret(),
        nonce: secret(),
        verifier: secret() + &secret(),
    };
    let url = gate.begin(&attempt).await?;

    let Attempt {
        state,
        nonce,
        verifier,
    } = attempt;
    let cookie = format!(
        "{COOKIE}={state}.{nonce}.{verifier}.{:.1000}; Path=/; Max-Age=600; HttpOnly; SameSite=Lax; Secure",
        next.to_string()
    );
    Ok(with(redirect(&url), header::SET_COOKIE, &cookie))
}

/// Returns the browser's attempt and its view, if `answer` belongs to it.
pub(super) fn attempt(request: &Parts, answer: &Fields) -> Result<(Attempt, Location), String> {
    let cookie = guard::cookies(request, COOKIE).next().unwrap_or_default();
    let mut parts = cookie.splitn(4, '.').map(str::to_owned);
    let [state, nonce, verifier, next] = std::array::from_fn(|_| parts.next().unwrap_or_default());

    // A client could otherwise choose empty values, which some providers take for absent ones.
    if (state.len(), nonce.len(), verifier.len()) != (32, 32, 64) || state != answer.get("state") {
        return Err(
            "this sign-in was not started in this tab, or took more than ten minutes: try again"
                .to_owned(),
        );
    }
    Ok((
        Attempt {
            state,
            nonce,
            verifier,
        },
        Location::of_url(&next),
    ))
}

/// Checks the provider's answer. Returns the login, and the view to return to.
pub(super) async fn finish(
    gate: &dyn Gate,
    request: &Parts,
    answer: &Fields,
    client: IpAddr,
) -> Result<(AccessToken, Location), String> {
    let (attempt, next) = attempt(request, answer)?;
    // RFC 9207 lets a provider name itself.
    if !answer.get("iss").is_empty() && gate.issuer().as_deref() != Some(answer.get("iss")) {
        return Err("the answer comes from another issuer than the cluster's provider".to_owned());
    }
    if answer.get("code").is_empty() {
        return Err(format!(
            "the provider has refused the sign-in: {:.50} {:.300}",
            answer.get("error"),
            answer.get("error_description")
        ));
    }

    let token = gate.finish(&attempt, answer.get("code"), client).await?;
    Ok((token, next))
}
