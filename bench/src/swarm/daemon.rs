//! Starts dockerd or Shoal as a single-node cluster in a sandbox.

use std::{
    ffi::{OsStr, OsString},
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::{deadline::Deadline, http::Engine, sandbox::Sandbox};

/// The timeout for a daemon to start. It is generous because startup is not measured.
const START_LIMIT: Duration = Duration::from_mins(1);

/// In the sandbox's `/run`, which is the default location for both daemons.
const EXEC_ROOT: &str = "/run/engine";

/// The directory where the peers were unpacked.
#[derive(Debug, Clone)]
pub(crate) struct Tools {
    pub(crate) directory: PathBuf,
}

impl Tools {
    const BIN: [&str; 6] = [
        "bin",
        "usr/local/sbin",
        "usr/local/bin",
        "usr/sbin",
        "usr/bin",
        "sbin",
    ];

    /// Finds a program, either unpacked or installed.
    pub(crate) fn find(&self, program: &str) -> Result<PathBuf> {
        let unpacked = Self::BIN.iter().map(|bin| self.directory.join(bin));
        let installed = Self::BIN.iter().map(|bin| Path::new("/").join(bin));
        unpacked
            .chain(installed)
            .map(|directory| directory.join(program))
            .find(|path| path.is_file())
            .with_context(|| format!("{program} is missing: run bench/run.sh, which downloads it"))
    }

    /// Returns the environment that an unpacked program needs to find its helpers. `run.sh` provides the libraries.
    pub(crate) fn environment(&self) -> Vec<(OsString, OsString)> {
        let unpacked = Self::BIN.iter().map(|bin| self.directory.join(bin));
        let installed = Self::BIN.iter().map(|bin| Path::new("/").join(bin));
        let path: Vec<OsString> = unpacked.chain(installed).map(OsString::from).collect();
        vec![("PATH".into(), path.join(OsStr::new(":")))]
    }
}

/// A running daemon, with the image and network that the services use.
#[derive(Debug)]
pub(crate) struct Daemon {
    pub(crate) engine: Engine,
    pub(crate) sandbox: Sandbox,
    /// The image ID. With a name, dockerd would query a registry for every task.
    pub(crate) image: String,
    dir: PathBuf,
    /// The binary whose `purge` cleans up inside the sandbox, or `None` if removing the sandbox is enough.
    purge: Option<PathBuf>,
}

impl Daemon {
    /// Starts dockerd with its own containerd and creates a single-node swarm.
    pub(crate) async fn dockerd(
        dir: &Path,
        tools: &Tools,
        cgroup: &str,
        image: &[u8],
    ) -> Result<Self> {
        let mut args = common_args(dir);
        args.extend(["--cgroup-parent".into(), format!("/{cgroup}").into()]);
        args.extend(["--storage-driver", "overlay2"].map(OsString::from));
        let sandbox = Sandbox::start(dir, &tools.find("dockerd")?, &args, &tools.environment())?;
        let mut daemon = Self::new(dir, sandbox, None);
        daemon.wait_answering().await?;
        let init = json!({ "ListenAddr": "127.0.0.1:2377", "AdvertiseAddr": "127.0.0.1" });
        daemon.engine.post("/swarm/init", &init).await?;
        daemon.prepare(image).await?;
        Ok(daemon)
    }

    /// Starts `shoal daemon --local`, which is already a single-node cluster.
    pub(crate) async fn shoal(dir: &Path, shoal: &Path, image: &[u8]) -> Result<Self> {
        Self::shoal_with(dir, shoal, image, &[]).await
    }

    /// Like [`Daemon::shoal`], with additional flags.
    pub(crate) async fn shoal_with(
        dir: &Path,
        shoal: &Path,
        image: &[u8],
        flags: &[&str],
    ) -> Result<Self> {
        let mut args = vec!["daemon".into(), "--local".into()];
        args.extend(flags.iter().map(OsString::from));
        args.extend(common_args(dir));
        let sandbox = Sandbox::start(dir, shoal, &args, &[])?;
        Self::started(dir, sandbox, shoal, image).await
    }

    /// Like [`Daemon::shoal`], with `--userns-remap`. The subordinate IDs exist only in the sandbox.
    pub(crate) async fn remapped(dir: &Path, shoal: &Path, image: &[u8]) -> Result<Self> {
        let script = r#"printf '%s:200000:65536\n' nobody nogroup >/run/subid
            mount --bind /run/subid /etc/subuid
            mount --bind /run/subid /etc/subgid
            exec "$0" daemon --local --userns-remap nobody:nogroup "$@""#;
        let mut args = vec!["-ec".into(), script.into(), shoal.into()];
        args.extend(common_args(dir));
        let sandbox = Sandbox::start(dir, Path::new("/bin/sh"), &args, &[])?;
        Self::started(dir, sandbox, shoal, image).await
    }

    async fn started(dir: &Path, sandbox: Sandbox, shoal: &Path, image: &[u8]) -> Result<Self> {
        let mut daemon = Self::new(dir, sandbox, Some(shoal.to_owned()));
        daemon.wait_answering().await?;
        daemon.prepare(image).await?;
        Ok(daemon)
    }

    fn new(dir: &Path, sandbox: Sandbox, purge: Option<PathBuf>) -> Self {
        Self {
            engine: Engine::new(&dir.join("sock")),
            sandbox,
            image: String::new(),
            dir: dir.to_owned(),
            purge,
        }
    }

    /// Returns the path of the `shoal` binary if this is a Shoal daemon.
    pub(crate) fn program(&self) -> Option<&Path> {
        self.purge.as_deref()
    }

    /// Returns the name and version that the daemon reports.
    pub(crate) async fn version(&mut self) -> Result<String> {
        let version = self.engine.get("/version").await?;
        Ok(text(&version["Version"]).to_owned())
    }

    /// Returns the OCI config that dockerd generates for a default container with memory, PID and CPU limits and no network.
    /// The OCI runtimes are measured with this config.
    pub(crate) async fn container_config(&mut self) -> Result<Value> {
        let body = json!({
            "Image": self.image,
            "Cmd": ["sleep", "1000000"],
            "HostConfig": {
                "NetworkMode": "none",
                "CgroupnsMode": "private",
                "Memory": 256 << 20,
                "CpuPeriod": 100_000,
                "CpuQuota": 50_000,
                "PidsLimit": 100,
            },
        });
        let container = self.engine.post("/containers/create", &body).await?;
        let id = text(&container["Id"]).to_owned();
        let nothing = json!({});
        self.engine
            .post(&format!("/containers/{id}/start"), &nothing)
            .await?;
        let path = self.sandbox.path(&format!(
            "{EXEC_ROOT}/containerd/daemon/io.containerd.runtime.v2.task/moby/{id}/config.json"
        ));
        let config = fs::read(&path).with_context(|| format!("read {}", path.display()));
        self.engine
            .delete(&format!("/containers/{id}?force=1"))
            .await?;
        serde_json::from_slice(&config?).context("read dockerd's container config")
    }

    /// Stops the daemon and removes its data. For Shoal, this runs `purge`.
    pub(crate) fn end(mut self) -> Result<()> {
        self.purge()
    }

    fn purge(&mut self) -> Result<()> {
        let Some(shoal) = self.purge.take() else {
            return Ok(());
        };
        self.sandbox.kill_daemon()?;
        let mut args: Vec<OsString> = vec!["purge".into()];
        args.extend(roots(&self.dir));
        self.sandbox.run(&shoal, &args)
    }

    /// Waits until the daemon responds.
    async fn wait_answering(&mut self) -> Result<()> {
        let limit = Deadline::after(START_LIMIT);
        loop {
            self.sandbox.check()?;
            match self.engine.get("/_ping").await {
                Ok(_) => return Ok(()),
                Err(error) if limit.passed() => {
                    return Err(error.context(self.sandbox.log_tail()));
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// Waits until the node is ready, then creates the image and the network.
    async fn prepare(&mut self, image: &[u8]) -> Result<()> {
        let limit = Deadline::after(START_LIMIT);
        loop {
            let nodes = self.engine.get("/nodes").await;
            let ready = |nodes: &Value| nodes[0]["Status"]["State"] == "ready";
            match nodes {
                Ok(nodes) if ready(&nodes) => break,
                Err(error) if limit.passed() => return Err(error),
                Ok(nodes) if limit.passed() => bail!("the node is not ready: {nodes}"),
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        let import = "/images/create?fromSrc=-&repo=shoal-bench&tag=busybox";
        let answer = self.engine.post_tar(import, image.to_vec()).await?;
        let image = self.engine.get("/images/shoal-bench:busybox/json").await;
        let image =
            image.with_context(|| format!("unexpected response to the image import: {answer}"))?;
        text(&image["Id"]).clone_into(&mut self.image);
        ensure!(!self.image.is_empty(), "the image has no id");
        // Docker's default /24 subnet has room for only about 250 tasks.
        let network = json!({
            "Name": super::workload::NETWORK,
            "Driver": "overlay",
            "IPAM": { "Config": [{ "Subnet": "10.77.0.0/16" }] },
        });
        self.engine.post("/networks/create", &network).await?;
        Ok(())
    }
}

impl Drop for Daemon {
    /// Cleans up like [`Daemon::end`] after a failure or an interruption.
    fn drop(&mut self) {
        if let Err(error) = self.purge() {
            eprintln!(
                "bench: failed to stop the daemon in {}: {error:#}",
                self.dir.display()
            );
        }
    }
}

/// The flags that both daemons understand.
fn common_args(dir: &Path) -> Vec<OsString> {
    let mut socket = OsString::from("unix://");
    socket.push(dir.join("sock"));
    let mut args = vec!["--host".into(), socket];
    args.extend(["--pidfile".into(), dir.join("pid").into()]);
    args.extend(roots(dir));
    args
}

fn roots(dir: &Path) -> [OsString; 4] {
    [
        "--data-root".into(),
        dir.join("data").into(),
        "--exec-root".into(),
        EXEC_ROOT.into(),
    ]
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
