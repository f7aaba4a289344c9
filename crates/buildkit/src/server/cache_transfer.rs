//! `--cache-from` and `--cache-to`: parses the locations of caches, and exports the steps of a build.

use std::{collections::HashMap, sync::Arc};

use serde::Deserialize;
use shoal_build::{Built, CacheSource};
use shoal_engine::image::{Digest, Reference};
use shoal_types::text::error_chain;

use super::{
    cache_directory::CacheDirectory,
    progress::{InternalStep, Progress},
    session::Session,
    state::Server,
};
use crate::{
    grpc::Status,
    messages::{SolveRequest, TypedAttributes},
    protocol,
};

/// The maximum number of caches that one build imports, and that it exports.
const CACHES_MAX: usize = 64;

/// An element of the option `cache-imports`.
#[derive(Debug, Deserialize)]
pub(super) struct Import {
    #[serde(rename = "Type")]
    kind: String,
    #[serde(rename = "Attrs", default)]
    location: Option<Location>,
}

/// The attributes that Shoal uses. Those of other cache types can contain credentials.
#[derive(Debug, Deserialize)]
struct Location {
    #[serde(rename = "ref")]
    reference: Option<String>,
    src: Option<String>,
    digest: Option<String>,
}

impl Import {
    pub(super) fn parse_list(json: &str) -> Result<Vec<Self>, Status> {
        let all: Vec<Self> = serde_json::from_str(json).map_err(|_| {
            Status::invalid("invalid value for cache-imports: expected a JSON list")
        })?;
        check_count(all.len(), "--cache-from")?;
        Ok(all)
    }

    /// Returns `None` for a cache that cannot be used. That is a cache miss, and the client gets a warning.
    pub(super) fn source(
        &self,
        session: Option<&Arc<Session>>,
        progress: &Progress,
    ) -> Option<CacheSource> {
        let location = self.location.as_ref();
        match self.kind.as_str() {
            "registry" => Some(CacheSource::Reference(location?.reference.clone()?)),
            "local" => {
                let path = location?.src.clone()?;
                let manifest: Digest = location?.digest.as_ref()?.parse().ok()?;
                let directory = CacheDirectory {
                    session: session?.clone(),
                    path: path.clone(),
                };
                let blobs = Arc::new(directory);
                Some(CacheSource::Directory {
                    path,
                    manifest,
                    blobs,
                })
            }
            "inline" => None,
            kind => {
                progress.warn(&unsupported(kind, "--cache-from"));
                None
            }
        }
    }
}

fn unsupported(kind: &str, flag: &str) -> String {
    format!("{flag} type={kind} has no effect: use type=registry or type=local")
}

fn check_count(count: usize, flag: &str) -> Result<(), Status> {
    if count > CACHES_MAX {
        return Err(Status::invalid(format!(
            "too many caches in {flag}: the limit is {CACHES_MAX}"
        )));
    }
    Ok(())
}

enum Destination {
    Registry(Reference),
    Directory(String),
}

pub(super) struct Export {
    destination: Destination,
    all_stages: bool,
    ignores_errors: bool,
}

impl Export {
    /// Parses the cache exports of a request, and warns about unsupported types.
    pub(super) fn parse_all(
        server: &Server,
        request: &SolveRequest,
        progress: &Arc<Progress>,
    ) -> Result<Vec<Self>, Status> {
        let mut all = Vec::new();
        for given in request.cache.iter().flat_map(|cache| &cache.exports) {
            if given.kind == "registry" {
                server.require_admin("push a build cache")?;
            }
            match given.kind.as_str() {
                // Every image records the steps of its last stage.
                "inline" => {}
                "registry" | "local" => all.push(Self::parse(given)?),
                kind => {
                    // Clients show a warning only below a step, and none has started yet.
                    let warning = format!("WARNING: {}", unsupported(kind, "--cache-to"));
                    progress.start(&warning).finish(Ok(()))?;
                }
            }
        }
        check_count(all.len(), "--cache-to")?;
        let is_directory = |export: &&Self| matches!(export.destination, Destination::Directory(_));
        // The response has room for the manifest of only one.
        if all.iter().filter(is_directory).count() > 1 {
            return Err(Status::invalid(
                "--cache-to accepts only one cache of type=local",
            ));
        }
        Ok(all)
    }

    fn parse(given: &TypedAttributes) -> Result<Self, Status> {
        let invalid = |problem: &str| Status::invalid(format!("invalid --cache-to: {problem}"));
        let attribute = |name: &str| given.attributes.get(name).map_or("", String::as_str);
        let destination = match (given.kind.as_str(), attribute("dest")) {
            ("local", "") => return Err(invalid("type=local needs dest=DIRECTORY")),
            ("local", path) => Destination::Directory(path.to_owned()),
            _ => match Reference::parse(attribute("ref")) {
                Ok(reference) if reference.digest().is_none() => Destination::Registry(reference),
                Ok(_) => return Err(invalid("ref must have a tag, not a digest")),
                Err(error) => return Err(invalid(&format!("ref: {error}"))),
            },
        };
        let all_stages = match attribute("mode") {
            "" | "min" => false,
            "max" => true,
            _ => return Err(invalid("mode must be min or max")),
        };
        Ok(Self {
            destination,
            all_stages,
            ignores_errors: given.flag("ignore-error") == Some(true),
        })
    }

    /// Exports the steps of `built`, and adds the manifest of a directory to `response`.
    pub(super) async fn run(
        &self,
        server: &Server,
        session: &str,
        built: &Built,
        progress: &Arc<Progress>,
        response: &mut HashMap<String, String>,
    ) -> Result<(), Status> {
        let name = match &self.destination {
            Destination::Registry(reference) => reference.familiar(),
            Destination::Directory(path) => path.clone(),
        };
        let step = progress.start(&format!("exporting cache to {name}"));
        let sent = self.send(server, session, built, &step, response).await;
        let failed = |status: Status| {
            Status::unknown(format!("failed to export the cache to {name}: {status}"))
        };
        match step.finish(sent.map_err(failed)) {
            Err(_) if self.ignores_errors => Ok(()),
            result => result,
        }
    }

    async fn send(
        &self,
        server: &Server,
        session: &str,
        built: &Built,
        step: &InternalStep,
        response: &mut HashMap<String, String>,
    ) -> Result<(), Status> {
        let store = built.layers();
        let cache = store.pack_cache(built.steps(self.all_stages)).await?;
        match &self.destination {
            Destination::Registry(reference) => {
                let credentials = server.sessions.credentials(session).await?;
                let auth = credentials.registry_login(reference.domain()).await;
                let pushed = store
                    .push_cache(&cache, reference, auth, step.transfers())
                    .await;
                pushed.map_err(|error| Status::unknown(error_chain(&error)))?;
            }
            Destination::Directory(path) => {
                let directory = CacheDirectory {
                    session: server.sessions.get(session).await?,
                    path: path.clone(),
                };
                for blob in cache.blobs.iter().chain([&cache.manifest]) {
                    directory
                        .write(blob, store.open_blob(&blob.digest)?)
                        .await?;
                }
                let manifest = serde_json::to_string(&cache.manifest).map_err(Status::unknown)?;
                response.insert(protocol::CACHE_MANIFEST.to_owned(), manifest);
            }
        }
        step.add_status(&format!("writing cache manifest {}", cache.manifest.digest));
        Ok(())
    }
}
