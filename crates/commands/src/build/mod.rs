//! `shoal build`.

mod args;
pub(crate) mod cache;
mod context;
mod lent;
mod output;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io::IsTerminal as _,
    sync::Mutex,
};

use serde_json::{Map, Value, json};
use shoal_build::parse::{Dockerfile, Kind};
use shoal_docker::client::Lent;

pub(crate) use self::args::BuildArgs;
use self::{args::Progress, context::Archive, lent::Lending, output::Output};
use crate::{
    api::Request,
    error::{CliError, Result},
    opts::{Bytes, Ulimit, reference::Reference},
    output::{
        self as terminal,
        progress::{Board, error_of},
    },
    session::Session,
};

pub(crate) async fn run(session: &Session, args: &BuildArgs) -> Result {
    for name in &args.tag {
        crate::image::parse(name)?;
    }
    let output = args.output.as_deref().map(Output::parse);
    let output = output.transpose()?.unwrap_or(Output::Image);
    if args.push && output != Output::Image {
        let text = "--push is for images of the node: leave --output out";
        return Err(CliError::message(text));
    }
    let is_quiet = args.quiet || args.progress == Progress::Quiet;
    let lending = lending(args, &output)?;
    let archive = Archive::find(&args.path, args.file.as_deref())?;
    let mut build_args = Map::new();
    for proxy in session.config.proxies(&session.api.endpoint().to_string()) {
        let (name, value) = proxy.split_once('=').unwrap_or((&proxy, ""));
        build_args.insert(name.to_owned(), value.into());
    }
    for arg in &args.build_arg {
        match arg.split_once('=') {
            Some((name, value)) => {
                build_args.insert(name.to_owned(), value.into());
            }
            // A name alone is a variable of this process.
            None => {
                if let Ok(value) = std::env::var(arg) {
                    build_args.insert(arg.clone(), value.into());
                }
            }
        }
    }
    let labels = args.label.iter().map(|label| {
        let (name, value) = label.split_once('=').unwrap_or((label, ""));
        (name.to_owned(), Value::from(value))
    });
    let labels = Value::Object(labels.collect());
    let mut registries = registries(archive.dockerfile_text());
    registries.extend(lending.registries());
    let logins = session
        .config
        .registry_config(registries.iter().map(String::as_str))?;
    let ulimits: Vec<Value> = args.ulimit.iter().map(Ulimit::to_json).collect();
    let number = |number: Option<String>| number.unwrap_or_default();
    let mut request = Request::post(&["build"])
        .query("dockerfile", archive.dockerfile())
        .query("remote", archive.remote())
        .query("buildargs", Value::Object(build_args).to_string())
        .query(
            "cachefrom",
            Value::from(args.cache_from.clone()).to_string(),
        )
        .query("labels", labels.to_string())
        .query("memory", bytes(&args.memory)?)
        .query("memswap", swap(&args.memory_swap)?)
        .query("cpuperiod", number(args.cpu_period.map(|n| n.to_string())))
        .query("cpuquota", number(args.cpu_quota.map(|n| n.to_string())))
        .query("cpushares", number(args.cpu_shares.map(|n| n.to_string())))
        .query("cpusetcpus", number(args.cpuset_cpus.clone()))
        .query("cpusetmems", number(args.cpuset_mems.clone()))
        .query("ulimits", Value::Array(ulimits).to_string())
        .query("shmsize", bytes(&args.shm_size)?)
        .query("networkmode", args.network.as_str())
        .query("platform", args.platform.as_str())
        .query("target", args.target.as_str())
        .flag("nocache", args.no_cache)
        .query("nocachefilter", args.no_cache_filter.join(","))
        .flag("check", args.check)
        .flag("pull", args.pull)
        .flag("q", is_quiet)
        .query("version", "1")
        .registry_config(&logins);
    for name in &args.tag {
        request = request.query("t", name.as_str());
    }
    for host in &args.add_host {
        request = request.query("extrahosts", host.as_str());
    }
    let request = lending.begin(&session.api, request).await?;
    let mut lines = session.api.lines(request.tar(archive.open()?)).await?;
    let mut id = String::new();
    let mut board = Board::on_stderr(is_quiet);
    let is_terminal = std::io::stdout().is_terminal();
    while let Some(message) = lines.next().await? {
        if let Some(error) = error_of(&message) {
            let code = message["errorDetail"]["code"].as_u64();
            return Err(CliError::Ended {
                code: code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1),
                message: error,
            });
        }
        if let Some(built) = message["aux"]["ID"].as_str() {
            built.clone_into(&mut id);
        }
        if message["aux"]["warnings"]
            .as_u64()
            .is_some_and(|count| count > 0)
        {
            let message = message["stream"].as_str().unwrap_or_default();
            terminal::write(message)?;
            return Err(CliError::Ended {
                code: 1,
                message: String::new(),
            });
        }
        if let Some(words) = message["stream"].as_str() {
            board.finish();
            let words = if is_terminal { words } else { plain(words) };
            if output.takes_stdout() {
                terminal::write_error(words);
            } else {
                terminal::write(words)?;
            }
        } else if let Some(status) = message["status"].as_str() {
            let layer = message["id"].as_str().unwrap_or_default();
            if layer.is_empty() {
                board.message(status)?;
            } else {
                board.show(layer, status, None)?;
            }
        }
    }
    if let Some(path) = &args.iidfile {
        std::fs::write(path, &id).map_err(CliError::file(path.display().to_string()))?;
    }
    if let Some(path) = &args.metadata_file {
        let names = args.tag.iter().map(|name| crate::image::parse(name));
        let names = names.map(|name| Ok(name?.with_default_tag().full()));
        let names: Vec<String> = names.collect::<Result<_>>()?;
        let told = json!({
            "containerimage.config.digest": id,
            "containerimage.digest": id,
            "image.name": names.join(","),
        });
        let text = format!("{told:#}\n");
        std::fs::write(path, text).map_err(CliError::file(path.display().to_string()))?;
    }
    if args.push {
        for name in &args.tag {
            let reference = crate::image::parse(name)?.with_default_tag();
            crate::image::push_one(session, &reference, is_quiet).await?;
        }
    }
    Ok(())
}

/// What the build may ask this process for.
fn lending(args: &BuildArgs, output: &Output) -> Result<Lending> {
    let (mut contexts, mut archives) = (BTreeMap::new(), HashMap::new());
    for text in &args.build_context {
        let (name, value, archive) = lent::context(text)?;
        if let Some(archive) = archive {
            archives.insert(name.clone(), archive.open()?);
        }
        contexts.insert(name, value);
    }
    let secrets = args.secret.iter().map(|text| lent::secret(text));
    let agents = args.ssh.iter().map(|text| lent::agent(text));
    Ok(Lending {
        contexts,
        outputs: output.wish(),
        lent: Lent {
            secrets: secrets.collect::<Result<_>>()?,
            agents: agents.collect::<Result<_>>()?,
            archives: Mutex::new(archives),
            output: Mutex::new(output.receiver()),
        },
    })
}

/// -1 is no limit.
fn swap(text: &str) -> Result<String> {
    match text {
        "-1" => Ok(text.to_owned()),
        text => bytes(text),
    }
}

/// What a program wrote as an error, without the colour that the daemon gives it.
fn plain(words: &str) -> &str {
    let red = words.strip_prefix("\x1b[91m");
    let red = red.and_then(|words| words.strip_suffix("\x1b[0m"));
    red.unwrap_or(words)
}

fn bytes(text: &str) -> Result<String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let bytes: Bytes = text.parse()?;
    Ok(bytes.0.to_string())
}

/// Those that a Dockerfile names images of. One that cannot be read is the daemon's to complain of.
fn registries(dockerfile: &str) -> BTreeSet<String> {
    let Ok(file) = Dockerfile::parse(dockerfile) else {
        return BTreeSet::new();
    };
    let steps = file.stages.iter().flat_map(|stage| &stage.steps);
    let copied = steps.filter_map(|step| match &step.kind {
        Kind::Copy(copy) => copy.from.as_deref(),
        _ => None,
    });
    let images = file.stages.iter().map(|stage| stage.image.as_str());
    let references = images.chain(copied).filter_map(Reference::parse);
    references
        .map(|reference| reference.registry().to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_go_to_the_registries_of_the_file() {
        let text = "FROM quay.io/a/b AS c\nFROM busybox\nCOPY --from=c /a /b\nCOPY --from=own:5000/x /a /b\n";
        let found = registries(text);
        assert!(
            found.contains("quay.io") && found.contains("own:5000"),
            "{found:?}"
        );
        assert!(registries("NO").is_empty());
    }
}
