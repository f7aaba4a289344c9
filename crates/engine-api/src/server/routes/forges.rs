//! The connected forges. See [`shoal_manager::projects::forge`].

use shoal_manager::{
    State,
    projects::{follow, forge::followers},
};
use shoal_types::{forge::ForgeAccount, git::GitSource};

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiResult, invalid},
        query::Query,
    },
    wire,
};

const MAX_TOKEN: usize = 4096;

pub(crate) async fn list(backend: Backend) -> ApiResult<Json<Vec<wire::Forge>>> {
    let state = backend.manager()?.state().await?;
    Ok(Json(
        follow::forges(&state)
            .iter()
            .map(|own| show(&state, own))
            .collect(),
    ))
}

pub(crate) async fn add(
    backend: Backend,
    Json(spec): Json<wire::ForgeSpec>,
) -> ApiResult<Json<wire::Forge>> {
    let url = address(&spec.url)?;
    if url.starts_with("http://") && !spec.insecure {
        return Err(invalid(
            "URL",
            "the token would be sent unencrypted: use https://, or pass --insecure",
        ));
    }
    let kind = Some(spec.kind)
        .filter(|name| !name.is_empty())
        .map(|name| name.to_lowercase().parse());
    let kind = kind
        .transpose()
        .map_err(|_| invalid("Kind", "expected github, gitlab, gitea or forgejo"))?;
    let token = &spec.token.0;
    if !(1..=MAX_TOKEN).contains(&token.len()) || !token.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Err(invalid(
            "Token",
            format!("pass only the token, as one word of at most {MAX_TOKEN} bytes"),
        ));
    }

    let manager = backend.manager()?;
    let account = Box::pin(manager.add_forge(url, kind, spec.token)).await?;
    Ok(Json(show(&manager.local_state(), &account)))
}

pub(crate) async fn remove(backend: Backend, query: Query) -> ApiResult<()> {
    let url = address(query.text("url"))?;
    Ok(Box::pin(backend.manager()?.remove_forge(&url)).await?)
}

/// Returns the stored form of a web address. No error quotes it, because it may contain a token.
fn address(text: &str) -> ApiResult<String> {
    let text = text.trim().trim_end_matches('/');
    let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
    let (server, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let server = server.to_lowercase();

    // These have no path, so one that was pasted names a repository.
    let is_hosted = ["github.com", "gitlab.com", "codeberg.org"].contains(&server.as_str());
    let url = format!("{scheme}://{server}{}", if is_hosted { "" } else { path });
    let is_valid = matches!(scheme, "http" | "https")
        && !url.contains('#')
        && format!("{url}/team/shop").parse::<GitSource>().is_ok();
    is_valid.then_some(url).ok_or_else(|| {
        invalid(
            "URL",
            "pass the forge's web address without a login, such as https://github.com",
        )
    })
}

fn show(state: &State, forge: &ForgeAccount) -> wire::Forge {
    wire::Forge {
        url: forge.url.clone(),
        kind: <&str>::from(forge.kind).to_owned(),
        login: forge.login.clone(),
        projects: followers(state, forge)
            .map(|(name, _)| name.to_owned())
            .collect(),
    }
}
