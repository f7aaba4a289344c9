//! The identity of a caller, and how it is passed to other nodes.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, request::Parts};
use serde::{Deserialize, Serialize};
use shoal_build::StackScope;
pub(crate) use shoal_manager::access::Permission;
use shoal_manager::{
    State,
    access::{self, Denial, Object, ObjectKind, Target, forks},
};
use shoal_types::{
    Allow, Id, Timestamp,
    object::{AccessRole, Fork, Grant, Token, kind},
    spec::stack_of,
};

use crate::{
    server::error::{ApiError, ApiResult},
    swarm::Membership,
    wire::{Map, STACK_HEADER},
};

/// The caller of a forwarded request, as JSON in base64. Without this header, the caller is an admin without a token.
const IDENTITY: HeaderName = HeaderName::from_static("x-shoal-identity");

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Origin {
    /// A client of one of this node's API listeners.
    Client,
    /// A manager that forwards a client's request. The cluster port has verified its certificate.
    Manager,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Identity {
    grant: Grant,
    token: Option<TokenUsed>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct TokenUsed {
    /// Empty for the cluster's own deployment, which has no stored token.
    id: String,
    name: String,
    expires_at: Option<Timestamp>,
    /// The digest of the login that was used instead of the token's own text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    login: Option<[u8; 32]>,
}

/// The sender of a request. The router adds it to every request, and handlers take it as an argument.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(in crate::server) origin: Origin,
    identity: Arc<Identity>,
    /// Set if authentication failed. The router returns this error for every route.
    failure: Option<Arc<ApiError>>,
    /// Set for a caller with a stack. A name can become a fork's while the caller reads a stream.
    cluster: Option<Cluster>,
}

#[derive(Clone, derive_more::Debug)]
#[debug("Cluster")]
struct Cluster(Arc<dyn Membership>);

impl Caller {
    pub(in crate::server) fn new(origin: Origin, grant: Grant) -> Self {
        Self::of(origin, Identity { grant, token: None })
    }

    pub(in crate::server) fn with_token(token: &Token) -> Self {
        let used = TokenUsed {
            id: token.id.to_string(),
            name: token.name.clone(),
            expires_at: token.body.expires_at,
            login: token
                .extensions
                .logins
                .iter()
                .map(|own| own.digest)
                .find(|own| *own == token.body.digest),
        };
        let (grant, token) = (token.body.grant.clone(), Some(used));
        Self::of(Origin::Client, Identity { grant, token })
    }

    /// Returns the caller of the cluster's own deployment. `name` is [`Job::caller`].
    ///
    /// [`Job::caller`]: shoal_types::unattended::Job::caller
    pub(in crate::server) fn follower(name: String, grant: Grant) -> Self {
        let token = Some(TokenUsed {
            id: String::new(),
            name,
            expires_at: None,
            login: None,
        });
        Self::of(Origin::Client, Identity { grant, token })
    }

    /// Returns the stack of a [`Self::follower`].
    pub(crate) fn followed(&self) -> Option<&str> {
        let token = self
            .identity
            .token
            .as_ref()
            .filter(|token| token.id.is_empty())?;
        Some(token.name.split_once(':')?.1)
    }

    /// Turns a token into one for the stack or rehearsal that `headers` select. The leader repeats
    /// this, because the first manager may not know of a new rehearsal yet.
    pub(in crate::server) fn select(
        &mut self,
        membership: &Arc<dyn Membership>,
        headers: &HeaderMap,
    ) {
        if self.stack().is_none() {
            return;
        }
        self.cluster = Some(Cluster(membership.clone()));
        let (Some(stack), Some(state)) = (headers.get(STACK_HEADER), self.state()) else {
            return;
        };

        let (token, stack) = (
            self.token_name().unwrap_or_default(),
            String::from_utf8_lossy(stack.as_bytes()),
        );
        match forks::select(&state, self.grant(), token, &stack) {
            Ok(grant) => Arc::make_mut(&mut self.identity).grant = grant,
            Err(denial) => self.failure = Some(Arc::new(denial.into())),
        }
    }

    fn state(&self) -> Option<Arc<State>> {
        Some(self.cluster.as_ref()?.0.control()?.local_state())
    }

    /// Returns whether the caller may connect to the ports of its rehearsal, but not enter it.
    pub(crate) fn only_probes(&self) -> bool {
        self.stack().and_then(Fork::rehearsed).is_some()
            && !self.grant().allow.contains(&Allow::Exec)
    }

    pub(in crate::server) fn unauthenticated(origin: Origin, error: ApiError) -> Self {
        Self {
            failure: Some(Arc::new(error)),
            ..Self::new(origin, Grant::DISCOVER)
        }
    }

    fn of(origin: Origin, identity: Identity) -> Self {
        Self {
            origin,
            identity: Arc::new(identity),
            failure: None,
            cluster: None,
        }
    }

    /// Returns the caller that a manager has named in a forwarded request.
    pub(in crate::server) fn forwarded(headers: &HeaderMap) -> Option<Self> {
        let json = BASE64_STANDARD.decode(headers.get(IDENTITY)?.as_bytes());
        let identity = json
            .ok()
            .and_then(|json| serde_json::from_slice(&json).ok());
        let Some(identity) = identity else {
            let message = "this node cannot read the caller's grant: upgrade the node";
            let error = ApiError::new(StatusCode::FORBIDDEN, message);
            return Some(Self::unauthenticated(Origin::Manager, error));
        };
        Some(Self::of(Origin::Manager, identity))
    }

    /// Replaces the credentials in `headers` with this caller's identity, so that a forwarded request has no more access than
    /// the caller, and no token reaches another node.
    pub(in crate::server) fn sign(&self, headers: &mut HeaderMap) {
        headers.remove(header::AUTHORIZATION);
        headers.remove(IDENTITY);
        if self.is_admin() && self.identity.token.is_none() {
            return;
        }
        // An empty value is refused by the receiver.
        let json = serde_json::to_vec(&*self.identity).unwrap_or_default();
        let value = HeaderValue::try_from(BASE64_STANDARD.encode(json));
        headers.insert(
            IDENTITY,
            value.unwrap_or_else(|_| HeaderValue::from_static("")),
        );
    }

    pub(crate) fn grant(&self) -> &Grant {
        &self.identity.grant
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.grant().role == AccessRole::Admin
    }

    /// Returns the stack that the caller is limited to.
    pub(crate) fn stack(&self) -> Option<&str> {
        self.grant().stack.as_deref()
    }

    /// Returns the images that the caller's builds and lookups are limited to.
    pub(crate) fn image_scope(&self) -> Option<StackScope> {
        let images = self.grant().allow.iter().filter_map(|allow| match allow {
            Allow::Image(repository) => Some(repository.clone()),
            _ => None,
        });
        let stack = self.stack()?;
        Some(StackScope {
            stack: Fork::rehearsed(stack).unwrap_or(stack).to_owned(),
            images: images.collect(),
            allows_metadata: self.grant().allow.contains(&Allow::Metadata),
        })
    }

    pub(crate) fn token_name(&self) -> Option<&str> {
        Some(&self.identity.token.as_ref()?.name)
    }

    pub(crate) fn token_id(&self) -> Option<Id<kind::Token>> {
        self.identity.token.as_ref()?.id.parse().ok()
    }

    pub(crate) fn login(&self) -> Option<[u8; 32]> {
        self.identity.token.as_ref()?.login
    }

    /// Returns `false` if the caller has used a login that its `token` no longer has.
    pub(crate) fn has_text_of(&self, token: &Token) -> bool {
        self.login().is_none_or(|digest| {
            token
                .extensions
                .logins
                .iter()
                .any(|own| own.digest == digest)
        })
    }

    pub(crate) fn expires_at(&self) -> Option<Timestamp> {
        self.identity.token.as_ref()?.expires_at
    }

    /// Returns whether the caller may see the service or task that has these labels.
    pub(crate) fn sees(&self, labels: &Map) -> bool {
        self.stack().is_none() || self.sees_stack(stack_of(labels))
    }

    /// Returns whether the caller may see the services of `stack`, or those without a stack.
    pub(crate) fn sees_stack(&self, stack: Option<&str>) -> bool {
        let (kind, name) = (ObjectKind::Service, "");
        let target = Target::Object(Object { kind, name, stack });
        self.authorize(Permission::Inspect, target).is_ok()
    }

    /// Returns whether the caller may see an object that stacks can share.
    pub(crate) fn sees_object(&self, kind: ObjectKind, name: &str, labels: &Map) -> bool {
        let stack = stack_of(labels);
        let target = Target::Object(Object { kind, name, stack });
        self.authorize(Permission::Inspect, target).is_ok()
    }

    /// Returns whether responses may contain environments, the content of configs, and the options of drivers.
    pub(crate) fn sees_secrets(&self) -> bool {
        access::sees_secrets(self.grant())
    }

    pub(crate) fn authorize(&self, permission: Permission, target: Target<'_>) -> ApiResult<()> {
        if let Some(failure) = &self.failure {
            return Err(ApiError::clone(failure));
        }
        let permission = match permission {
            Permission::Exec if self.only_probes() => Permission::Deploy,
            other => other,
        };
        access::decide(self.grant(), permission, target)?;

        let stack = match target {
            Target::Object(object) => object.stack,
            Target::Own | Target::Cluster => self.stack(),
        };
        if let (Some(stack), Some(state)) = (stack, self.state())
            && let Some(fork) = state.fork_of(stack)
        {
            forks::check_use(self.grant(), self.token_name().unwrap_or_default(), fork)?;
        }
        Ok(())
    }

    /// Fails if the caller's token is not in `state`. The manager that authenticated the caller may have missed the revocation.
    pub(in crate::server) fn check_revocation(&self, state: &State) -> ApiResult<()> {
        let (Some(_), None) = (&self.identity.token, self.followed()) else {
            return Ok(());
        };
        self.token_id()
            .and_then(|id| state.get(id))
            .filter(|token| self.has_text_of(token))
            .ok_or(Denial::UnknownToken)?;
        Ok(())
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> ApiResult<Self> {
        let caller = parts.extensions.get::<Self>().cloned();
        caller.ok_or_else(|| Denial::NoToken.into())
    }
}

impl From<Denial> for ApiError {
    fn from(denial: Denial) -> Self {
        let status = if denial.is_unauthenticated() {
            StatusCode::UNAUTHORIZED
        } else {
            StatusCode::FORBIDDEN
        };
        Self::new(status, denial.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(identity: &'static str) -> HeaderMap {
        let pairs = [
            (header::AUTHORIZATION, HeaderValue::from_static("Bearer x")),
            (IDENTITY, HeaderValue::from_static(identity)),
        ];
        pairs.into_iter().collect()
    }

    #[test]
    fn a_forwarded_request_carries_permissions_but_no_credentials() {
        let grant = Grant {
            role: AccessRole::Deploy,
            stack: Some("shop".to_owned()),
            allow: vec!["bind=/srv/ü".parse().unwrap()],
        };
        let mut sent = headers("from the client");
        Caller::new(Origin::Client, grant.clone()).sign(&mut sent);
        assert_eq!(sent.len(), 1);
        assert_eq!(Caller::forwarded(&sent).unwrap().grant(), &grant);

        Caller::new(Origin::Client, Grant::ADMIN).sign(&mut sent);
        assert!(sent.is_empty());
    }

    #[test]
    fn a_forwarded_request_with_a_malformed_identity_header_is_denied() {
        for identity in ["", "!", "e30="] {
            let caller = Caller::forwarded(&headers(identity)).unwrap();
            assert!(caller.authorize(Permission::Inspect, Target::Own).is_err());
        }
    }
}
