//! Access tokens. Docker lacks these endpoints.

use std::{collections::BTreeSet, time::Duration};

use axum::extract::Path;
use http::StatusCode;
use shoal_engine::clock::now;
use shoal_manager::{
    State,
    access::{Permission, Target},
};
use shoal_types::{
    Allow, Id,
    object::{AccessRole, Fork, Grant, NamedKind, Token, TokenState, kind, team::Creator},
};

use super::{
    deployment_history::person, deployments::check_text, logins, named::validated, stacks,
};
use crate::{
    convert::{self, SpecError},
    server::{
        access::{auth::Caller, last_use},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
        query::Query,
    },
    wire::{self},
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
        can_exec: grant.allow.contains(&Allow::Exec)
            || caller.authorize(Permission::Exec, Target::Own).is_ok(),
        expires_at: caller.expires_at().map(Into::into),
    })
}

pub(crate) async fn list(backend: Backend) -> ApiResult<Json<Vec<wire::Token>>> {
    let state = backend.manager()?.state().await?;
    let tokens = state.list::<kind::Token>().filter_map(|token| {
        let (grant, extensions) = (&token.body.grant, &token.extensions);
        // A person is listed until their last login ends.
        let expires_at = match extensions.person {
            Some(_) => Some(
                extensions
                    .logins
                    .iter()
                    .map(|own| own.expires_at)
                    .filter(|end| now() < *end)
                    .max()?,
            ),
            None => token.body.expires_at,
        };
        let creator = extensions
            .creator
            .as_ref()
            .map(|own| own.name())
            .or_else(|| extensions.person.as_ref().map(|_| "sign-in"));
        Some(wire::Token {
            id: token.id.to_string(),
            name: token.name.clone(),
            role: grant.role,
            stack: grant.stack.clone().unwrap_or_default(),
            allow: grant.allow.iter().map(Allow::to_string).collect(),
            created_at: convert::created(&token.meta),
            creator: creator.unwrap_or_default().to_owned(),
            used_at: wire::Time(extensions.used_at),
            expires_at: expires_at.map(Into::into),
            stack_lifetime: extensions.stack_lifetime.map_or(0, convert::nanos),
        })
    });
    Ok(Json(tokens.collect()))
}

pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    Json(spec): Json<wire::TokenSpec>,
) -> ApiResult<(StatusCode, Json<wire::TokenCreated>)> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let creator = creator(&state, &caller, &spec.user)?;
    let by = person(&caller, &spec.user);
    let mut token = new_token(spec)?;
    token.extensions.creator = Some(Box::new(creator));

    // Invalid input must not create the authority.
    validated(token.clone())?;
    if state
        .list::<kind::Token>()
        .filter(|own| own.extensions.person.is_none())
        .count()
        >= MAX_TOKENS
    {
        let message = format!(
            "the cluster has {MAX_TOKENS} tokens, which is the limit: remove one with \"shoal token rm\""
        );
        return Err(ApiError::bad_request(message));
    }
    let text = logins::new_text(&backend).await?;
    token.body.digest = text.digest();
    let created = wire::TokenCreated {
        id: token.id.to_string(),
        token: text.reveal(),
    };
    let grant = token.body.grant.clone();
    let text = format!(
        "token {} has got the role {}",
        token.name,
        grant.role.as_str()
    );
    manager.create_named(token.into()).await?;
    manager.note_access(&grant, &by, &text).await;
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

/// Returns `None` for a token that does not expire.
fn lifetime(role: AccessRole, expires_in: i64) -> Result<Option<Duration>, SpecError> {
    match expires_in {
        wire::TokenSpec::NEVER => Ok(None),
        0 => Ok((role == AccessRole::Admin).then_some(TokenState::ADMIN_LIFETIME)),
        1.. => Ok(Some(Duration::from_nanos(expires_in.unsigned_abs()))),
        _ => Err(SpecError::invalid(
            "ExpiresIn",
            "the lifetime cannot be negative, except -1 for no expiry".to_owned(),
        )),
    }
}

/// Converts a request. The digest is not set.
fn new_token(spec: wire::TokenSpec) -> ApiResult<Token> {
    let grant = parse_grant(&spec.role, &spec.stack, &spec.allow)?;
    let is_for_previews = grant.role == AccessRole::Deploy
        && grant.pattern().is_some()
        && grant.stacks().all(|own| own.ends_with('*'));
    let lifetime = lifetime(grant.role, spec.expires_in)?;
    let body = TokenState {
        digest: [0; 32],
        grant,
        expires_at: lifetime.map(|lifetime| now().after(lifetime)),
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

pub(crate) async fn remove(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let token = find::named::<kind::Token>(&state, &id)?.clone();
    if token.extensions.person.is_some() {
        manager
            .update_token(token.id, &|own| {
                own.extensions.logins.clear();
                Ok(())
            })
            .await?;
    } else {
        let (grant, text) = (
            token.body.grant.clone(),
            format!("token {} was revoked", token.name),
        );
        manager.remove_named(kind::Token::erase(token)).await?;
        let by = person(&caller, query.text("user"));
        manager.note_access(&grant, &by, &text).await;
    }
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

/// `user` is the name that the client has reported.
pub(super) fn creator(state: &State, caller: &Caller, user: &str) -> ApiResult<Creator> {
    /// The start of a longer chain is kept, because it names the person.
    const MAX_CHAIN: usize = 15;
    check_text("User", user)?;

    let parent = caller
        .token_id()
        .and_then(|id| state.get(id)?.extensions.creator.clone());
    let mut tokens = parent.unwrap_or_default().tokens;
    tokens.truncate(MAX_CHAIN);
    tokens.extend(caller.token_name().map(str::to_owned));
    Ok(Creator {
        user: if user.is_empty() { "unknown" } else { user }.to_owned(),
        tokens,
    })
}

pub(crate) async fn record_use(backend: Backend, caller: Caller) -> ApiResult<()> {
    let Some(id) = caller.token_id() else {
        return Ok(());
    };
    Ok(backend
        .manager()?
        .update_token(id, &|token| {
            if last_use::is_outdated(token) {
                token.extensions.used_at = Some(now());
            }
            Ok(())
        })
        .await?)
}
