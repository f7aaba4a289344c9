//! Records changes, access to containers and denials in the audit log of the manager that receives the request.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use axum::{body::Body, extract::Request};
use http::{Method, StatusCode};
use serde::Deserialize;
use shoal_engine::clock::now;
use shoal_manager::{State, access::Target};
use shoal_types::object::kind;

use super::{
    audit_log::{AuditLog, LogFile},
    auth::{Caller, Origin, Permission},
};
use crate::{
    server::{
        backend::Backend,
        body,
        error::{ApiError, ApiResult},
        find,
        query::Query,
        route::Route,
    },
    wire::{AccessToken, AuditEntry, json},
};

/// The maximum length of an object's name in an entry, in characters.
const MAX_OBJECT: usize = 256;

/// The client of a connection. It is an extension of each request.
#[derive(Debug, Clone, Copy, Default)]
pub enum Peer {
    #[default]
    Unknown,
    /// The user ID of a client of a Unix socket.
    User(u32),
    Address(SocketAddr),
}

/// A request that is recorded when it is answered, if it is an action or gets denied.
pub(in crate::server) struct Record {
    log: Arc<AuditLog>,
    entry: AuditEntry,
    is_action: bool,
}

impl Record {
    /// Starts the record of a request. `reference` is the parameter in its path.
    ///
    /// A token's action is recorded before it has any effect, and refused if that fails. Clients without a token are never refused,
    /// so that an administrator can repair the node.
    pub(in crate::server) async fn begin(
        backend: &Backend,
        route: &Route,
        caller: &Caller,
        reference: String,
        request: &mut Request,
    ) -> ApiResult<Option<Self>> {
        let log = backend
            .audit_log
            .clone()
            .filter(|_| caller.origin == Origin::Client);
        let (Some(log), Some(control)) = (log, backend.membership.control()) else {
            return Ok(None);
        };
        let time = now().into();
        let is_audited = is_action(route);
        let is_action = is_audited && caller.authorize(route.permission, Target::Own).is_ok();
        // A client without a valid token must not cause a search of the state.
        let is_named = is_action || (is_audited && caller.token_name().is_some());
        let object = if is_action && reference.is_empty() {
            new_name(route, request).await?
        } else if is_named && !reference.is_empty() {
            stored_name(&control.local_state(), route, &reference).unwrap_or(reference)
        } else {
            reference
        };
        let (uid, address) = match request.extensions().get::<Peer>() {
            Some(Peer::User(uid)) => (Some(*uid), String::new()),
            Some(Peer::Address(address)) => (None, address.ip().to_canonical().to_string()),
            Some(Peer::Unknown) | None => (None, String::new()),
        };
        let entry = AuditEntry {
            id: format!("{:016x}", rand::random::<u64>()),
            time,
            node: backend.info.borrow().hostname.clone(),
            token: caller.token_name().unwrap_or_default().to_owned(),
            uid,
            address,
            action: format!("{} {}", route.method, route.path.replace('*', "")),
            object: recorded_name(&object),
            status: 0,
        };
        let must_precede = is_action && caller.token_name().is_some();
        if must_precede && !log.clone().append(LogFile::ACTIONS, entry.clone()).await {
            return Err(ApiError::unavailable(
                "this manager cannot write its audit log, so it refuses changes by tokens: check its disk, or use another manager",
            ));
        }
        Ok(Some(Self {
            log,
            entry,
            is_action,
        }))
    }

    /// Records the outcome. The request has had its effect, so its response does not wait for the write.
    pub(in crate::server) async fn finish(self, status: StatusCode) {
        let file = match status {
            _ if self.is_action => LogFile::ACTIONS,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => LogFile::DENIALS,
            _ => return,
        };
        let status = status.as_u16();
        let entry = AuditEntry {
            status,
            ..self.entry
        };
        self.log.enqueue(file, entry).await;
    }
}

/// Returns whether a route changes something, enters a container, or returns data that only administrators may read.
fn is_action(route: &Route) -> bool {
    let is_routine = matches!(
        route.path,
        "/audit"
            | "/swarm/check"
            | "/swarm/login"
            | "/swarm/team"
            | "/swarm/members/check"
            | "/swarm/tokens/use"
            | "/swarm/variables/check"
            | "/host-paths/check"
            | "/swarm/leases/{id}/renew"
            | "/swarm/stacks/{name}/fork/renewal"
            | "/swarm/stacks/{name}/checks"
            | "/containers/{id}/wait"
            | "/containers/{id}/resize"
            | "/exec/{id}/resize"
            | "/exec/{id}/json"
    );
    let is_sensitive = route.permission >= Permission::Exec && route.method != Method::HEAD;
    !is_routine && (is_sensitive || !route.method.is_safe())
}

/// Shortens a name, and hides a token or a URL that was given in its place. The URL of a webhook is a credential.
fn recorded_name(name: &str) -> String {
    let mut words = name.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    if name.contains("://") || words.any(|word| word.parse::<AccessToken>().is_ok()) {
        return "(hidden)".to_owned();
    }
    name.chars().take(MAX_OBJECT).collect()
}

/// Returns the name of the cluster object that `reference` selects. Clients usually send IDs.
fn stored_name(state: &State, route: &Route, reference: &str) -> Option<String> {
    let path = route.path.strip_prefix("/swarm").unwrap_or(route.path);
    let name = match path.split('/').nth(1)? {
        "services" => &find::service(state, reference).ok()?.spec.name,
        "networks" => &find::network(state, reference).ok()?.spec.name,
        "nodes" => &find::node(state, reference).ok()?.description.hostname,
        "secrets" => &find::named::<kind::Secret>(state, reference).ok()?.name,
        "configs" => &find::named::<kind::Config>(state, reference).ok()?.name,
        "tokens" => &find::named::<kind::Token>(state, reference).ok()?.name,
        "alerts" => &find::named::<kind::Alert>(state, reference).ok()?.name,
        "leases" => &find::named::<kind::Lease>(state, reference).ok()?.name,
        "containers" => {
            let task = state.tasks().find(|task| {
                let container = task.status.container.as_ref();
                container.is_some_and(|container| container.id.as_str() == reference)
            });
            return task.map(|task| task.name());
        }
        _ => return None,
    };
    Some(name.clone())
}

/// Returns the name of the object that a request creates. Nothing else of its body is recorded.
async fn new_name(route: &Route, request: &mut Request) -> ApiResult<String> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Named {
        #[serde(rename = "Name")]
        name: String,
    }
    let parameter = match route.path {
        "/containers/create" => "name",
        "/images/create" => "fromImage",
        "/build" => "t",
        "/swarm/variables/update" => "stack",
        path if path.ends_with("/create") && path != "/plugins/create" => {
            // These handlers buffer the body too.
            let bytes = body::read(std::mem::take(request.body_mut())).await?;
            let named = json::from_slice::<Named>(&bytes).unwrap_or_default();
            *request.body_mut() = Body::from(bytes);
            return Ok(named.name);
        }
        _ => return Ok(String::new()),
    };
    let query = Query::parse(request.uri().query().unwrap_or_default());
    Ok(query.text(parameter).to_owned())
}

/// Records a sign-in with the provider. `person` is empty if the provider has identified nobody.
pub(in crate::server) async fn record_sign_in(
    backend: &Backend,
    client: IpAddr,
    person: &str,
    status: StatusCode,
) {
    let Some(log) = backend.audit_log.clone() else {
        return;
    };
    let entry = AuditEntry {
        id: format!("{:016x}", rand::random::<u64>()),
        time: now().into(),
        node: backend.info.borrow().hostname.clone(),
        token: person.to_owned(),
        address: client.to_canonical().to_string(),
        action: "SIGN IN".to_owned(),
        ..AuditEntry::default()
    };
    Record {
        log,
        entry,
        is_action: status.is_success(),
    }
    .finish(status)
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_hides_object_names_that_look_like_tokens_or_urls() {
        let token = format!("shoal_{}_{}", "a".repeat(64), "b".repeat(40));
        for name in [
            token.clone(),
            format!("Bearer {token}\n"),
            "https://hooks.example.com/key".to_owned(),
        ] {
            assert_eq!(recorded_name(&name), "(hidden)");
        }
        for name in ["shoal_web", "registry.example.com:5000/shop/web:1"] {
            assert_eq!(recorded_name(name), name);
        }
    }
}
