//! What the options of BuildKit's front end for Dockerfiles ask for. Clients add options from release to release, and BuildKit passes over
//! those that it does not know; here they get a warning. What must not be passed over, clients name in `frontend.caps`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use shoal_build::{Context, NoCache, Request, parse::is_own_syntax};
use shoal_engine::blueprint::{HostLimits, HostOptions};
use shoal_types::spec::{Resources, Ulimit};

use super::grpc::Status;
use crate::server::{
    error::ApiError,
    routes::build::request::{host, network},
};

/// Asks for what is wrong with a Dockerfile, and for nothing else.
pub(super) const LINT: &str = "frontend.lint";

/// How options begin that clients send by themselves: notes for attestations, and what comes with a result in any case.
const UNASKED: [&str; 4] = ["attest:", "vcs:", "sharedkey:", "input-metadata:"];

/// A build as the client describes it.
#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) request: Request,
    /// Name of the Dockerfile in its directory.
    pub(super) dockerfile: String,
    /// Directories of the client by the names that a Dockerfile has for them.
    pub(super) directories: HashMap<String, String>,
    /// And what other builds have come to, by the client's names for that.
    pub(super) inputs: HashMap<String, String>,
    /// What is asked instead of an image: `frontend.lint`.
    pub(super) question: String,
    /// Sessions that lend a directory instead of the build's own.
    pub(super) sessions: HashMap<String, String>,
    /// URL of a context that is elsewhere.
    pub(super) remote: String,
    /// The client lends the Dockerfile all the same.
    pub(super) lends_dockerfile: bool,
    /// An archive that it sends is to be without what its `.dockerignore` names, as only `shoal build` has it.
    pub(super) filters_archive: bool,
    /// Names of options that have no effect.
    pub(super) unknown: Vec<String>,
}

impl Options {
    pub(super) fn read(options: &HashMap<String, String>) -> Result<Self, Status> {
        let mut read = Self {
            dockerfile: "Dockerfile".to_owned(),
            lends_dockerfile: options.contains_key("dockerfilekey"),
            ..Self::default()
        };
        let (mut limits, mut host_limits) = (Resources::default(), HostLimits::default());
        let mut shm_bytes = 0;
        let is_question = options.contains_key("requestid");
        let request = &mut read.request;
        let mut args = BTreeMap::new();
        for (key, value) in options {
            let number = || {
                let number = value.parse::<i64>();
                number.map_err(|_| invalid(format!("invalid value for {key}: {value:?}")))
            };
            let count = || number().map(|number| u64::try_from(number).unwrap_or(0));
            if let Some(name) = key.strip_prefix("build-arg:") {
                if name == "BUILDKIT_SYNTAX" && !is_own_syntax(value) {
                    return Err(refused(&format!("another syntax of Dockerfiles ({value})")));
                }
                args.insert(name.to_owned(), value.clone());
                continue;
            }
            if let Some(name) = key.strip_prefix("label:") {
                request.labels.insert(name.to_owned(), value.clone());
                continue;
            }
            if let Some(name) = key.strip_prefix("context:") {
                // With the platform after it, if the client names one.
                let name = name.split("::").next().unwrap_or(name);
                let name = Context::name(name).map_err(invalid)?;
                let context = if let Some(directory) = value.strip_prefix("local:") {
                    read.directories.insert(name.clone(), directory.to_owned());
                    Context::Lent
                } else if let Some(input) = value.strip_prefix("input:") {
                    read.inputs.insert(name, input.to_owned());
                    continue;
                } else if is_question && value.starts_with("target:") {
                    // Bake builds no target for a check, which needs the name alone.
                    Context::Lent
                } else {
                    let context = Context::parse(value);
                    context.ok_or_else(|| refused(&format!("the context {name}={value}")))?
                };
                request.contexts.insert(name, context);
                continue;
            }
            if let Some(directory) = key.strip_prefix("local-sessionid:") {
                read.sessions.insert(directory.to_owned(), value.clone());
                continue;
            }
            match key.as_str() {
                "filename" => read.dockerfile.clone_from(value),
                "target" => request.target.clone_from(value),
                "platform" => request.platform.clone_from(value),
                "image-resolve-mode" => request.pull = value == "pull",
                "no-cache" if value.is_empty() => request.no_cache = NoCache::All,
                "no-cache" => {
                    let names = value.split(',').map(str::to_ascii_lowercase);
                    request.no_cache = NoCache::Stages(names.collect::<BTreeSet<_>>());
                }
                "force-network-mode" => request.network = network(value).map_err(of_api)?,
                "add-hosts" => {
                    let hosts = value.split(',').filter(|host| !host.is_empty());
                    let hosts = hosts.map(host).collect::<Result<_, _>>();
                    request.hosts = hosts.map_err(of_api)?;
                }
                "ulimit" => {
                    let all = value.split(',').filter(|limit| !limit.is_empty());
                    request.ulimits = all.map(ulimit).collect::<Result<_, _>>()?;
                }
                "shm-size" => shm_bytes = count()?,
                "memory" => limits.memory_bytes = count()?,
                "memswap" => host_limits.memory_and_swap = number()?,
                "cpushares" => host_limits.cpu_shares = count()?,
                "cpuperiod" => host_limits.cpu_period = count()?,
                "cpuquota" => host_limits.cpu_quota = number()?,
                "cpusetcpus" => host_limits.cpuset_cpus.clone_from(value),
                "cpusetmems" => host_limits.cpuset_mems.clone_from(value),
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
                        return Err(refused(unknown));
                    }
                }
                "cache-from" => request
                    .cache_from
                    .extend(value.split(',').map(str::to_owned)),
                "cache-imports" => request.cache_from.extend(cache_images(value)),
                // They say what is so in any case.
                "dockerfilekey" | "contextkey" | "multi-platform" | "source" | "cmdline" => {}
                "shoal.filter-archive" => read.filters_archive = true,
                "context" => read.remote.clone_from(value),
                "requestid" if value == LINT => read.question.clone_from(value),
                "requestid" => return Err(refused(&format!("{value} (--call)"))),
                "cgroup-parent" if value.is_empty() => {}
                "cgroup-parent" => return Err(refused("a cgroup parent of builds")),
                _ if UNASKED.iter().any(|start| key.starts_with(start)) => {}
                _ => read.unknown.push(key.clone()),
            }
        }
        request.args = args;
        request.limits = limits;
        request.host = HostOptions {
            shm_bytes,
            limits: host_limits,
            ..HostOptions::default()
        };
        super::super::request::check_limits(request).map_err(of_api)?;
        Ok(read)
    }
}

/// The images among the caches that a client names. Other kinds are misses, which are no error.
fn cache_images(json: &str) -> Vec<String> {
    let all: Vec<serde_json::Value> = serde_json::from_str(json).unwrap_or_default();
    let images = all.iter().filter(|cache| cache["Type"] == "registry");
    images
        .filter_map(|cache| Some(cache["Attrs"]["ref"].as_str()?.to_owned()))
        .collect()
}

pub(super) fn refused(what: &str) -> Status {
    let text = format!("{what} is not supported by shoal yet");
    Status::new(Status::UNIMPLEMENTED, text)
}

fn invalid(text: String) -> Status {
    Status::new(Status::INVALID, text)
}

fn of_api(error: ApiError) -> Status {
    invalid(error.message)
}

/// `nofile=2000:3000`.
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
    parsed().ok_or_else(|| invalid(format!("invalid ulimit: {text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pairs: &[(&str, &str)]) -> Result<Options, Status> {
        let pairs = pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        Options::read(&pairs.collect())
    }

    #[test]
    fn options_are_buildkits() {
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
        assert!(matches!(contexts["lib"], Context::Lent));
        assert!(matches!(&contexts["go"], Context::Image(image) if image == "golang:1"));
        assert_eq!(found.request.limits.memory_bytes, 32 << 20);
    }

    #[test]
    fn another_target_is_a_context_for_checks_alone() {
        let context = ("context:base", "target:base");
        assert!(read(&[context]).is_err());
        let found = read(&[context, ("requestid", LINT)]).unwrap();
        assert!(found.request.contexts.contains_key("base"));
    }

    #[test]
    fn what_is_not_known_is_refused_by_name() {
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
