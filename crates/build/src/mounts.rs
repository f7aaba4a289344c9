//! `RUN --mount`: prepares the mounts of a step.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde_json::{Value, json};
use shoal_engine::{
    blueprint::{MountPoint, MountSource},
    image::{Scratch, pattern::clean},
    runtime::ContainerFile,
};
use shoal_types::spec::Bind;
use tokio::task::JoinSet;

use crate::{
    agent,
    blocking::blocking,
    builder::{ActiveStep, Build},
    cache_mounts,
    error::BuildError,
    mount_source::MountFiles,
    parse::{Command, Heredoc, Mount, MountKind, Run},
    state::State,
};

/// The directory in which a step finds its script.
pub(crate) const SCRIPTS: &str = "/dev/pipes";

const SECRET_MODE: u32 = 0o400;

/// The mounts of a step, which last until this is dropped.
#[derive(Default)]
pub(crate) struct PreparedMounts {
    pub(crate) points: Vec<MountPoint>,
    pub(crate) files: Vec<ContainerFile>,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) scratch: Vec<Scratch>,
    /// The tasks that forward SSH agents.
    pub(crate) agents: Vec<JoinSet<()>>,
    /// Protect caches from pruning, and unshared caches from other steps.
    locks: Vec<File>,
}

/// A mount with its variables expanded and its files listed.
pub(crate) struct ResolvedMount {
    mount: Mount,
    files: Option<MountFiles>,
}

impl ResolvedMount {
    /// The mount's part of the step's cache key. The content of a cache or a secret is not included.
    pub(crate) fn key(&self) -> Value {
        let mount = &self.mount;
        let id = Some(&mount.id).filter(|_| !matches!(mount.kind, MountKind::Cache(_)));
        let files = self.files.as_ref().map(|files| &files.digest);
        json!([
            format!("{:?}", mount.kind),
            mount.target,
            id,
            mount.env,
            mount.uid,
            mount.gid,
            mount.mode,
            mount.read_only,
            mount.required,
            files
        ])
    }

    fn cache_name(&self) -> String {
        cache_mounts::name(&self.mount, self.files.as_ref())
    }
}

impl Build {
    /// Resolves the mounts of a step. Nothing is copied or locked yet, because the step may be cached.
    pub(crate) async fn resolve_mounts(
        &self,
        run: &Run,
        state: &State,
        active: &ActiveStep,
    ) -> Result<Vec<Arc<ResolvedMount>>, BuildError> {
        let lookup = |name: &str| state.variable(name);
        let expanded = |text: &str| self.expander.word(text, &lookup);
        let mut resolved = Vec::new();
        for mount in &run.mounts {
            let mut mount = mount.expanded(&expanded).map_err(|e| active.error(e))?;
            if !mount.target.is_empty() && !mount.target.starts_with('/') {
                let directory = state.settings.text("WorkingDir");
                mount.target = format!("{directory}/{}", mount.target);
            }
            if let (Some(scope), MountKind::Cache(_)) = (&self.request.scope, mount.kind) {
                mount.id = format!(
                    "stack {}: {}",
                    scope.stack,
                    cache_mounts::name(&mount, None)
                );
            }
            let source = [mount.source.clone()];
            let tree = match (mount.kind, &mount.from) {
                (MountKind::Bind | MountKind::Cache(_), Some(from)) => {
                    Some(self.from(from, active).await?)
                }
                (MountKind::Bind, None) => Some(self.context(&source, active).await?),
                _ => None,
            };
            let files = blocking(move || tree.map(|tree| MountFiles::list(tree, &source[0]))).await;
            let files = files
                .transpose()
                .map_err(|error| unreadable(&mount, &error, active))?;
            resolved.push(Arc::new(ResolvedMount { mount, files }));
        }
        Ok(resolved)
    }

    pub(crate) async fn mounts(
        &self,
        run: &Run,
        resolved: &[Arc<ResolvedMount>],
        active: &ActiveStep,
    ) -> Result<PreparedMounts, BuildError> {
        let mut mounted = PreparedMounts::default();
        let caches = self.caches(&mut mounted, resolved).await;
        let caches = caches
            .map_err(|error| active.error(format!("failed to open a cache mount: {error}")))?;
        for one in resolved {
            let mount = &one.mount;
            match mount.kind {
                MountKind::Bind => {
                    let bound = self.bind(&mut mounted, one).await;
                    bound.map_err(|error| unreadable(mount, &error, active))?;
                }
                MountKind::Cache(_) => {
                    let directory = &caches[&one.cache_name()];
                    mounted.add(directory, &mount.target, mount.read_only == Some(true));
                }
                MountKind::Tmpfs => {
                    // Backed by disk, so that programs can be executed there and it needs no size limit.
                    let scratch = self.engine.images().scratch();
                    let made = shoal_engine::on_disk(|| {
                        fs::create_dir(scratch.path()).and_then(|()| {
                            let mode = fs::Permissions::from_mode(0o1777);
                            fs::set_permissions(scratch.path(), mode)
                        })
                    });
                    made.map_err(|error| active.error(error))?;
                    mounted.add(scratch.path(), &mount.target, false);
                    mounted.scratch.push(scratch);
                }
                MountKind::Secret => self.secret(&mut mounted, mount, active).await?,
                MountKind::Ssh => self.agent(&mut mounted, mount, active).await?,
            }
        }
        if let (Command::Shell(_), [script]) = (&run.command, &run.heredocs[..])
            && script.content.starts_with("#!")
        {
            let scratch = self.engine.images().scratch();
            let path = scratch.path().join(script_name(script));
            let made = shoal_engine::on_disk(|| {
                fs::create_dir(scratch.path())
                    .and_then(|()| fs::write(&path, &script.content))
                    .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
            });
            made.map_err(|error| active.error(error))?;
            mounted.add(scratch.path(), SCRIPTS, true);
            mounted.scratch.push(scratch);
        }
        // Parents are mounted before their children.
        mounted
            .points
            .sort_by_key(|point| point.target.components().count());
        Ok(mounted)
    }

    async fn agent(
        &self,
        mounted: &mut PreparedMounts,
        mount: &Mount,
        active: &ActiveStep,
    ) -> Result<(), BuildError> {
        let id = if mount.id.is_empty() {
            agent::DEFAULT
        } else {
            &mount.id
        };
        if let Err(problem) = self.credentials.check_agent(id).await {
            if mount.required {
                return Err(active.error(problem));
            }
            return Ok(());
        }
        let target = if mount.target.is_empty() {
            format!("/run/buildkit/ssh_agent.{}", mounted.agents.len())
        } else {
            mount.target.clone()
        };
        let scratch = self.engine.images().scratch();
        let mode = mount.mode.unwrap_or(agent::SOCKET_MODE);
        let listener = agent::listen(scratch.path(), mode, Some((mount.uid, mount.gid)));
        let listener =
            listener.map_err(|error| active.error(format!("--mount=type=ssh: {error}")))?;
        mounted.add(&scratch.path().join(agent::DEFAULT), &target, false);
        mounted.scratch.push(scratch);
        if mounted.agents.is_empty() {
            mounted.env.push((agent::VARIABLE.to_owned(), target));
        }
        mounted.agents.push(agent::serve(
            listener,
            agent::forwarded(&self.credentials, id),
        ));
        Ok(())
    }

    async fn secret(
        &self,
        mounted: &mut PreparedMounts,
        mount: &Mount,
        active: &ActiveStep,
    ) -> Result<(), BuildError> {
        let found = self.credentials.secret(&mount.id).await;
        let Some(data) = found.map_err(|error| active.error(error))? else {
            if mount.required {
                let id = &mount.id;
                let text =
                    format!("secret {id}: not found; pass it with --secret id={id},src=FILE");
                return Err(active.error(text));
            }
            return Ok(());
        };
        if let Some(name) = &mount.env {
            let value = String::from_utf8_lossy(&data).into_owned();
            mounted.env.push((name.clone(), value));
            if mount.target.is_empty() {
                return Ok(());
            }
        }
        let target = if mount.target.is_empty() {
            format!("/run/secrets/{}", mount.id)
        } else {
            mount.target.clone()
        };
        mounted.files.push(ContainerFile {
            target,
            uid: mount.uid,
            gid: mount.gid,
            mode: mount.mode.unwrap_or(SECRET_MODE),
            data,
        });
        Ok(())
    }

    /// Opens each cache once, in name order, so that steps cannot deadlock on the locks.
    async fn caches(
        &self,
        mounted: &mut PreparedMounts,
        resolved: &[Arc<ResolvedMount>],
    ) -> io::Result<BTreeMap<String, PathBuf>> {
        let mut wanted = BTreeMap::new();
        for one in resolved {
            if let MountKind::Cache(sharing) = one.mount.kind {
                wanted
                    .entry(one.cache_name())
                    .or_insert_with(|| (one.clone(), sharing));
            }
        }
        let mut opened = BTreeMap::new();
        for (name, (one, sharing)) in wanted {
            let images = self.engine.images().clone();
            let open = move || cache_mounts::open(&images, &one.mount, sharing, one.files.as_ref());
            let (directory, lock) = blocking(open).await?;
            mounted.locks.push(lock);
            opened.insert(name, directory);
        }
        Ok(opened)
    }

    /// Mounts a copy of the files. Writes are discarded after the step.
    async fn bind(
        &self,
        mounted: &mut PreparedMounts,
        resolved: &Arc<ResolvedMount>,
    ) -> io::Result<()> {
        let (scratch, one) = (self.engine.images().scratch(), resolved.clone());
        let copied = blocking(move || {
            let files = one.files.as_ref().expect("a bind mount has source files");
            files.write(scratch.path()).map(|path| (scratch, path))
        });
        let (scratch, path) = copied.await?;
        mounted.add(
            &path,
            &resolved.mount.target,
            resolved.mount.read_only != Some(false),
        );
        mounted.scratch.push(scratch);
        Ok(())
    }
}

fn unreadable(mount: &Mount, error: &io::Error, active: &ActiveStep) -> BuildError {
    active.error(format!("--mount source={}: {error}", mount.source))
}

impl PreparedMounts {
    pub(crate) fn add(&mut self, source: &Path, target: &str, read_only: bool) {
        self.points.push(MountPoint {
            source: MountSource::Bind(Bind {
                source: source.to_owned(),
                propagation: String::new(),
                non_recursive: false,
                create_mountpoint: false,
            }),
            target: PathBuf::from(format!("/{}", clean(target))),
            read_only,
        });
    }
}

/// The file name of a script. The delimiter of its here-document may be any word, also a path.
pub(crate) fn script_name(script: &Heredoc) -> String {
    match script.name.as_str() {
        "." | ".." => "script".to_owned(),
        name => name.replace('/', "_"),
    }
}
