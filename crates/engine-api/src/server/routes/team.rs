//! The web page's host name, the provider and the members. Docker lacks these endpoints.

use axum::extract::Path;
use shoal_engine::clock::now;
use shoal_manager::{
    State,
    access::{leavers, team},
};
use shoal_oidc::Flow;
use shoal_types::object::{
    Grant, kind,
    team::{Creator, Member, Provider},
};

use super::{deployment_history::person, tokens};
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult, invalid},
        query::Query,
    },
    wire,
};

const MAX_SETTING: usize = 1024;
const MAX_ROOTS: usize = 64 << 10;

pub(crate) async fn inspect(backend: Backend) -> ApiResult<Json<wire::Team>> {
    let state = backend.manager()?.state().await?;
    let team = state.team().ok_or_else(ApiError::no_swarm)?;

    let row = |name: &str, grant| {
        let known = state
            .get_by_name::<kind::Token>(name)
            .map(|token| &token.extensions);
        let logins = known.iter().flat_map(|own| &own.logins);
        wire::Member {
            spec: spec(name, grant),
            logins: logins.filter(|login| now() < login.expires_at).count() as u64,
            used_at: wire::Time(known.and_then(|own| own.used_at)),
            ..wire::Member::default()
        }
    };
    let members = team.members.iter().map(|(name, member)| wire::Member {
        creator: member.creator.name().to_owned(),
        ..row(name, &member.grant)
    });
    let others = team::people(&state).filter(|(token, _)| !team.members.contains_key(&token.name));
    let others = others.map(|(token, person)| {
        let mut member = row(&token.name, &token.body.grant);
        member.groups.extend(person.groups.iter().cloned());
        if !team::is_current(&state, token) {
            "none".clone_into(&mut member.spec.role);
        }
        member
    });
    let mut members: Vec<_> = members.chain(others).collect();
    members.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));

    Ok(Json(wire::Team {
        page: team.page.clone().map(|page| wire::PageSpec {
            host: page.host,
            certificate: page.cert.unwrap_or_default(),
        }),
        provider: team.provider.clone().map(|own| wire::ProviderSpec {
            issuer: own.issuer,
            client_id: own.client_id,
            roots: own.roots,
            scopes: own.scopes,
            groups_claim: own.groups_claim,
            ..wire::ProviderSpec::default()
        }),
        members,
        removed: team.removed.keys().cloned().collect(),
    }))
}

fn spec(name: &str, grant: &Grant) -> wire::MemberSpec {
    wire::MemberSpec {
        name: name.to_owned(),
        role: grant.role.to_string(),
        stack: grant.stack.clone().unwrap_or_default(),
        allow: grant.allow.iter().map(ToString::to_string).collect(),
    }
}

pub(crate) async fn set_page(backend: Backend, Json(page): Json<wire::PageSpec>) -> ApiResult<()> {
    Ok(Box::pin(backend.manager()?.set_page(&page.host, &page.certificate)).await?)
}

pub(crate) async fn remove_page(backend: Backend) -> ApiResult<()> {
    Ok(backend
        .manager()?
        .update_team(&|team| {
            team.page = None;
            Ok(())
        })
        .await?)
}

pub(crate) async fn set_provider(
    backend: Backend,
    Json(spec): Json<wire::ProviderSpec>,
) -> ApiResult<()> {
    let provider = provider(spec)?;
    let state = backend.manager()?.basis().await?;
    let page = state.page_route().ok_or_else(|| {
        ApiError::bad_request("the page needs a host name first: run shoal team enable HOST")
    })?;

    let checked = Box::pin(async {
        Flow::discover(&provider, &page.host)
            .await?
            .check_client()
            .await
    });
    checked
        .await
        .map_err(|error| ApiError::bad_request(format!("{error}. Nothing was changed")))?;
    store_provider(&backend, Some(provider)).await
}

pub(crate) async fn remove_provider(backend: Backend) -> ApiResult<()> {
    store_provider(&backend, None).await
}

async fn store_provider(backend: &Backend, provider: Option<Provider>) -> ApiResult<()> {
    Ok(backend
        .manager()?
        .update_team(&|team| {
            team.provider.clone_from(&provider);
            Ok(())
        })
        .await?)
}

fn provider(mut spec: wire::ProviderSpec) -> ApiResult<Provider> {
    if spec.groups_claim.is_empty() {
        "groups".clone_into(&mut spec.groups_claim);
    }
    spec.scopes
        .retain(|scope| !matches!(scope.as_str(), "" | "openid" | "email"));

    let scopes = format!("openid {}", spec.scopes.join(" "));
    for (field, text) in [
        ("Issuer", &spec.issuer),
        ("ClientID", &spec.client_id),
        ("ClientSecret", &spec.client_secret.0),
        ("Scopes", &scopes),
        ("GroupsClaim", &spec.groups_claim),
    ] {
        if !(1..=MAX_SETTING).contains(&text.len()) || text.contains(char::is_control) {
            let problem = format!("expected one line of 1 to {MAX_SETTING} bytes");
            return Err(invalid(field, problem));
        }
    }
    if spec.roots.len() > MAX_ROOTS || spec.roots.contains("PRIVATE KEY") {
        let problem = "expected at most 64 KiB of certificates, without a key";
        return Err(invalid("Roots", problem));
    }

    Ok(Provider {
        issuer: spec.issuer,
        client_id: spec.client_id,
        client_secret: spec.client_secret,
        roots: spec.roots,
        scopes: spec.scopes,
        groups_claim: spec.groups_claim,
    })
}

/// Returns the stored name of the member, its entry, and the effects of storing that.
fn addition(
    state: &State,
    asked: &wire::MemberSpec,
    creator: Creator,
) -> ApiResult<(String, Member, wire::MemberChange)> {
    let name = team::member_name(&asked.name)?;
    let member = Member {
        grant: tokens::parse_grant(&asked.role, &asked.stack, &asked.allow)?,
        creator,
    };
    let old = state.team().ok_or_else(ApiError::no_swarm)?;
    let mut new = old.clone();
    team::add(&mut new, &name, &member, true)?;

    let access = |grant| spec(&name, grant).access();
    let earlier = old
        .members
        .get(&name)
        .map(|own| &own.grant)
        .or_else(|| Some(&state.get_by_name::<kind::Token>(&name)?.body.grant));
    let mut changes = vec![format!("give {name} {}", access(&member.grant))];
    changes.extend(
        earlier
            .filter(|grant| **grant != member.grant)
            .map(|grant| format!("  instead of {}", access(grant))),
    );
    for token in team::affected(state, &new) {
        changes.push(format!(
            "end the logins and shells of {}, who must sign in again",
            token.name
        ));
    }

    let unknown = member
        .grant
        .stacks()
        .filter(|stack| !stack.ends_with('*') && state.services_in_stack(stack).next().is_none());
    changes.extend(unknown.map(|stack| format!("WARNING: the project {stack} does not exist yet")));
    if old.provider.is_none() {
        changes.push("WARNING: nobody can sign in until you run shoal team provider".to_owned());
    }
    Ok((
        name,
        member,
        wire::MemberChange {
            changes,
            leftovers: Vec::new(),
        },
    ))
}

pub(crate) async fn check(
    backend: Backend,
    Json(asked): Json<wire::MemberSpec>,
) -> ApiResult<Json<wire::MemberChange>> {
    let state = backend.manager()?.basis().await?;
    Ok(Json(addition(&state, &asked, Creator::default())?.2))
}

pub(crate) async fn add(
    backend: Backend,
    caller: Caller,
    query: Query,
    Json(asked): Json<wire::MemberSpec>,
) -> ApiResult<Json<wire::MemberChange>> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let (name, member, effects) = addition(
        &state,
        &asked,
        tokens::creator(&state, &caller, query.text("user"))?,
    )?;

    manager
        .update_team(&|own| team::add(own, &name, &member, query.flag("replace")))
        .await?;

    let by = person(&caller, query.text("user"));
    let earlier = grant_of(&state, &name);
    if let Some(old) = earlier
        .as_ref()
        .filter(|old| old.stack != member.grant.stack)
    {
        let text = format!("the projects of {name} have changed");
        manager.note_access(old, &by, &text).await;
    }
    if earlier.as_ref() != Some(&member.grant) {
        let text = format!("{name} has got the role {}", member.grant.role.as_str());
        manager.note_access(&member.grant, &by, &text).await;
    }
    Ok(Json(effects))
}

pub(crate) async fn removal(
    backend: Backend,
    Path(name): Path<String>,
) -> ApiResult<Json<wire::MemberChange>> {
    let state = backend.manager()?.basis().await?;
    let leavers::Departure { changes, leftovers } =
        leavers::describe(&state, &team::member_name(&name).unwrap_or(name))?;
    Ok(Json(wire::MemberChange { changes, leftovers }))
}

/// Returns the access of the member or token `name`.
fn grant_of(state: &shoal_manager::State, name: &str) -> Option<shoal_types::object::Grant> {
    let member = state.team().and_then(|own| own.members.get(name));
    let token = || Some(&state.get_by_name::<kind::Token>(name)?.body.grant);
    member.map(|own| &own.grant).or_else(token).cloned()
}

pub(crate) async fn remove(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::MemberChange>> {
    let effects = removal(backend.clone(), Path(name.clone())).await?;
    let (manager, name) = (backend.manager()?, team::member_name(&name).unwrap_or(name));
    let grant = grant_of(&manager.local_state(), &name);
    manager.remove_member(&name).await?;

    if let Some(grant) = grant {
        let by = person(&caller, query.text("user"));
        manager
            .note_access(&grant, &by, &format!("{name} was removed"))
            .await;
    }
    Ok(effects)
}
