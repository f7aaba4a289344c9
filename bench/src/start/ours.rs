//! Runs containers through Shoal's runtime library, as the daemon does.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use futures_util::TryStreamExt;
use shoal_runtime::{
    CreateRequest, EtcFiles, LogConfig, LogOptions, Rootfs, Runtime, RuntimeConfig, default_spec,
};
use tokio::task::JoinSet;

use super::{
    Plan, Sample,
    bundle::{Files, HOSTNAME, HOSTS, PROGRAM, RESOLV_CONF},
    monotonic, stamp,
};

/// Docker's default capabilities by number (capabilities(7)), taken from `CapEff` in a dockerd container.
const DOCKER_CAPABILITIES: u64 = 0xa804_25fb;

#[derive(Debug, Clone)]
pub(super) struct OurRuntime {
    runtime: Runtime,
    /// The template for all requests, which differ only in their ID.
    request: CreateRequest,
    count: Arc<AtomicUsize>,
}

impl OurRuntime {
    pub(super) async fn open(plan: &Plan, files: &Files) -> Result<Self> {
        let runtime = Runtime::open(RuntimeConfig {
            // Use the sandbox's `/run`, as crun and runc do by default.
            exec_root: "/run/shoal".into(),
            state_root: plan.dir.join("state"),
            supervisor_exe: plan.supervisor.clone(),
            cgroup_parent: plan.cgroup.clone(),
            storage_driver: None,
        })
        .await
        .context("open the runtime")?;
        Ok(Self {
            runtime,
            request: request(plan, files)?,
            count: Arc::default(),
        })
    }

    /// Runs one container from the request to its deletion. The time excludes reading its output.
    pub(super) async fn run(&self) -> Result<Sample> {
        Box::pin(self.run_one(self.next())).await
    }

    /// Runs one container that cannot use a prepared sandbox, because its masked paths are in a different order. This works
    /// only if it is not called several times in a row.
    pub(super) async fn run_cold(&self) -> Result<Sample> {
        let mut request = self.next();
        let mut hidden = request.spec.linux().clone().unwrap_or_default();
        let mut paths = hidden.masked_paths().clone().unwrap_or_default();
        paths.reverse();
        hidden.set_masked_paths(Some(paths));
        request.spec.set_linux(Some(hidden));
        Box::pin(self.run_one(request)).await
    }

    async fn run_one(&self, request: CreateRequest) -> Result<Sample> {
        let id = request.id.clone();
        let requested = monotonic()?;
        self.to_exit(request).await?;
        let ended = monotonic()?;
        let options = LogOptions {
            stdout: true,
            follow: true,
            ..LogOptions::default()
        };
        let line = pin!(self.runtime.logs(&id, options))
            .try_next()
            .await
            .context("read the log")?;
        let deleting = monotonic()?;
        self.runtime.delete(&id).await.context("delete")?;
        let deleted = monotonic()?;
        let printed = line.context("the container printed nothing")?.bytes;
        Ok(Sample {
            to_main: stamp(&printed)?.saturating_sub(requested),
            whole: (ended + deleted).saturating_sub(requested + deleting),
        })
    }

    /// Returns the time to run `count` containers, `parallel` at a time.
    pub(super) async fn burst(&self, parallel: usize, count: usize) -> Result<Duration> {
        let next = Arc::new(AtomicUsize::new(0));
        let mut workers = JoinSet::new();
        let started = monotonic()?;
        for _ in 0..parallel {
            let (ours, next) = (self.clone(), Arc::clone(&next));
            workers.spawn(async move {
                while next.fetch_add(1, Ordering::Relaxed) < count {
                    let request = ours.next();
                    let id = request.id.clone();
                    ours.to_exit(request).await?;
                    ours.runtime.delete(&id).await.context("delete")?;
                }
                anyhow::Ok(())
            });
        }
        for result in workers.join_all().await {
            result?;
        }
        Ok(monotonic()?.saturating_sub(started))
    }

    /// Stops the supervisor, which fails if any container still exists.
    pub(super) async fn close(self) -> Result<()> {
        let left = self.runtime.list().await.context("list containers")?;
        ensure!(left.is_empty(), "containers were not deleted: {left:?}");
        let ended = self.runtime.shutdown_supervisor().await;
        ended.context("stop the supervisor")
    }

    async fn to_exit(&self, request: CreateRequest) -> Result<()> {
        let id = request.id.clone();
        self.runtime.create(request).await.context("create")?;
        self.runtime.start(&id).await.context("start")?;
        let status = self.runtime.wait(&id).await.context("wait")?;
        ensure!(status.code == 0, "the container ended with {status:?}");
        Ok(())
    }

    fn next(&self) -> CreateRequest {
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        CreateRequest {
            id: format!("{number:064x}"),
            ..self.request.clone()
        }
    }
}

/// Returns Docker's default spec with the same limits as dockerd's container.
fn request(plan: &Plan, files: &Files) -> Result<CreateRequest> {
    // Convert through JSON to copy the limits from dockerd's config exactly.
    let mut spec = serde_json::to_value(default_spec()).context("encode the default spec")?;
    spec["process"]["args"] = serde_json::json!([PROGRAM]);
    for resource in ["memory", "cpu", "pids"] {
        spec["linux"]["resources"][resource] = plan.config["linux"]["resources"][resource].clone();
    }
    Ok(CreateRequest {
        files: Vec::new(),
        id: String::new(),
        spec: serde_json::from_value(spec).context("decode the spec")?,
        rootfs: Rootfs {
            layers_dir: files.layers_dir.clone(),
            lower: files.layers.clone(),
        },
        layer: shoal_runtime::Layer::Volatile,
        user: String::new(),
        groups: Vec::new(),
        etc: EtcFiles {
            hostname: HOSTNAME.to_vec(),
            hosts: HOSTS.to_vec(),
            resolv_conf: RESOLV_CONF.to_vec(),
        },
        log: LogConfig::default(),
        seccomp: Some(shoal_runtime::default_seccomp(DOCKER_CAPABILITIES)),
        init: false,
        input: shoal_runtime::Input::Nothing,
        runtime: None,
        remap: None,
    })
}
