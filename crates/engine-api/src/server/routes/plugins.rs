//! Installed plugins of the node.

use std::time::Duration;

use axum::{body::Body, extract::Path, response::Response};
use http::{HeaderMap, HeaderValue, StatusCode};
use shoal_engine::{
    EngineError,
    image::{Reference, RemotePlugin},
    plugins::{Config, Plugin, PluginCommand, Privilege},
};
use shoal_types::text::error_chain;
use tokio::time;

use super::images::transfer::{credentials, push_error};
use crate::server::{
    backend::Backend,
    body::{Json, reader},
    engine_errors::pull_error,
    error::{ApiError, ApiResult},
    progress::progress,
    query::Query,
    stream,
};

/// The longest time in seconds that `enable` may wait for a plugin.
const TIMEOUT_LIMIT: u64 = 3600;
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn list(backend: Backend, query: Query) -> ApiResult<Json<Vec<Plugin>>> {
    let filters = query.filters(&["capability", "enabled"])?;
    let enabled = filters.flag("enabled")?;
    let mut plugins = backend.engine.plugins();
    plugins.retain(|plugin| {
        let mut kinds = plugin.config.kinds().into_iter();
        kinds.any(|kind| filters.exact("capability", &kind.name().to_lowercase()))
            && enabled.is_none_or(|wanted| wanted == plugin.enabled)
    });
    Ok(Json(plugins))
}

pub(crate) async fn inspect(backend: Backend, Path(name): Path<String>) -> ApiResult<Json<Plugin>> {
    let plugin = backend.engine.plugin(&name);
    Ok(Json(plugin.map_err(|error| about(&name, error))?))
}

/// Adds the details for clients to an error about the plugin `name`.
fn about(name: &str, error: EngineError) -> ApiError {
    match error {
        EngineError::Missing(_) => ApiError::from(error).with_object("plugin", name),
        _ => error.into(),
    }
}

pub(crate) async fn privileges(
    backend: Backend,
    query: Query,
    headers: HeaderMap,
) -> ApiResult<Json<Vec<Privilege>>> {
    let remote = find(&backend, &query, &headers).await?;
    let config = Config::parse(&remote.config);
    let config = config.map_err(|error| ApiError::bad_request(error_chain(&error)))?;
    Ok(Json(config.privileges()))
}

async fn find(backend: &Backend, query: &Query, headers: &HeaderMap) -> ApiResult<RemotePlugin> {
    let remote = query.text("remote");
    let found = backend
        .engine
        .images()
        .find_plugin(remote, credentials(headers));
    found.await.map_err(|error| pull_error(remote, error))
}

/// Installs a plugin. The body lists the privileges that the user has granted.
pub(crate) async fn pull(
    backend: Backend,
    query: Query,
    headers: HeaderMap,
    Json(granted): Json<Option<Vec<Privilege>>>,
) -> ApiResult<Response> {
    let name = local_name(query.text("name"), query.text("remote"))?;
    let header = HeaderValue::from_str(&name);
    let remote = find(&backend, &query, &headers).await?;
    let (sink, lines) = progress();
    let work = async move {
        let granted = granted.unwrap_or_default();
        let installed = backend
            .engine
            .install_plugin(name.clone(), &remote, &granted, &sink);
        installed.await?;
        backend.journal.note(
            "plugin",
            "pull",
            &remote.reference.familiar(),
            [("name", name.as_str())],
        );
        Ok(Vec::new())
    };
    let mut response = stream::with_progress(lines, work).await?;
    if let Ok(name) = header {
        response.headers_mut().insert("docker-plugin-name", name);
    }
    Ok(response)
}

/// Installs a plugin from an archive of `config.json` and `rootfs`.
pub(crate) async fn create(backend: Backend, query: Query, body: Body) -> ApiResult<StatusCode> {
    let name = local_name(query.text("name"), "")?;
    backend
        .engine
        .create_plugin(name.clone(), reader(body))
        .await?;
    note(&backend, "create", &backend.engine.plugin(&name)?);
    Ok(StatusCode::NO_CONTENT)
}

/// Replaces the files of a disabled plugin. The body lists the privileges that the user has granted.
pub(crate) async fn upgrade(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
    headers: HeaderMap,
    Json(granted): Json<Option<Vec<Privilege>>>,
) -> ApiResult<Response> {
    let plugin = backend
        .engine
        .plugin(&name)
        .map_err(|error| about(&name, error))?;
    let remote = find(&backend, &query, &headers).await?;
    let (sink, lines) = progress();
    let work = async move {
        let (id, granted) = (plugin.id.as_str(), granted.unwrap_or_default());
        backend
            .engine
            .upgrade_plugin(id, &remote, &granted, &sink)
            .await?;
        note(&backend, "upgrade", &plugin);
        Ok(Vec::new())
    };
    stream::with_progress(lines, work).await
}

pub(crate) async fn push(
    backend: Backend,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> ApiResult<Response> {
    let plugin = backend
        .engine
        .plugin(&name)
        .map_err(|error| about(&name, error))?;
    let (sink, lines) = progress();
    let work = async move {
        let pushed = backend
            .engine
            .push_plugin(plugin.id.as_str(), credentials(&headers), sink);
        pushed.await?.map_err(|error| push_error(&error))?;
        note(&backend, "push", &plugin);
        Ok(Vec::new())
    };
    stream::with_progress(lines, work).await
}

/// Returns the name of a new plugin: its alias or else its remote name, with a tag and without a digest.
fn local_name(alias: &str, remote: &str) -> ApiResult<String> {
    let parsed = Reference::parse(if alias.is_empty() { remote } else { alias });
    let parsed = parsed.map_err(|error| ApiError::bad_request(error.to_string()))?;
    if !alias.is_empty() && parsed.digest().is_some() {
        return Err(ApiError::bad_request(
            "the name of a plugin must not have a digest",
        ));
    }
    let name = parsed.familiar_name();
    // The built-in volume driver has the name of a log driver too.
    if shoal_types::spec::LogDriver::NAMES.contains(&name.as_str()) {
        return Err(ApiError::bad_request(format!(
            "{name} is a built-in driver: choose another name with --alias"
        )));
    }
    Ok(format!("{name}:{}", parsed.tag().unwrap_or("latest")))
}

pub(crate) async fn enable(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<()> {
    let timeout = match (query.text("timeout"), query.text("timeout").parse()) {
        ("", _) | (_, Ok(0)) => None,
        (_, Ok(seconds @ 1..=TIMEOUT_LIMIT)) => Some(Duration::from_secs(seconds)),
        _ => {
            let message = format!("timeout must be a number of seconds from 0 to {TIMEOUT_LIMIT}");
            return Err(ApiError::bad_request(message));
        }
    };
    change(&backend, &name, "enable", PluginCommand::Enable { timeout }).await?;
    // After the timeout, the plugin is enabled all the same.
    let _ = time::timeout(REPORT_TIMEOUT, until_reported(&backend, &name)).await;
    Ok(())
}

/// Waits until this manager's state has the plugin, because the next command may create a service that needs it.
async fn until_reported(backend: &Backend, name: &str) -> Option<()> {
    let (node, control) = (backend.managed_swarm().ok()?.node, backend.manager().ok()?);
    let name = backend.engine.plugin(name).ok()?.name;
    loop {
        let state = control.local_state();
        if state
            .node(&node)?
            .description
            .plugins
            .iter()
            .any(|(_, own)| *own == name)
        {
            return Some(());
        }
        time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) async fn disable(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<()> {
    let force = query.flag("force");
    change(&backend, &name, "disable", PluginCommand::Disable { force }).await
}

pub(crate) async fn remove(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<()> {
    let force = query.flag("force");
    change(&backend, &name, "remove", PluginCommand::Remove { force }).await
}

pub(crate) async fn set(
    backend: Backend,
    Path(name): Path<String>,
    Json(settings): Json<Vec<String>>,
) -> ApiResult<StatusCode> {
    change(&backend, &name, "set", PluginCommand::Set(settings)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Executes a command, and records it as the event `action`.
async fn change(
    backend: &Backend,
    name: &str,
    action: &str,
    command: PluginCommand,
) -> ApiResult<()> {
    let changed = backend.engine.change_plugin(name, command).await;
    note(
        backend,
        action,
        &changed.map_err(|error| about(name, error))?,
    );
    Ok(())
}

fn note(backend: &Backend, action: &str, plugin: &Plugin) {
    backend.journal.note(
        "plugin",
        action,
        plugin.id.as_str(),
        [("name", plugin.name.as_str())],
    );
}
