//! `shoal build`: a client of BuildKit's protocol, as buildx is.

pub(crate) mod args;
mod attachments;
pub(crate) mod cache;
pub(crate) mod connections;
mod context;
mod files;
pub(crate) mod inputs;
mod options;
mod output;
mod progress;
mod remote_cache;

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
use shoal_api_types::client::{ClientError, Hijacked};
use shoal_buildkit::{
    client::{self, Builder},
    grpc::Status,
    messages::{CacheOptions, RpcStatus, SolveRequest, TypedAttributes},
    protocol,
};
use shoal_image_name::dockerfile::{self, Lines};
use shoal_project::model::{
    build::{BuildInputs, BuildSpec},
    reference,
};

use self::{
    attachments::LocalDirectories,
    context::{Context, Sources},
    files::MemoryFiles,
    output::Output,
    remote_cache::Caches,
};
use crate::{
    error::{CliError, Result, own_commands, usage},
    json::text,
    session::Session,
};

pub(crate) use self::args::{BuildArgs, Progress};

/// The session's name for the archive on standard input.
const PIPED: &str = "stdin";
/// The exporter's key for the ID of the image.
const IMAGE_ID: &str = "containerimage.digest";

/// The inputs of a build that are in memory instead of in files.
#[derive(Default)]
pub(crate) struct Inline {
    pub(crate) dockerfile: Option<String>,
    /// The content of each secret, by ID.
    pub(crate) secrets: HashMap<String, Vec<u8>>,
    /// The node may remove the image when no deployment needs it.
    pub(crate) is_deployment: bool,
    /// Precedes each line of the plain progress.
    pub(crate) prefix: String,
    /// Receives the files that the build reads.
    pub(crate) inputs: Arc<inputs::Inputs>,
}

pub(crate) async fn run(session: &Session, args: &BuildArgs) -> Result {
    for name in &args.tag {
        reference::parse(name)?;
    }
    let output = args.output.as_deref().map(Output::parse);
    let output = output.transpose()?.unwrap_or(Output::Image);
    if args.push && output != Output::Image {
        let text = "--push cannot be combined with an --output to files";
        return Err(usage(text.to_owned()));
    }
    if args.push && args.tag.is_empty() {
        let text = "--push needs an image name: add --tag REGISTRY/NAME";
        return Err(usage(text.to_owned()));
    }
    let shown = match args.progress {
        _ if args.quiet || args.check => Progress::Quiet,
        shown => shown,
    };
    let exported = solve(session, args, Inline::default(), output, shown, None).await?;
    let exported = |key: &str| exported.get(key).map_or("", String::as_str);
    if args.check {
        crate::output::write(exported("result.txt"))?;
        return match exported("result.statuscode") {
            "0" => Ok(()),
            _ => Err(CliError::Reported),
        };
    }
    let id = exported(IMAGE_ID);
    if shown == Progress::Quiet && !id.is_empty() {
        crate::output::line(id)?;
    }
    if let Some(path) = &args.iidfile {
        write(path, id)?;
    }
    let mut manifest = None;
    for name in args.tag.iter().filter(|_| args.push) {
        let reference = reference::parse(name)?.with_default_tag();
        manifest =
            crate::image::push::push_one(session, &reference, shown == Progress::Quiet).await?;
    }
    if let Some(path) = &args.metadata_file {
        let all = json!({
            "containerimage.config.digest": id,
            "containerimage.digest": manifest.as_deref().unwrap_or(id),
            "image.name": exported("image.name"),
        });
        write(path, &format!("{all:#}\n"))?;
    }
    Ok(())
}

/// Builds an image of a project. Returns its ID, and the files that it was made from.
pub(crate) async fn image(
    session: &Session,
    spec: BuildSpec,
    control: Option<Hijacked>,
) -> Result<(String, Arc<dyn BuildInputs>)> {
    let args = BuildArgs {
        add_host: spec.add_host,
        allow: spec.allow,
        build_arg: spec.build_arg,
        build_context: spec.build_context,
        cache_from: spec.cache_from,
        file: spec.file,
        label: spec.label,
        network: spec.network,
        no_cache: spec.no_cache,
        platform: spec.platform,
        pull: spec.pull,
        ssh: spec.ssh,
        tag: spec.tag,
        target: spec.target,
        path: spec.path,
        ..BuildArgs::default()
    };
    let progress = if spec.quiet {
        Progress::Quiet
    } else if spec.prefix.is_empty() {
        Progress::Auto
    } else {
        Progress::Plain
    };
    let inline = Inline {
        dockerfile: spec.dockerfile,
        secrets: spec.secrets,
        is_deployment: true,
        prefix: spec.prefix,
        ..Inline::default()
    };
    let inputs = inline.inputs.clone();

    let mut exported = solve(session, &args, inline, Output::Image, progress, control).await?;
    Ok((exported.remove(IMAGE_ID).unwrap_or_default(), inputs))
}

/// Runs a build and shows its progress. Returns the exporter's response.
async fn solve(
    session: &Session,
    args: &BuildArgs,
    inline: Inline,
    output: Output,
    shown: Progress,
    control: Option<Hijacked>,
) -> Result<HashMap<String, String>> {
    let prefix = inline.prefix.clone();
    let (request, mut provider, key) = prepare(session, args, inline, &output)?;
    let is_pipe_closed = Arc::new(AtomicBool::new(false));
    provider.output = Mutex::new(output.receiver(Arc::clone(&is_pipe_closed)));
    let api = &session.api;
    let attach = async {
        let connection = api.build_session(&request.session, &key).await?;
        tokio::spawn(provider.serve(connection.into_inner()));
        Ok::<_, CliError>(())
    };

    // The builder waits for the session, so the request need not.
    let build = async {
        let control = match control {
            Some(control) => control,
            None => api.build_control().await?,
        };
        let builder = Builder::connect(control.into_inner())
            .await
            .map_err(ClientError::Lost)?;
        let steps = builder.status(&request.reference).await.map_err(failure)?;
        Ok(progress::show(shown, &prefix, steps, builder.solve(&request)).await)
    };
    let ((), built) = tokio::try_join!(attach, build)?;
    if is_pipe_closed.load(Ordering::Relaxed) {
        return Err(CliError::Output(io::ErrorKind::BrokenPipe.into()));
    }
    let exported = built.map_err(failure)?.exporter;
    if let (Some(caches), Some(manifest)) = (&request.cache, exported.get(protocol::CACHE_MANIFEST))
    {
        remote_cache::record(&caches.exports, manifest)?;
    }
    Ok(exported)
}

fn write(path: &Path, text: &str) -> Result {
    std::fs::write(path, text).map_err(CliError::path(path))
}

/// Returns the request, the session that provides its inputs, and the session's shared key.
fn prepare(
    session: &Session,
    args: &BuildArgs,
    inline: Inline,
    output: &Output,
) -> Result<(SolveRequest, client::Session, String)> {
    let proxies = session.config.proxies(&session.api.endpoint().to_string());
    let mut options = options::of(args, &proxies, |name| std::env::var(name).ok());
    let caches = Caches::of(args)?;
    options.extend(
        caches
            .imports()
            .map(|list| ("cache-imports".to_owned(), list)),
    );
    let mut set = |key: &str, value: String| drop(options.insert(key.to_owned(), value));
    if inline.is_deployment {
        set(protocol::DEPLOYMENT_OPTION, "true".to_owned());
    }
    let secrets = args.secret.iter().map(|text| attachments::secret(text));
    let secrets = secrets.chain(inline.secrets.into_iter().map(Ok));
    let secrets = secrets.collect::<Result<_>>()?;
    let agents = args.ssh.iter().map(|text| attachments::agent(text));
    let agents = agents.collect::<Result<_>>()?;
    let (mut directories, mut archives) = (LocalDirectories::default(), HashMap::new());
    for text in &args.build_context {
        let (name, value, directory) = attachments::context(text)?;
        if let (Some(local_name), Some(directory)) = (value.strip_prefix("local:"), directory) {
            directories.on_disk.insert(local_name.to_owned(), directory);
        }
        set(&format!("context:{name}"), value);
    }
    let sources = match inline.dockerfile {
        Some(text) => Sources::inline(&args.path, text),
        None => Sources::find(&args.path, args.file.as_deref())?,
    };
    set("filename", sources.dockerfile);
    if let Some(files) = sources.local_files {
        set("dockerfilekey", "dockerfile".to_owned());
        directories.in_memory.insert("dockerfile".to_owned(), files);
    }
    let name = "context".to_owned();
    match sources.context {
        Context::Directory(root) => drop(directories.on_disk.insert(name, root)),
        Context::Nothing => drop(directories.in_memory.insert(name, MemoryFiles::default())),
        Context::Remote(url) => set(&name, url),
        Context::Archive(head) => {
            archives.insert(PIPED.to_owned(), context::whole_stdin(head)?);
            set("shoal.filter-archive", "true".to_owned());
            set(&name, format!("http://{}/{PIPED}", protocol::SESSION_HOST));
        }
    }
    let random_id = || hex::encode(rand::random::<[u8; 16]>());
    let request = SolveRequest {
        reference: random_id(),
        session: random_id(),
        frontend: protocol::DOCKERFILE_FRONTEND.to_owned(),
        attributes: options,
        cache: Some(CacheOptions {
            exports: caches.exports,
        }),
        entitlements: args.allow.clone(),
        exporters: vec![TypedAttributes {
            kind: output.exporter().to_owned(),
            attributes: output::attributes(args.output.as_deref().unwrap_or_default())
                .chain([("name".to_owned(), args.tag.join(","))])
                .collect(),
        }],
        inline_directories: directories.inline(),
        ..SolveRequest::default()
    };
    let key = directories.key();
    let provider = client::Session {
        directories: Some(directories.into_directories(inline.inputs)),
        logins: Some(attachments::logins(session.config.clone())),
        secrets,
        agents,
        archives: Mutex::new(archives),
        caches: caches.directories,
        output: Mutex::default(),
    };
    Ok((request, provider, key))
}

/// Formats a build error below an excerpt of the Dockerfile.
fn failure(status: Status) -> CliError {
    let source = source_detail(&status).unwrap_or_default();
    let lines = excerpt(&source).unwrap_or_default();
    let reason = if status.is_disconnect {
        "connection to the daemon lost".to_owned()
    } else {
        own_commands(&status.message)
    };

    let error = CliError::message(format!("{lines}ERROR: failed to solve: {reason}"));
    if source[protocol::OUTAGE_KEY] == true {
        return error.with_outcome(shoal_types::unattended::Outcome::Transient);
    }
    error
}

fn source_detail(status: &Status) -> Option<Value> {
    let details = RpcStatus::decode(status.details.as_deref()?).ok()?.details;
    let mut details = details.iter();
    let source = details.find(|detail| detail.type_url == protocol::SOURCE_DETAIL)?;
    serde_json::from_slice(&source.value).ok()
}

fn excerpt(source: &Value) -> Option<String> {
    let line = |end: &str| u32::try_from(source["ranges"][0][end]["line"].as_u64()?).ok();
    let lines = Lines {
        first: line("start")?,
        last: line("end")?,
    };
    let file = BASE64_STANDARD.decode(text(source, "/info/data")).ok()?;
    let (name, file) = (
        text(source, "/info/filename"),
        String::from_utf8_lossy(&file),
    );
    Some(dockerfile::excerpt(name, (1..).zip(file.lines()), lines))
}
