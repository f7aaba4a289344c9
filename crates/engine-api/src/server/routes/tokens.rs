//! Access tokens. Docker lacks these endpoints.

use std::{collections::BTreeSet, time::Duration};

use axum::extract::Path;
use http::StatusCode;
use shoal_engine::clock::now;
use shoal_manager::access::{Permission, Target};
use shoal_types::{
    Allow, Id,
    object::{AccessRole, Fork, Grant, NamedKind, Token, TokenState, kind},
};

use super::{named::validated, stacks};
use crate::{
    convert::{self, SpecError},
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
    },
    wire::{self, AccessToken},
};

/// The maximum number of tokens, including expired ones. Authentication searches all of them.
const MAX_TOKENS: usize = 1000;

pub(crate) async fn whoami(caller: Caller) -> Json<wire::Identity> {
    let grant = caller.grant();
    Json(wire::Identity {
        name: caller.token_name().unwrap_or_default().to_owned(),
        role: grant.role,
        stack: grant.stack.clone().unwrap_or_default(),
        allow: grant.allow.iter().map(Allow::to_string).collect(),
        can_exec: caller.authorize(Permission::Exec, Target::Own).is_ok(),
        expires_at: caller.expires_at().map(Into::into),
    })
}

pub(crate) async fn list(backend: Backend) -> ApiResult<Json<Vec<wire::Token>>> {
    let state = backend.manager()?.state().await?;
    let tokens = state.list::<kind::Token>().map(|token| {
        let grant = &token.body.grant;
        wire::Token {
            id: token.id.to_string(),
            name: token.name.clone(),
            role: grant.role,
            stack: grant.stack.clone().unwrap_or_default(),
            allow: grant.allow.iter().map(Allow::to_string).collect(),
            created_at: convert::created(&token.meta),
            expires_at: token.body.expires_at.map(Into::into),
            stack_lifetime: stacks::as_nanos(token.extensions.stack_lifetime),
        }
    });
    Ok(Json(tokens.collect()))
}

pub(crate) async fn create(
    backend: Backend,
    Json(spec): Json<wire::TokenSpec>,
) -> ApiResult<(StatusCode, Json<wire::TokenCreated>)> {
    let manager = backend.manager()?;
    let mut token = new_token(spec)?;
    // Invalid input must not create the authority.
    validated(token.clone())?;
    if manager.basis().await?.list::<kind::Token>().count() >= MAX_TOKENS {
        let message = format!(
            "the cluster has {MAX_TOKENS} tokens, which is the limit: remove one with \"shoal token rm\""
        );
        return Err(ApiError::bad_request(message));
    }
    let text = AccessToken::new(&manager.api_authority().await?, rand::random());
    let text = text.ok_or_else(|| {
        let message = "failed to read the certificate of the API authority";
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    })?;
    token.body.digest = text.digest();
    let created = wire::TokenCreated {
        id: token.id.to_string(),
        token: text.reveal(),
    };
    manager.create_named(token.into()).await?;
    Ok((StatusCode::CREATED, Json(created)))
}

/// Converts the fields of a token or a member. The grant is not validated.
pub(super) fn parse_grant(role: &str, stacks: &str, allow: &[String]) -> ApiResult<Grant> {
    let role = role.parse::<AccessRole>();
    let role = role.map_err(|error| SpecError::invalid("Role", error.to_string()))?;
    let allow: Result<Vec<Allow>, _> = allow.iter().map(|text| text.parse()).collect();
    let allow = allow.map_err(|error| SpecError::invalid("Allow", error.to_string()))?;

    let is_limited = !stacks.is_empty();
    let stacks: BTreeSet<_> = stacks.split(',').collect();
    for stack in &stacks {
        if let Some(source) = Fork::rehearsed(stack) {
            let message = format!("{stack} is the name of a rehearsal: use the stack {source}");
            return Err(ApiError::bad_request(message).with_field("Stack"));
        }
    }

    let stack = Some(Vec::from_iter(stacks).join(",")).filter(|_| is_limited);
    Ok(Grant { role, stack, allow })
}

/// Converts a request. The digest is not set.
fn new_token(spec: wire::TokenSpec) -> ApiResult<Token> {
    let grant = parse_grant(&spec.role, &spec.stack, &spec.allow)?;
    let is_for_previews = grant.role == AccessRole::Deploy
        && grant.pattern().is_some()
        && grant.stacks().all(|own| own.ends_with('*'));
    let lifetime = u64::try_from(spec.expires_in).map_err(|_| {
        SpecError::invalid("ExpiresIn", "the lifetime cannot be negative".to_owned())
    })?;
    let body = TokenState {
        digest: [0; 32],
        grant,
        expires_at: (lifetime > 0).then(|| now().after(Duration::from_nanos(lifetime))),
    };
    let mut token = Token::new(Id::from_random(rand::random()), spec.name, body);

    if spec.stack_lifetime != 0 {
        if !is_for_previews {
            let message =
                "--stack-expires needs the deploy role and a pattern, such as --stack 'pr-*'";
            return Err(ApiError::bad_request(message).with_field("StackLifetime"));
        }
        token.extensions.stack_lifetime = Some(stacks::checked_lifetime(
            "StackLifetime",
            spec.stack_lifetime,
        )?);
    }
    Ok(token)
}

pub(crate) async fn remove(backend: Backend, Path(id): Path<String>) -> ApiResult<StatusCode> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let token = find::named::<kind::Token>(&state, &id)?.clone();
    manager.remove_named(kind::Token::erase(token)).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn authority(backend: Backend) -> ApiResult<Json<wire::ApiAuthority>> {
    let state = backend.manager()?.state().await?;
    let cluster = state.cluster().ok_or_else(ApiError::no_swarm)?;
    let authority = cluster.extensions.api_authority.as_ref().ok_or_else(|| {
        let message = "the cluster has no API authority yet: \"shoal token create\" creates it";
        ApiError::new(StatusCode::NOT_FOUND, message).with_object("authority", "api")
    })?;
    let certificate = authority.chain.clone();
    Ok(Json(wire::ApiAuthority { certificate }))
}
