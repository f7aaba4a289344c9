//! What each instruction does to its stage.

use std::{
    io::{self, BufWriter, Write},
    sync::Arc,
};

use rustix::fs::FileType;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use shoal_engine::{
    Tree,
    container::signal,
    error_chain,
    image::{CommitError, Image},
};

use crate::{
    BuildError,
    builder::{Begun, Build},
    layer::{LayerWriter, Look},
    parse::{Copy, Instruction, Kind},
    plan::{Source, source},
    state::State,
    words::{expand, expand_list, expand_text},
};

impl Build {
    /// Does one instruction; whether nothing had to be done for it.
    pub(crate) async fn carry_out(
        &self,
        state: &mut State,
        stage: usize,
        step: &Instruction,
        begun: &Begun,
    ) -> Result<bool, BuildError> {
        let escape = self.file.escape;
        let before = state.clone();
        let lookup = |name: &str| before.variable(name);
        let expanded =
            |text: &str| expand(text, escape, &lookup).map_err(|error| begun.error(error));
        let settings = &mut state.settings;
        match &step.kind {
            Kind::Run(run) => return self.run(state, stage, run, begun).await,
            Kind::Copy(copy) => {
                let in_text = |text: &str| {
                    expand_text(text, escape, &lookup).map_err(|error| begun.error(error))
                };
                let copy = expand_copy(copy, &expanded, &in_text)?;
                return self.copy(state, stage, &copy, &step.source, begun).await;
            }
            Kind::Workdir(path) => {
                let path = expanded(path)?;
                let directory = settings.enter(&path);
                return self.workdir(state, stage, &directory, begun).await;
            }
            Kind::Arg(args) => {
                for (name, default) in args {
                    let given = self.request.args.get(name).cloned();
                    let value = match (given, default) {
                        (Some(given), _) => Some(given),
                        // Unlike `ENV`, it sees those before it in its own line.
                        (None, Some(default)) => {
                            let value = expand(default, escape, &|name| state.variable(name));
                            Some(value.map_err(|error| begun.error(error))?)
                        }
                        (None, None) => self.plan.globals.get(name).cloned(),
                    };
                    if let Some(value) = value {
                        state.args.insert(name.clone(), value);
                        state.later_args.insert(name.clone());
                    }
                }
            }
            Kind::Env(pairs) => {
                for (name, value) in pairs {
                    let name = expanded(name)?;
                    settings.set_env(&name, &expanded(value)?);
                    state.later_args.remove(&name);
                }
            }
            Kind::Label(pairs) => {
                for (name, value) in pairs {
                    settings.set_label(expanded(name)?, expanded(value)?);
                }
            }
            Kind::User(user) => settings.set("User", json!(expanded(user)?)),
            Kind::Cmd(command) => settings.set_command(command),
            Kind::Entrypoint(command) => settings.set_entrypoint(command),
            Kind::Expose(words) => {
                let words = expand_list(words, escape, &lookup);
                for word in words.map_err(|error| begun.error(error))? {
                    settings.expose(&word).map_err(|error| begun.error(error))?;
                }
            }
            Kind::Volume(paths) => {
                for path in paths {
                    let path = expanded(path)?;
                    if path.trim().is_empty() {
                        return Err(begun.error("VOLUME specified can not be an empty string"));
                    }
                    settings.add_volume(path);
                }
            }
            Kind::StopSignal(name) => {
                let name = expanded(name)?;
                if signal::number(&name).is_none() {
                    return Err(begun.error(format!("invalid signal: {name}")));
                }
                settings.set("StopSignal", json!(name));
            }
            Kind::Shell(words) => settings.set("Shell", json!(words)),
            Kind::Healthcheck(check) => settings.set_health(check.as_ref()),
            Kind::Onbuild(text) => settings.add_trigger(text),
            Kind::From { .. } | Kind::Maintainer(_) => {}
        }
        state.note(&step.source);
        Ok(true)
    }

    async fn workdir(
        &self,
        state: &mut State,
        stage: usize,
        directory: &str,
        begun: &Begun,
    ) -> Result<bool, BuildError> {
        let what = format!("WORKDIR {directory}");
        let over = self.files(state, begun)?;
        let is_there = is_directory(&over, directory);
        if is_there.map_err(|error| begun.error(format!("{what}: {error}")))? {
            state.note(&what);
            return Ok(true);
        }
        let user = state.settings.text("User").to_owned();
        let owner = if user.is_empty() {
            (0, 0)
        } else {
            owner(&over, &user, begun)?
        };
        let key = key(&json!([
            "workdir",
            state.layers,
            directory,
            owner,
            self.epoch
        ]));
        let now = self.now();
        let path = directory.trim_matches('/').to_owned();
        let kept = self.kept(stage, &key, state.layers.clone(), begun, move |out| {
            let mut layer = LayerWriter::new(out, &over, owner, now);
            let look = Look {
                mode: 0o755,
                uid: owner.0,
                gid: owner.1,
                modified: now,
            };
            layer.directory(path.as_bytes(), look)?;
            layer.finish()?.flush()
        });
        let (image, is_cached) = kept.await?;
        state.adopt(key, &image, &what);
        Ok(is_cached)
    }

    /// Clients that show one step at a time are told which settings are as in an earlier build, and what the image is by then.
    pub(crate) async fn settled(
        &self,
        state: &State,
        stage: usize,
        begun: &Begun,
    ) -> Result<(bool, String), BuildError> {
        if !self.request.in_order {
            return Ok((true, String::new()));
        }
        let config = state.settings.config();
        let key = key(&json!(["setting", state.layers, config, state.args]));
        let kept = self.kept(stage, &key, state.layers.clone(), begun, |_| Ok(()));
        let (image, is_cached) = kept.await?;
        Ok((is_cached, image.id.to_string()))
    }

    /// The files that a stage has by now.
    pub(crate) fn files(&self, state: &State, begun: &Begun) -> Result<Tree, BuildError> {
        let tree = self.engine.tree(&state.lower);
        tree.map_err(|error| begun.error(format!("open the files of the image: {error}")))
    }

    /// What a step left earlier, or what `write` packs now; and which of them it was.
    pub(crate) async fn kept(
        &self,
        stage: usize,
        key: &str,
        below: Vec<shoal_engine::image::Digest>,
        begun: &Begun,
        write: impl FnOnce(BufWriter<&mut std::fs::File>) -> std::io::Result<()> + Send + 'static,
    ) -> Result<(Arc<Image>, bool), BuildError> {
        let _alone = self.workshop.claim(key).await;
        if let Some(image) = self.done_before(stage, key, &below, begun).await {
            return Ok((image, true));
        }
        let packed = self.workshop.keep(key, below, move |file| {
            write(BufWriter::with_capacity(128 << 10, file))
        });
        match packed.await {
            Ok(image) => Ok((image, false)),
            Err(CommitError::Pack(error)) => Err(begun.error(error)),
            Err(error) => Err(begun.error(error_chain(&error))),
        }
    }

    /// The image that a stage names. One that is nowhere may be an earlier stage, misspelt.
    pub(crate) async fn image_for(
        &self,
        stage: usize,
        name: &str,
        begun: &Begun,
    ) -> Result<Arc<Image>, BuildError> {
        let found = self.image(name, &self.plan.platforms[stage], begun).await;
        found.map_err(|mut error| {
            if let BuildError::Step { problem, .. } = &mut error {
                let earlier = self.file.stages[..stage].iter();
                problem.push_str(&crate::parse::hint(
                    name,
                    earlier.filter_map(|stage| stage.name.as_deref()),
                ));
            }
            error
        })
    }

    /// What a name in `--from` stands for.
    pub(crate) async fn from(
        &self,
        name: &str,
        stage: usize,
        begun: &Begun,
    ) -> Result<Arc<Tree>, BuildError> {
        let found = source(&self.file.stages[..stage], &self.request.contexts, name);
        let tree = match found.map_err(|error| begun.error(error))? {
            Source::Context(name) => return self.named_context(&name, begun).await,
            Source::Scratch => self.engine.tree(&[]),
            Source::Stage(stage) => self.engine.tree(&self.stage(stage).await?.lower),
            Source::Image(name) => {
                let image = self.image_for(stage, &name, begun).await?;
                self.engine.tree(&image.lower)
            }
        };
        let tree = tree.map_err(|error| begun.error(error))?;
        Ok(Arc::new(tree))
    }
}

/// Whether a directory is there, or could be made.
fn is_directory(over: &Tree, path: &str) -> io::Result<bool> {
    let real = over.resolve(path.as_bytes())?;
    let ends = (1..=real.len()).filter(|end| real.get(*end).is_none_or(|byte| *byte == b'/'));
    for end in ends {
        match over.status(&real[..end])? {
            None => return Ok(false),
            Some(status) if status.kind == FileType::Directory => {}
            Some(_) => {
                let file = String::from_utf8_lossy(&real[..end]);
                let text = format!("/{file} is a file, and no directory");
                return Err(io::Error::new(io::ErrorKind::NotADirectory, text));
            }
        }
    }
    Ok(true)
}

/// Whose files are to be.
pub(crate) fn owner(over: &Tree, user: &str, begun: &Begun) -> Result<(u32, u32), BuildError> {
    let unknown = || {
        begun.error(format!(
            "unable to find user {user}: no matching entries in passwd file"
        ))
    };
    let user = user.strip_suffix(':').unwrap_or(user);
    // A group alone leaves the user at root.
    let of_group = user.strip_prefix(':').map(|group| format!("0:{group}"));
    let user = of_group.as_deref().unwrap_or(user);
    // A number alone is that of the group, too.
    if let Ok(number) = user.parse() {
        return Ok((number, number));
    }
    over.owner(user).ok_or_else(unknown)
}

fn expand_copy(
    copy: &Copy,
    expanded: &impl Fn(&str) -> Result<String, BuildError>,
    in_text: &impl Fn(&str) -> Result<String, BuildError>,
) -> Result<Copy, BuildError> {
    let maybe = |text: &Option<String>| text.as_deref().map(expanded).transpose();
    let all = |texts: &[String]| -> Result<Vec<String>, BuildError> {
        texts.iter().map(|text| expanded(text)).collect()
    };
    let mut heredocs = copy.heredocs.clone();
    for heredoc in heredocs.iter_mut().filter(|heredoc| heredoc.expand) {
        heredoc.content = in_text(&heredoc.content)?;
    }
    Ok(Copy {
        chown: maybe(&copy.chown)?,
        chmod: maybe(&copy.chmod)?,
        checksum: maybe(&copy.checksum)?,
        exclude: all(&copy.exclude)?,
        sources: all(&copy.sources)?,
        target: expanded(&copy.target)?,
        heredocs,
        ..copy.clone()
    })
}

/// Names what went into a step.
pub(crate) fn key(parts: &serde_json::Value) -> String {
    hex::encode(Sha256::digest(parts.to_string()))
}

pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
