//! Parses the options of BuildKit's Dockerfile frontend.
//!
//! New client releases add options. BuildKit ignores unknown options, and Shoal warns about them. If a feature must not be
//! ignored, the client lists it in `frontend.caps`.

use std::collections::HashMap;

use shoal_build::{
    CacheSource, Context, NoCache, Request, parse::is_own_syntax, parse_extra_host, parse_network,
};
use shoal_engine::image::dockerfile::context_name;
use shoal_types::spec::Ulimit;

use super::cache_transfer::Import;
use crate::{grpc::Status, protocol::LINT_REQUEST};

/// The entitlement that permits `RUN --network=host`.
pub(super) const HOST_NETWORK: &str = "network.host";

/// Prefixes of options that clients add without the user asking. They are ignored without a warning.
const IGNORED_PREFIXES: [&str; 4] = ["attest:", "vcs:", "sharedkey:", "input-metadata:"];

#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) request: Request,
    /// The name of the Dockerfile in its directory.
    pub(super) dockerfile: String,
    /// Maps each named context that is a directory to the client's name for that directory.
    pub(super) directories: HashMap<String, String>,
    /// Maps each named context that is the result of another build to the client's name for that input.
    pub(super) inputs: HashMap<String, String>,
    pub(super) cache_imports: Vec<Import>,
    /// Check the Dockerfile instead of building it.
    pub(super) is_lint: bool,
    /// The IDs of other sessions, keyed by the name of the directory that each provides.
    pub(super) sessions: HashMap<String, String>,
    /// The URL of a remote context, or empty.
    pub(super) remote: String,
    /// The client provides the Dockerfile even if the context is remote.
    pub(super) has_local_dockerfile: bool,
    /// Apply `.dockerignore` to an uploaded archive. Only `shoal build` sets this.
    pub(super) filters_archive: bool,
    /// The names of unknown options.
    pub(super) unknown: Vec<String>,
}

impl Options {
    pub(super) fn parse(options: &HashMap<String, String>) -> Result<Self, Status> {
        let mut parsed = Self {
            dockerfile: "Dockerfile".to_owned(),
            has_local_dockerfile: options.contains_key("dockerfilekey"),
            ..Self::default()
        };
        let is_subrequest = options.contains_key("requestid");
        let request = &mut parsed.request;
        for (key, value) in options {
            let number = || {
                let number = value.parse::<i64>();
                number.map_err(|_| Status::invalid(format!("invalid value for {key}: {value:?}")))
            };
            let count = || number().map(|number| u64::try_from(number).unwrap_or(0));
            if let Some(name) = key.strip_prefix("build-arg:") {
                if name == "BUILDKIT_SYNTAX" && !is_own_syntax(value) {
                    return Err(custom_frontend(value));
                }
                request.args.insert(name.to_owned(), value.clone());
                continue;
            }
            if let Some(name) = key.strip_prefix("label:") {
                request.labels.insert(name.to_owned(), value.clone());
                continue;
            }
            if let Some(name) = key.strip_prefix("context:") {
                // The client may append `::PLATFORM`.
                let name = name.split("::").next().unwrap_or(name);
                let name = context_name(name).map_err(Status::invalid)?;
                let context = if let Some(directory) = value.strip_prefix("local:") {
                    parsed
                        .directories
                        .insert(name.clone(), directory.to_owned());
                    Context::Client
                } else if let Some(input) = value.strip_prefix("input:") {
                    parsed.inputs.insert(name, input.to_owned());
                    continue;
                } else if is_subrequest && value.starts_with("target:") {
                    // When `buildx bake` only checks a Dockerfile, it does not build the target, so only the context's name is
                    // needed.
                    Context::Client
                } else {
                    let context = Context::parse(value);
                    context
                        .ok_or_else(|| Status::unsupported(format!("the context {name}={value}")))?
                };
                request.contexts.insert(name, context);
                continue;
            }
            if let Some(directory) = key.strip_prefix("local-sessionid:") {
                parsed.sessions.insert(directory.to_owned(), value.clone());
                continue;
            }
            match key.as_str() {
                "filename" => parsed.dockerfile.clone_from(value),
                "target" => request.target.clone_from(value),
                "platform" => request.platform.clone_from(value),
                "image-resolve-mode" => request.pull = value == "pull",
                "no-cache" if value.is_empty() => request.no_cache = NoCache::All,
                "no-cache" => {
                    let names = value.split(',').map(str::to_ascii_lowercase);
                    request.no_cache = NoCache::Stages(names.collect());
                }
                "force-network-mode" => {
                    request.network = parse_network(value).map_err(Status::invalid)?;
                }
                "add-hosts" => {
                    let hosts = value.split(',').filter(|host| !host.is_empty());
                    let hosts = hosts.map(parse_extra_host).collect::<Result<_, _>>();
                    request.hosts = hosts.map_err(Status::invalid)?;
                }
                "ulimit" => {
                    let all = value.split(',').filter(|limit| !limit.is_empty());
                    request.ulimits = all.map(ulimit).collect::<Result<_, _>>()?;
                }
                "shm-size" => request.host.shm_bytes = count()?,
                "memory" => request.limits.memory_bytes = count()?,
                "memswap" => request.host.limits.memory_and_swap = number()?,
                "cpushares" => request.host.limits.cpu_shares = count()?,
                "cpuperiod" => request.host.limits.cpu_period = count()?,
                "cpuquota" => request.host.limits.cpu_quota = number()?,
                "cpusetcpus" => request.host.limits.cpuset_cpus.clone_from(value),
                "cpusetmems" => request.host.limits.cpuset_mems.clone_from(value),
                "frontend.caps" => {
                    let is_known = |cap: &str| {
                        let name = cap.trim_start_matches("moby.buildkit.frontend.");
                        matches!(
                            name.trim_end_matches("+forward"),
                            "" | "contexts" | "inputs" | "subrequests"
                        )
                    };
                    let unknown = value.split(',').find(|cap| !is_known(cap));
                    if let Some(unknown) = unknown {
                        return Err(Status::unsupported(unknown));
                    }
                }
                "cache-from" => request
                    .cache_from
                    .extend(value.split(',').map(CacheSource::reference)),
                "cache-imports" => parsed.cache_imports = Import::parse_list(value)?,
                // These only restate the default behaviour.
                "dockerfilekey" | "contextkey" | "multi-platform" | "source" | "cmdline" => {}
                crate::protocol::DEPLOYMENT_OPTION => request.is_deployment = true,
                "shoal.filter-archive" => parsed.filters_archive = true,
                "context" => parsed.remote.clone_from(value),
                "requestid" if value == LINT_REQUEST => parsed.is_lint = true,
                "requestid" => return Err(Status::unsupported(format!("{value} (--call)"))),
                "cgroup-parent" if value.is_empty() => {}
                "cgroup-parent" => {
                    return Err(Status::unsupported("setting a cgroup parent for builds"));
                }
                _ if IGNORED_PREFIXES.iter().any(|start| key.starts_with(start)) => {}
                _ => parsed.unknown.push(key.clone()),
            }
        }
        Ok(parsed)
    }
}

/// Parses `nofile=2000:3000`.
fn ulimit(text: &str) -> Result<Ulimit, Status> {
    let parsed = || {
        let (name, limits) = text.split_once('=')?;
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        Some(Ulimit {
            name: name.to_owned(),
            soft: soft.parse().ok()?,
            hard: hard.parse().ok()?,
        })
    };
    parsed().ok_or_else(|| Status::invalid(format!("invalid ulimit: {text}")))
}

pub(super) fn custom_frontend(name: &str) -> Status {
    let mut status = Status::unsupported(format!("the custom Dockerfile frontend {name}"));
    status
        .message
        .push_str(": build with buildx's docker-container driver");
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pairs: &[(&str, &str)]) -> Result<Options, Status> {
        let pairs = pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        Options::parse(&pairs.collect())
    }

    #[test]
    fn buildkit_options_are_parsed() {
        let found = read(&[
            ("filename", "My.dockerfile"),
            ("build-arg:a", "b=c"),
            ("no-cache", "one,Two"),
            ("add-hosts", "db=1.2.3.4,gate=host-gateway"),
            ("ulimit", "nofile=1:2"),
            ("context:lib", "local:lib2"),
            ("context:go::linux/amd64", "docker-image://golang:1"),
            ("context:base", "input:0-base"),
            ("image-resolve-mode", "local"),
            ("memory", "33554432"),
            ("vcs:revision", "abc"),
            (
                "frontend.caps",
                "moby.buildkit.frontend.subrequests+forward",
            ),
            ("new", "x"),
        ]);
        let found = found.unwrap();
        assert_eq!(found.unknown, ["new"]);
        assert_eq!(found.dockerfile, "My.dockerfile");
        assert_eq!(found.request.args["a"], "b=c");
        let stages = ["one", "two"].map(str::to_owned).into();
        assert_eq!(found.request.no_cache, NoCache::Stages(stages));
        assert_eq!(found.request.hosts, ["1.2.3.4 db", "host-gateway gate"]);
        assert_eq!(found.directories["lib"], "lib2");
        assert_eq!(found.inputs["base"], "0-base");
        let contexts = &found.request.contexts;
        assert!(matches!(contexts["lib"], Context::Client));
        assert!(matches!(&contexts["go"], Context::Image(image) if image == "golang:1"));
        assert_eq!(found.request.limits.memory_bytes, 32 << 20);
    }

    #[test]
    fn a_target_context_is_accepted_only_for_checks() {
        let context = ("context:base", "target:base");
        assert!(read(&[context]).is_err());
        let found = read(&[context, ("requestid", LINT_REQUEST)]).unwrap();
        assert!(found.request.contexts.contains_key("base"));
    }

    #[test]
    fn unsupported_features_are_rejected() {
        for (key, value) in [
            ("requestid", "frontend.outline"),
            ("frontend.caps", "moby.buildkit.frontend.new"),
            ("context:a", "oci-layout://b"),
        ] {
            let error = read(&[(key, value)]).unwrap_err();
            assert!(
                error.message.contains("not supported by shoal yet"),
                "{error:?}"
            );
        }
    }
}
