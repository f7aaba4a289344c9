//! Short-lived texts of the caller's token, for a browser or a command line.

use std::net::SocketAddr;

use http::StatusCode;
use shoal_engine::clock::now;
use shoal_manager::{
    ControlError, State,
    access::{Denial, team},
};
use shoal_types::object::{Sensitive, team::Login};

use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
    },
    wire::{self, AccessToken},
};

/// The most addresses that the command line accepts.
const MAX_ADDRESSES: usize = 16;

/// Returns a new text for a token or a login.
pub(in crate::server) async fn new_text(backend: &Backend) -> ApiResult<AccessToken> {
    let text = AccessToken::new(&backend.manager()?.api_authority().await?, rand::random());
    text.ok_or_else(|| {
        ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "failed to read the certificate of the API authority",
        )
    })
}

pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
) -> ApiResult<Json<wire::LoginCreated>> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    // A login raises the cluster's feature level, which is an administrator's decision.
    let (Some(id), Some(_)) = (caller.token_id(), state.page_route()) else {
        return Err(ApiError::bad_request(
            "a login needs a token, and a cluster in which shoal team enable has run",
        ));
    };

    // A login must not extend itself.
    let longest = now().after(Login::LIFETIME);
    let text = new_text(&backend).await?;
    let login = Login {
        digest: text.digest(),
        expires_at: caller.expires_at().map_or(longest, |end| end.min(longest)),
    };
    manager
        .update_token(id, &|token| {
            if !caller.has_text_of(token) {
                return Err(ControlError::Precondition {
                    message: Denial::UnknownToken.to_string(),
                });
            }
            team::add_login(token, login, now());
            Ok(())
        })
        .await?;

    Ok(Json(wire::LoginCreated {
        token: Sensitive(text.reveal()),
        expires_at: login.expires_at.into(),
        addresses: addresses(&state),
    }))
}

pub(crate) async fn end(backend: Backend, caller: Caller) -> ApiResult<()> {
    let (Some(id), Some(digest)) = (caller.token_id(), caller.login()) else {
        return Err(ApiError::bad_request(
            "this request was not sent with a login: revoke a token with shoal token rm",
        ));
    };
    Ok(backend
        .manager()?
        .update_token(id, &|token| {
            token.extensions.logins.retain(|own| own.digest != digest);
            Ok(())
        })
        .await?)
}

/// The page's host comes first, because the managers' own addresses are often private.
fn addresses(state: &State) -> Vec<String> {
    let open = state
        .nodes()
        .filter(|node| node.is_manager())
        .filter_map(|node| {
            let listeners = &node.description.extensions.api_listeners;
            let port = [listeners.port, listeners.configured]
                .into_iter()
                .find(|port| *port != 0)?;
            Some((&node.status.addr, port))
        });
    let open: Vec<_> = open.collect();

    let public = state
        .page_route()
        .zip(open.first())
        .map(|(page, (_, port))| format!("tcp://{}:{port}", page.host));
    let own = open.iter().filter_map(|(addr, port)| {
        Some(format!(
            "tcp://{}",
            SocketAddr::new(addr.parse().ok()?, *port)
        ))
    });
    public.into_iter().chain(own).take(MAX_ADDRESSES).collect()
}
