//! The arguments of `shoal build`, which are those of `docker build`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::opts::{Bytes, Ulimit};

#[derive(Debug, Default, Args)]
pub(crate) struct BuildArgs {
    /// Add a custom host-to-IP mapping (format: "host:ip")
    #[arg(long, value_name = "list")]
    pub(crate) add_host: Vec<String>,
    /// Allow an extra privilege: "network.host" permits RUN --network=host
    #[arg(long, value_name = "list", value_delimiter = ',')]
    pub(crate) allow: Vec<String>,
    /// Set build-time variables
    #[arg(long, value_name = "list")]
    pub(crate) build_arg: Vec<String>,
    /// Additional build contexts (format: "name=path")
    #[arg(long, value_name = "list")]
    pub(crate) build_context: Vec<String>,
    /// Cache sources (e.g. "user/app:cache" or "type=local,src=path")
    #[arg(long, value_name = "list")]
    pub(crate) cache_from: Vec<String>,
    /// Cache destinations (e.g. "type=registry,ref=user/app:cache,mode=max" or "type=local,dest=path")
    #[arg(long, value_name = "list")]
    pub(crate) cache_to: Vec<String>,
    /// Check the Dockerfile without building it
    #[arg(long)]
    pub(crate) check: bool,
    /// Ignored: the build context is never compressed
    #[arg(long)]
    pub(crate) compress: bool,
    /// Limit the CPU CFS (Completely Fair Scheduler) period
    #[arg(long, value_name = "int")]
    pub(crate) cpu_period: Option<u64>,
    /// Limit the CPU CFS (Completely Fair Scheduler) quota
    #[arg(long, value_name = "int")]
    pub(crate) cpu_quota: Option<i64>,
    /// CPU shares (relative weight)
    #[arg(short, long, value_name = "int")]
    pub(crate) cpu_shares: Option<u64>,
    /// CPUs that the container may use (e.g. "0-3" or "0,1")
    #[arg(long, value_name = "string")]
    pub(crate) cpuset_cpus: Option<String>,
    /// Memory (NUMA) nodes that the container may use (e.g. "0-3" or "0,1")
    #[arg(long, value_name = "string")]
    pub(crate) cpuset_mems: Option<String>,
    /// Name of the Dockerfile (default: "PATH/Dockerfile")
    #[arg(short, long, value_name = "string")]
    pub(crate) file: Option<PathBuf>,
    /// Ignored: intermediate containers are always removed
    #[arg(long)]
    pub(crate) force_rm: bool,
    /// Write the image ID to a file
    #[arg(long, value_name = "string")]
    pub(crate) iidfile: Option<PathBuf>,
    /// Set metadata for an image
    #[arg(long, value_name = "list")]
    pub(crate) label: Vec<String>,
    /// Ignored: the image is stored on the node by default
    #[arg(long)]
    pub(crate) load: bool,
    /// Memory limit for each build step
    #[arg(short, long, value_name = "bytes")]
    pub(crate) memory: Option<Bytes>,
    /// Limit for memory plus swap (-1 for unlimited swap)
    #[arg(long, value_name = "bytes", allow_hyphen_values = true)]
    pub(crate) memory_swap: Option<Bytes>,
    /// Write build result metadata to a file
    #[arg(long, value_name = "string")]
    pub(crate) metadata_file: Option<PathBuf>,
    /// Set the networking mode for the RUN instructions during build
    #[arg(long, value_name = "string", default_value = "default")]
    pub(crate) network: String,
    /// Do not use cache when building the image
    #[arg(long)]
    pub(crate) no_cache: bool,
    /// Do not cache specified stages
    #[arg(long, value_name = "list", value_delimiter = ',')]
    pub(crate) no_cache_filter: Vec<String>,
    /// Output destination (format: "type=local,dest=path")
    #[arg(short, long, value_name = "string")]
    pub(crate) output: Option<String>,
    /// Target platforms (e.g. "linux/amd64,linux/arm64")
    #[arg(long, value_name = "list")]
    pub(crate) platform: Vec<String>,
    /// Set type of progress output
    #[arg(long, value_name = "string", default_value = "auto")]
    pub(crate) progress: Progress,
    /// Only "false" is supported: Shoal does not create attestations
    #[arg(long, value_name = "string", value_parser = ["false"])]
    pub(crate) provenance: Option<String>,
    /// Always attempt to pull a newer version of the image
    #[arg(long)]
    pub(crate) pull: bool,
    /// Push all tags of the image after the build
    #[arg(long)]
    pub(crate) push: bool,
    /// Suppress the build output and print image ID on success
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Ignored: intermediate containers are always removed
    #[arg(long, value_name = "bool")]
    pub(crate) rm: Option<bool>,
    /// Only "false" is supported: Shoal does not create attestations
    #[arg(long, value_name = "string", value_parser = ["false"])]
    pub(crate) sbom: Option<String>,
    /// Secret to expose to the build (format: "id=mysecret,src=/local/secret")
    #[arg(long, value_name = "list")]
    pub(crate) secret: Vec<String>,
    /// Size of "/dev/shm"
    #[arg(long, value_name = "bytes")]
    pub(crate) shm_size: Option<Bytes>,
    /// SSH agent to expose to the build (format: "default|name=socket")
    #[arg(long, value_name = "list")]
    pub(crate) ssh: Vec<String>,
    /// Name and optionally a tag in the "name:tag" format
    #[arg(short, long, value_name = "list")]
    pub(crate) tag: Vec<String>,
    /// Name of the build stage to build
    #[arg(long, value_name = "string", default_value = "")]
    pub(crate) target: String,
    /// Ulimit options
    #[arg(long, value_name = "ulimit")]
    pub(crate) ulimit: Vec<Ulimit>,
    #[arg(value_name = "PATH | URL | -")]
    pub(crate) path: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Progress {
    #[default]
    Auto,
    Plain,
    Tty,
    Quiet,
}
