//! `shoal build`: a client of BuildKit's protocol, as buildx is.

mod args;
pub(crate) mod cache;
mod context;
mod files;
mod lent;
mod options;
mod output;
mod progress;

use std::{
    collections::HashMap,
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::{Value, json};
use shoal_api_types::{
    buildkit::{
        grpc::Status,
        messages::{RpcStatus, SolveRequest, TypedAttributes},
    },
    client::{Builder, Lent},
};
use shoal_build::Lines;

pub(crate) use self::args::BuildArgs;
use self::{
    args::Progress,
    context::{Context, Sources},
    files::Texts,
    lent::Offered,
    output::Output,
};
use crate::{
    api::{Request, own_commands},
    error::{CliError, Result},
    json::text,
    output as terminal,
    session::Session,
};

/// The name of the archive on standard input, in the session.
const PIPED: &str = "stdin";

pub(crate) async fn run(session: &Session, args: &BuildArgs) -> Result {
    for name in &args.tag {
        crate::image::parse(name)?;
    }
    let output = args.output.as_deref().map(Output::parse);
    let output = output.transpose()?.unwrap_or(Output::Image);
    if args.push && output != Output::Image {
        let text = "--push is for images of the node: leave --output out";
        return Err(CliError::Usage(text.to_owned()));
    }
    if args.push && args.tag.is_empty() {
        let text = "--push needs a name to push to: add --tag REGISTRY/NAME";
        return Err(CliError::Usage(text.to_owned()));
    }
    let shown = match args.progress {
        _ if args.quiet || args.check => Progress::Quiet,
        shown => shown,
    };
    let (request, mut lent, key) = prepare(session, args, &output)?;
    let is_unread = Arc::new(AtomicBool::new(false));
    lent.output = Mutex::new(output.receiver(Arc::clone(&is_unread)));
    let api = &session.api;
    let (lending, calling) = tokio::try_join!(
        api.hijack(Request::post(&["session"]).session(&request.session, &key)),
        api.hijack(Request::post(&["grpc"]).http2()),
    )?;
    tokio::spawn(lent.serve(lending));
    let builder = Builder::over(calling).await.map_err(CliError::Lost)?;
    let steps = builder.status(&request.reference).await.map_err(failure)?;
    let built = progress::show(shown, steps, builder.solve(&request)).await;
    if is_unread.load(Ordering::Relaxed) {
        return Err(CliError::Output(io::ErrorKind::BrokenPipe.into()));
    }
    let told = built.map_err(failure)?.exporter;
    let told = |key: &str| told.get(key).map_or("", String::as_str);
    if args.check {
        terminal::write(told("result.txt"))?;
        return match told("result.statuscode") {
            "0" => Ok(()),
            _ => Err(CliError::SAID),
        };
    }
    let id = told("containerimage.digest");
    if shown == Progress::Quiet && !id.is_empty() {
        terminal::line(id)?;
    }
    if let Some(path) = &args.iidfile {
        write(path, id)?;
    }
    let mut manifest = None;
    for name in args.tag.iter().filter(|_| args.push) {
        let reference = crate::image::parse(name)?.with_default_tag();
        manifest = crate::image::push_one(session, &reference, shown == Progress::Quiet).await?;
    }
    if let Some(path) = &args.metadata_file {
        let all = json!({
            "containerimage.config.digest": id,
            "containerimage.digest": manifest.as_deref().unwrap_or(id),
            "image.name": told("image.name"),
        });
        write(path, &format!("{all:#}\n"))?;
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> Result {
    std::fs::write(path, text).map_err(CliError::file(path.display().to_string()))
}

/// The request, what its build may ask this process for, and the key of the directories among that.
fn prepare(
    session: &Session,
    args: &BuildArgs,
    output: &Output,
) -> Result<(SolveRequest, Lent, String)> {
    let proxies = session.config.proxies(&session.api.endpoint().to_string());
    let mut options = options::of(args, &proxies, |name| std::env::var(name).ok())?;
    let mut set = |key: &str, value: String| drop(options.insert(key.to_owned(), value));
    let secrets = args.secret.iter().map(|text| lent::secret(text));
    let secrets = secrets.collect::<Result<_>>()?;
    let agents = args.ssh.iter().map(|text| lent::agent(text));
    let agents = agents.collect::<Result<_>>()?;
    let (mut offered, mut archives) = (Offered::default(), HashMap::new());
    for text in &args.build_context {
        let (name, value, directory) = lent::context(text)?;
        if let (Some(lent), Some(directory)) = (value.strip_prefix("local:"), directory) {
            offered.on_disk.insert(lent.to_owned(), directory);
        }
        set(&format!("context:{name}"), value);
    }
    let sources = Sources::find(&args.path, args.file.as_deref())?;
    set("filename", sources.dockerfile);
    if let Some(own) = sources.own {
        set("dockerfilekey", "dockerfile".to_owned());
        offered.in_memory.insert("dockerfile".to_owned(), own);
    }
    let name = "context".to_owned();
    match sources.context {
        Context::Directory(root) => drop(offered.on_disk.insert(name, root)),
        Context::Nothing => drop(offered.in_memory.insert(name, Texts::default())),
        Context::Remote(url) => set(&name, url),
        Context::Archive(begun) => {
            archives.insert(PIPED.to_owned(), context::whole_stdin(begun)?);
            set("shoal.filter-archive", "true".to_owned());
            set(&name, format!("http://buildkit-session/{PIPED}"));
        }
    }
    let fresh = || hex::encode(rand::random::<[u8; 16]>());
    let request = SolveRequest {
        reference: fresh(),
        session: fresh(),
        frontend: "dockerfile.v0".to_owned(),
        attributes: options,
        entitlements: args.allow.clone(),
        exporters: vec![TypedAttributes {
            kind: output.exporter().to_owned(),
            attributes: output::attributes(args.output.as_deref().unwrap_or_default())
                .chain([("name".to_owned(), args.tag.join(","))])
                .collect(),
        }],
        ..SolveRequest::default()
    };
    let key = offered.key();
    let lent = Lent {
        directories: Some(offered.into_directories()),
        logins: Some(lent::logins(session.config.clone())),
        secrets,
        agents,
        archives: Mutex::new(archives),
        output: Mutex::default(),
    };
    Ok((request, lent, key))
}

/// The reason, below the lines of the Dockerfile that it is about.
fn failure(status: Status) -> CliError {
    let lines = excerpt(&status).unwrap_or_default();
    let reason = match status.message.strip_prefix("the client has gone") {
        Some(_) => "connection to the daemon lost".to_owned(),
        None => own_commands(&status.message),
    };
    CliError::message(format!("{lines}ERROR: failed to solve: {reason}"))
}

fn excerpt(status: &Status) -> Option<String> {
    let details = RpcStatus::decode(status.details.as_deref()?).ok()?.details;
    let mut details = details.iter();
    let source = details.find(|detail| detail.type_url.ends_with("errdefs.Source+json"))?;
    let source: Value = serde_json::from_slice(&source.value).ok()?;
    let line = |end: &str| u32::try_from(source["ranges"][0][end]["line"].as_u64()?).ok();
    let lines = Lines {
        first: line("start")?,
        last: line("end")?,
    };
    let file = BASE64_STANDARD.decode(text(&source, "/info/data")).ok()?;
    let (name, file) = (
        text(&source, "/info/filename"),
        String::from_utf8_lossy(&file),
    );
    Some(shoal_build::excerpt(name, &file, lines))
}
