//! `moby.buildkit.v1.frontend.LLBBridge`: reads the Dockerfile and builds what it says.

use std::{collections::HashMap, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use prost::Message as _;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use shoal_build::{
    BuildError, Checked, Context, IGNORE_FILE, Request, parse::is_own_syntax, pattern::Ignored,
    read_dockerfile, read_ignored,
};
use shoal_engine::image::Platform;

use super::{
    control::HOST_NETWORK,
    grpc::Status,
    lent::{UPLOADS, git_access},
    messages::{
        self, Any, BuildResult, Capability, Definition, Empty, FrontendRequest, FrontendResponse,
        Input, Operation, Origin, PongResponse, Reference, RpcStatus,
    },
    older::UPLOAD,
    options::{LINT, Options, refused},
    progress::QUOTED_MAX,
    session::Lender,
};
use crate::server::{Engine, routes::build::own};

/// The front end for Dockerfiles.
const DOCKERFILE: &str = "dockerfile.v0";
/// Before the id of something that was built.
const RESULT: &str = "shoal-result://";
/// Without `return`, clients end a build in an older way and wait for ever.
const CAPABILITIES: [&str; 6] = [
    "readfile",
    "statfile",
    "return",
    "proto.refarray",
    "gateway.evaluate",
    "reference.output",
];

/// Pruning by free space, several outputs, and what clients put into the graph of a context that is elsewhere (see `remote`).
const OF_SOLVER: [&str; 15] = [
    "gc.freespacefilter",
    "exporter.multiple",
    "constraints",
    "platform",
    "meta.description",
    "file.base",
    "source.http",
    "source.git",
    "source.git.fullurl",
    "source.git.httpauth",
    "source.git.keepgitdir",
    "source.git.knownsshhosts",
    "source.git.mountsshsock",
    "source.git.subdir",
    "source.git.checksum",
];

pub(super) fn pong() -> PongResponse {
    let capability = |id: &str| Capability {
        id: id.to_owned(),
        enabled: true,
    };
    PongResponse {
        frontend: CAPABILITIES.into_iter().map(capability).collect(),
        solver: OF_SOLVER.into_iter().map(capability).collect(),
    }
}

pub(super) async fn solve(
    engine: &Engine,
    build: &str,
    request: FrontendRequest,
) -> Result<FrontendResponse, Status> {
    if request.frontend.is_empty()
        && let Some(graph) = request.definition
    {
        return super::remote::solve(engine, build, graph).await;
    }
    // With `BUILDKIT_SYNTAX`, clients ask for the image that reads Dockerfiles.
    let image = request.options.get("source");
    if request.frontend != DOCKERFILE && !image.is_some_and(|image| is_own_syntax(image)) {
        return Err(refused(&format!("the front end {:?}", request.frontend)));
    }
    let own = own(engine).map_err(|error| Status::new(Status::UNAVAILABLE, error.message))?;
    let mut options = Options::read(&request.options)?;
    for (name, input) in options.inputs.drain() {
        let found = request.inputs.get(&input).and_then(result_of);
        let found = found.and_then(|id| engine.kit.builds.built(&id));
        let missing = || {
            let text =
                format!("the build that the context {name} stands for is not there any more");
            Status::new(Status::NOT_FOUND, text)
        };
        let context = Context::Built(found.ok_or_else(missing)?);
        options.request.contexts.insert(name, context);
    }
    if request.inputs.contains_key("context") && options.remote.is_empty() {
        return Err(refused(
            "bake from a URL with a context below its top (clone it first)",
        ));
    }
    let running = engine.kit.builds.get(build);
    let asked = running.asked().await?;
    for name in &options.unknown {
        running
            .progress
            .warn(&format!("the build option {name} has no effect"));
    }
    let sessions = &engine.kit.sessions;
    let mut shared = HashMap::new();
    for (directory, session) in &options.sessions {
        shared.insert(directory.clone(), sessions.get(session).await?);
    }
    let lent = match asked.session.as_str() {
        "" => None,
        session => Some(sessions.get(session).await?),
    };
    let images = own.images();
    let uploads = format!("http://{UPLOADS}/");
    let mut is_filtered = options.filters_archive;
    let remote = match options.remote.as_str() {
        "" => None,
        url if url.starts_with(&uploads) => {
            let step = "[internal] load remote build context from client";
            let step = running.progress.internal(step);
            let lent = sessions.get(&asked.session).await?;
            let files = lent.files(&url[uploads.len()..], images).await;
            step.end(files.as_ref().err().map(String::as_str));
            let files = files.map_err(|problem| Status::new(Status::UNKNOWN, problem));
            Some(Arc::new(files?))
        }
        uploaded if uploaded.starts_with(UPLOAD) => {
            let step = "[internal] load remote build context from client";
            let step = running.progress.internal(step);
            let files = engine.kit.uploads.take(build).await;
            step.end(files.as_ref().err().map(String::as_str));
            Some(files.map_err(|problem| Status::new(Status::UNKNOWN, problem))?)
        }
        url => {
            is_filtered = true;
            let shown = shoal_build::without_login(url);
            let step = running
                .progress
                .internal(&format!("[internal] load remote build context {shown}"));
            let access = git_access(lent.as_ref(), url, &options.request.args).await;
            let files =
                shoal_build::remote_context(images, url, &options.dockerfile, &access).await;
            step.end(files.as_ref().err().map(String::as_str));
            let files = files.map_err(|problem| Status::new(Status::UNKNOWN, problem));
            Some(Arc::new(files?))
        }
    };
    let mut lender = Lender {
        remote,
        lends_dockerfile: options.lends_dockerfile,
        lent,
        shared,
        images: images.clone(),
        progress: running.progress.clone(),
        contexts: options.directories,
        known: engine.kit.contexts.clone(),
    };
    let name = options.dockerfile;
    let (text, ignored) = read(&lender, &name).await?;
    // The Dockerfile and the list itself were spared until they were read.
    if is_filtered && let Some(files) = lender.remote.take() {
        lender.remote = Some(match Arc::try_unwrap(files) {
            Ok(files) => {
                let left = shoal_build::leave_out(files, ignored.clone(), Vec::new()).await;
                Arc::new(left.map_err(|error| Status::new(Status::UNKNOWN, error.to_string()))?)
            }
            Err(shared) => shared,
        });
    }
    let request = Request {
        dockerfile: text.clone(),
        ignored,
        allows_host_network: asked.entitlements.iter().any(|name| name == HOST_NETWORK),
        rewrites_times: asked.exporters.iter().any(|exporter| {
            let wish = exporter.attributes.get("rewrite-timestamp");
            wish.is_some_and(|wish| matches!(wish.as_str(), "" | "1" | "true"))
        }),
        ..options.request
    };
    if options.question == LINT {
        let checked = shoal_build::check_for(&own, Arc::new(request)).await;
        let checked = checked.map_err(|error| located(&error, &name, &text))?;
        return Ok(told(&checked, &name, &text));
    }
    let built = shoal_build::build(&own, request, Arc::new(lender)).await;
    let built = built.map_err(|error| located(&error, &name, &text))?;
    if !built.unused_args.is_empty() {
        let names = built.unused_args.join(" ");
        running.progress.warn(&format!(
            "One or more build-args [{names}] were not consumed"
        ));
    }
    let id = built.id.to_string();
    let configuration = built.configuration().to_vec();
    running.keep(Arc::new(built));
    Ok(FrontendResponse {
        result: Some(BuildResult {
            reference: Some(Reference {
                definition: Some(definition(&id)),
                id,
            }),
            metadata: HashMap::from([("containerimage.config".to_owned(), configuration)]),
        }),
    })
}

/// Warnings as the answer to a question (`frontend/subrequests/lint`).
fn told(checked: &Checked, name: &str, text: &str) -> FrontendResponse {
    let warnings = checked.warnings.iter().map(|warning| {
        let range = json!({
            "start": {"line": warning.lines.first},
            "end": {"line": warning.lines.last},
        });
        json!({
            "ruleName": warning.rule.name,
            "description": warning.rule.about,
            "url": warning.rule.url(),
            "detail": warning.text,
            "location": {"ranges": [range]},
        })
    });
    let source = json!({
        "filename": name,
        "language": "Dockerfile",
        "data": BASE64_STANDARD.encode(text),
    });
    let whole = json!({"warnings": warnings.collect::<Vec<_>>(), "sources": [source]});
    let status = u8::from(!checked.warnings.is_empty());
    let metadata = [
        ("result.json", whole.to_string()),
        ("result.txt", checked.explained(name, text)),
        ("result.statuscode", status.to_string()),
        ("version", "1.0.0".to_owned()),
    ];
    let metadata = metadata.map(|(key, value)| (key.to_owned(), value.into_bytes()));
    FrontendResponse {
        result: Some(BuildResult {
            reference: None,
            metadata: metadata.into(),
        }),
    }
}

/// A result as a graph of a build, as which clients carry it into the next one.
fn definition(id: &str) -> Definition {
    let platform = Platform::host();
    let origin = Operation {
        source: Some(Origin {
            identifier: format!("{RESULT}{id}"),
            ..Origin::default()
        }),
        platform: Some(messages::Platform {
            architecture: platform.architecture,
            os: platform.os,
            variant: platform.variant.unwrap_or_default(),
        }),
        ..Operation::default()
    };
    let origin = origin.encode_to_vec();
    let digest = |operation: &[u8]| format!("sha256:{}", hex::encode(Sha256::digest(operation)));
    let last = Operation {
        inputs: vec![Input {
            digest: digest(&origin),
        }],
        ..Operation::default()
    };
    let last = last.encode_to_vec();
    Definition {
        metadata: [&origin, &last].map(|part| (digest(part), Empty {})).into(),
        operations: vec![origin, last],
    }
}

/// The result that a graph stands for; `None`: it is none of ours.
fn result_of(definition: &Definition) -> Option<String> {
    let mut operations = definition.operations.iter();
    operations.find_map(|operation| {
        let source = Operation::decode(&operation[..]).ok()?.source?;
        source.identifier.strip_prefix(RESULT).map(str::to_owned)
    })
}

/// The Dockerfile, and what is not to be copied.
async fn read(lender: &Lender, name: &str) -> Result<(String, Ignored), Status> {
    let step = format!("[internal] load build definition from {name}");
    let step = lender.progress.internal(&step);
    let own = format!("{name}.dockerignore");
    let follow = [name, &own, "dockerfile"];
    let directory = lender.files("dockerfile", &follow, &[]).await;
    let invalid = |problem: String| Status::new(Status::INVALID, problem);
    let found = directory.and_then(|directory| {
        let missing = format!("failed to read dockerfile: open {name}: no such file or directory");
        let text = read_dockerfile(&directory, name).map_err(invalid)?;
        let text = text.ok_or_else(|| Status::new(Status::NOT_FOUND, missing))?;
        lender.progress.define(&step, name, &text);
        Ok((text, read_ignored(&directory, &own).map_err(invalid)?))
    });
    step.end(found.as_ref().err().map(|status| status.message.as_str()));
    let (text, mut ignored) = found?;
    if ignored.is_none() {
        let step = lender.progress.internal("[internal] load .dockerignore");
        let context = lender.files("context", &[IGNORE_FILE], &[]).await;
        step.end(context.as_ref().err().map(|status| status.message.as_str()));
        ignored = read_ignored(&*context?, IGNORE_FILE).map_err(invalid)?;
    }
    Ok((text, ignored.unwrap_or_default()))
}

/// The error with the lines of the Dockerfile, which clients show.
fn located(error: &BuildError, name: &str, text: &str) -> Status {
    let lines = error.lines().filter(|_| text.len() <= QUOTED_MAX);
    let details = lines.map(|lines| {
        let source = json!({
            "info": {"filename": name, "data": BASE64_STANDARD.encode(text)},
            "ranges": [{"start": {"line": lines.first}, "end": {"line": lines.last}}],
        });
        Any {
            type_url: "github.com/moby/buildkit/errdefs.Source+json".to_owned(),
            value: source.to_string().into_bytes(),
        }
    });
    RpcStatus {
        code: Status::UNKNOWN,
        message: error.to_string(),
        details: details.into_iter().collect(),
    }
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_pass_through_clients_as_graphs() {
        let definition = definition("sha256:abc");
        let carried = Definition::decode(&definition.encode_to_vec()[..]).unwrap();
        assert_eq!(result_of(&carried).as_deref(), Some("sha256:abc"));
        let last = Operation::decode(&carried.operations[1][..]).unwrap();
        assert!(carried.metadata.contains_key(&last.inputs[0].digest));
        assert_eq!(result_of(&Definition::default()), None);
    }
}
