//! Runs a `COPY` or `ADD` step: computes its cache key, and writes its layer on a cache miss.

use std::{
    io::{self, Write},
    sync::Arc,
};

use rustix::fs::FileType;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use shoal_engine::{
    Tree,
    image::{dockerfile::is_remote, pattern::Ignored},
};

use crate::{
    blocking::blocking,
    builder::{ActiveStep, Build},
    chmod::chmod,
    copy::{self, CopyArgs, MissingSource, Overrides, Selection},
    error::BuildError,
    layer::LayerWriter,
    parse::Copy,
    state::{State, key},
    steps::owner,
};

/// The files from one origin: their tree, the source patterns, and the default metadata.
pub(crate) type Part = (Arc<Tree>, Vec<String>, Overrides);

/// A [`Part`] with its sources resolved to files.
type Listed = (Arc<Tree>, Selection, Overrides);

/// The destination of the files, and their metadata.
struct Destination {
    into: Arc<Tree>,
    target: String,
    owner: Option<(u32, u32)>,
    mode: Option<String>,
    exclude: Ignored,
    parents: bool,
    has_several: bool,
    /// Set by `--link`: the layer must not depend on the contents of `into`.
    is_linked: bool,
    /// The upper bound for modification times.
    latest: Option<i64>,
}

impl Build {
    /// Runs the instruction. Returns whether it was cached.
    pub(crate) async fn copy(
        &self,
        state: &mut State,
        copy: &Copy,
        history_entry: &str,
        active: &ActiveStep,
    ) -> Result<bool, BuildError> {
        let destination = self.destination(state, copy, active)?;
        let below = if copy.link {
            Vec::new()
        } else {
            state.layers.clone()
        };
        let (over, implied) = (
            destination.into.clone(),
            destination.owner.unwrap_or((0, 0)),
        );
        let times = (self.epoch, destination.latest);
        // The source names are not part of the key, because the same files produce the same layer.
        let step = self.request.cache_key(&json!([
            if copy.add { "add" } else { "copy" },
            below,
            copy.link,
            destination.target,
            implied,
            times
        ]));
        let describe = |kind: &str, key: &str| {
            if self.request.is_classic {
                by_content(copy, kind, key)
            } else {
                history_entry.to_owned()
            }
        };
        // A checksum identifies the download, so a cached step need not fetch it.
        let by_checksum = checksum(copy).map(|sum| {
            let how = json!([
                sum,
                copy.sources,
                destination.owner,
                destination.mode,
                copy.unpack,
                copy.exclude
            ]);
            format!("{step}/{}", key(&how))
        });
        if let Some(key) = &by_checksum {
            let _alone = self.store.claim(key).await;
            if let Some(image) = self.cached_step(key, &below, active).await {
                state.adopt(key.clone(), &image, &describe("file", key));
                return Ok(true);
            }
        }
        let sources = self.sources(copy, active).await?;
        let listed = blocking(move || destination.list(sources)).await;
        let (parts, digest) = listed.map_err(|mut error| {
            if let Some(missing) = error
                .get_mut()
                .and_then(|e| e.downcast_mut::<MissingSource>())
            {
                missing.origin.clone_from(&copy.from);
            }
            failed(copy, &error.to_string(), active)
        })?;
        let kind = if by_checksum.is_some() {
            "file"
        } else {
            kind_of(&parts)
        };
        let key = by_checksum.unwrap_or_else(|| format!("{step}/{digest}"));
        let history_entry = describe(kind, &key);
        let now = self.now();
        let kept = self.cached_or_write(&key, below, active, move |out| {
            let mut layer = LayerWriter::new(out, &over, implied, now).for_image();
            for (files, items, overrides) in parts {
                copy::write(&files, &items, overrides, &mut layer)?;
            }
            layer.finish()?.flush()
        });
        let (image, is_cached) = kept.await?;
        if copy.link {
            state.add_linked_layer(key, &image, &history_entry);
        } else {
            state.adopt(key, &image, &history_entry);
        }
        Ok(is_cached)
    }

    fn destination(
        &self,
        state: &mut State,
        copy: &Copy,
        active: &ActiveStep,
    ) -> Result<Destination, BuildError> {
        let into = self.files(state, active)?;
        let user = copy.chown.as_ref().filter(|user| !user.is_empty());
        let owner = user.map(|user| owner(&into, user, active)).transpose()?;
        let mode = copy.chmod.clone().filter(|mode| !mode.is_empty());
        if mode
            .as_ref()
            .is_some_and(|mode| chmod(mode, 0, false).is_none())
        {
            let text = "--chmod must be an octal or symbolic mode, such as 755 or u=rwX,go=rX";
            return Err(failed(copy, text, active));
        }
        let directory = state.settings.text("WorkingDir");
        let target = match copy.target.as_str() {
            "." => format!("{directory}/./"),
            target if target.starts_with('/') => target.to_owned(),
            target => format!("{directory}/{target}"),
        };
        let exclude = Ignored::of(copy.exclude.iter().map(String::as_str));
        Ok(Destination {
            into,
            target,
            owner,
            mode,
            exclude: exclude.map_err(|error| failed(copy, &error.to_string(), active))?,
            parents: copy.parents,
            has_several: copy.sources.len() > 1,
            is_linked: copy.link,
            latest: self.latest(),
        })
    }
}

impl Destination {
    /// Returns the files and their digest. This function blocks.
    fn list(&self, sources: Vec<Part>) -> io::Result<(Vec<Listed>, String)> {
        let (mut parts, mut all) = (Vec::new(), Sha256::new());
        for (files, sources, overrides) in sources {
            let owner = self.owner.or(overrides.owner);
            let overrides = Overrides { owner, ..overrides };
            let args = CopyArgs {
                sources: &sources,
                target: &self.target,
                parents: self.parents,
                has_several: self.has_several,
                exclude: &self.exclude,
            };
            let mut items = copy::select(&files, &self.into, &args)?;
            if let Some(mode) = self.mode.as_ref().filter(|_| !overrides.keeps_modes) {
                items.set_mode(mode, &self.into)?;
            }
            items.latest = self.latest;
            all.update(copy::digest(&files, &items, overrides)?);
            if self.is_linked {
                all.update(copy::destination_digest(&files, &items, &self.into)?);
            }
            parts.push((files, items, overrides));
        }
        Ok((parts, hex::encode(all.finalize())))
    }
}

/// Returns the history entry in the classic builder's format, which identifies files by digest: `COPY file:DIGEST in /app`.
fn by_content(copy: &Copy, kind: &str, key: &str) -> String {
    let name = if copy.add { "ADD" } else { "COPY" };
    let digest = key.rsplit('/').next().unwrap_or(key);
    let owner = copy.chown.as_ref().map(|user| format!("--chown={user} "));
    let owner = owner.unwrap_or_default();
    format!("{name} {owner}{kind}:{digest} in {}", copy.target)
}

fn kind_of(parts: &[Listed]) -> &'static str {
    let mut items = parts.iter().flat_map(|(_, items, _)| items.named());
    match (items.next(), items.next()) {
        (Some(first), _) if first.status.kind == FileType::Directory => "dir",
        (Some(_), None) => "file",
        _ => "multi",
    }
}

/// Returns the checksum if the instruction downloads exactly one file.
fn checksum(copy: &Copy) -> Option<&str> {
    let is_download = matches!(&copy.sources[..], [source] if is_remote(source));
    let sum = copy.checksum.as_deref();
    sum.filter(|sum| is_download && sum.starts_with("sha256:") && !copy.link)
}

fn failed(copy: &Copy, problem: &str, active: &ActiveStep) -> BuildError {
    let name = if copy.add { "ADD" } else { "COPY" };
    active.error(format!("{name} failed: {problem}"))
}
