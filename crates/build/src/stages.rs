//! Schedules the stages of a build and runs their steps in order.
//!
//! Each stage is a future of its own, and a stage that needs another one waits for its result. No stage runs inside another, so the
//! length of a chain costs no stack.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use shoal_engine::image::words::abbreviated;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::{
    ancestors::lineage,
    builder::{ActiveStep, Build},
    client::Event,
    context::Context,
    error::BuildError,
    limits::{INSTRUCTIONS_MAX, LAYERS_MAX, SETTINGS_MAX, check_count, check_size},
    parse::{Copy, Instruction, Kind, parse_one},
    plan::{Source, source, sources},
    state::State,
};

/// The bytes of memory that a stage uses per layer.
const LAYER_BYTES: usize = 128;

impl Build {
    /// Builds every stage that the target needs, and returns the target. The first error ends all stages.
    pub(crate) async fn run_stages(
        &self,
        mut requested: UnboundedReceiver<usize>,
    ) -> Result<Arc<State>, BuildError> {
        let mut planned = self.plan.needed().into_iter();
        let mut started = BTreeSet::new();
        let mut running = FuturesUnordered::<BoxFuture<'_, Result<(), BuildError>>>::new();
        loop {
            let may_start = !self.request.is_classic || running.is_empty();
            let number = if may_start && let Some(number) = planned.next() {
                number
            } else {
                tokio::select! {
                    biased;
                    Some(number) = requested.recv() => number,
                    done = running.next() => match done {
                        Some(Ok(())) => continue,
                        Some(Err(error)) => return Err(error),
                        None => break,
                    },
                }
            };
            if started.insert(number) {
                running.push(self.run_stage(number).boxed());
            }
        }
        Ok(self.stage(self.plan.target).await)
    }

    /// Waits for the result of a stage.
    pub(crate) async fn stage(&self, number: usize) -> Arc<State> {
        // The receiver lives until all stages have ended.
        let _ = self.stages.requests.send(number);
        self.stages.results[number].wait().await.clone()
    }

    async fn run_stage(&self, number: usize) -> Result<(), BuildError> {
        let mut state = self.build_stage(number).await?;
        // Closes the directories of its layers.
        state.files = None;
        if number != self.plan.target {
            // Scripts find a stage by its label. Other stages stay in the cache, which is bounded.
            let steps = &self.file.stages[number].steps;
            if self.request.is_classic
                && steps.iter().any(|step| matches!(step.kind, Kind::Label(_)))
            {
                state.image = self.store_untagged(&state).await?;
            }
            self.client.report(Event::StageBuilt {
                image: &state.image,
            });
        }
        // Each stage is started once.
        let _ = self.stages.results[number].set(Arc::new(state));
        Ok(())
    }

    async fn build_stage(&self, number: usize) -> Result<State, BuildError> {
        let stage = &self.file.stages[number];
        let mut counter = StepCounter::new(self, number);
        if let Source::Stage(base) = self.plan.bases[number] {
            self.stage(base).await;
        }
        let permit = self.shared.running_steps.acquire().await;
        let active = self.begin(number, &stage.from, &counter.next(&stage.from.kind));
        let mut base = self.base(&active).await;
        if let Err(error) = &base
            && self.reclaim(error, &active).await
        {
            base = self.base(&active).await;
        }
        let base = base.and_then(|state| {
            self.charge(state.size() + state.layers.len() * LAYER_BYTES, &active)?;
            Ok(state)
        });
        drop(permit);
        let mut state = base.inspect_err(|error| self.report_failure(&active, error))?;

        let triggers = state.settings.take_triggers();
        if self.request.is_classic && !triggers.is_empty() {
            let plural = if triggers.len() == 1 { "" } else { "s" };
            self.warn(
                &active,
                &format!("# Executing {} build trigger{plural}", triggers.len()),
            );
        }
        self.end(&active, false, &state.image);

        for text in triggers {
            let trigger = parse_one(&text).map_err(|error| BuildError::Step {
                problem: format!("ONBUILD {}: {}", abbreviated(&text), error.problem),
                lines: stage.from.lines,
            })?;
            let trigger = Instruction {
                lines: stage.from.lines,
                ..trigger
            };
            self.step(&mut state, number, &trigger, &counter.next(&trigger.kind))
                .await?;
        }
        for step in &stage.steps {
            self.step(&mut state, number, step, &counter.next(&step.kind))
                .await?;
        }
        Ok(state)
    }

    async fn step(
        &self,
        state: &mut State,
        stage: usize,
        step: &Instruction,
        position: &str,
    ) -> Result<(), BuildError> {
        // A step is shown once the stages that it reads are done.
        for name in sources(&step.kind) {
            let before = &self.file.stages[..stage];
            if let Ok(Source::Stage(other)) = source(before, &self.request.contexts, name) {
                self.stage(other).await;
            }
        }
        // Cached steps never wait, so yield to other tasks.
        tokio::task::yield_now().await;
        // Acquired after the wait for other stages, which need permits themselves.
        let _permit = self.shared.running_steps.acquire().await;
        let active = self.begin(stage, step, position);
        let mut done = self.execute(state, step, &active).await;
        // These instructions change the state only when they succeed.
        if let (Err(error), Kind::Run(_) | Kind::Copy(_)) = (&done, &step.kind)
            && self.reclaim(error, &active).await
        {
            done = self.execute(state, step, &active).await;
        }
        let done = done.and_then(|is_cached| check_limits(state, &active).map(|()| is_cached));
        let is_cached = done.inspect_err(|error| self.report_failure(&active, error))?;
        if !is_cached {
            self.shared.cache_grew.store(true, Ordering::Relaxed);
        }
        self.end(&active, is_cached, &state.image);
        Ok(())
    }

    fn begin(&self, stage: usize, step: &Instruction, position: &str) -> ActiveStep {
        let active = ActiveStep {
            id: self.shared.next_step.fetch_add(1, Ordering::Relaxed),
            stage,
            lines: step.lines,
        };
        self.client.report(Event::Started {
            step: active.id,
            total: self.stages.total,
            source: &step.source,
            position,
            is_setting: is_setting(&step.kind),
            // A trigger has the lines of its stage's `FROM`.
            is_trigger: step.lines == self.file.stages[stage].from.lines
                && !matches!(step.kind, Kind::From { .. }),
            lines: step.lines,
        });
        active
    }

    fn end(&self, active: &ActiveStep, is_cached: bool, image: &str) {
        self.client.report(Event::Finished {
            step: active.id,
            is_cached,
            image,
            error: None,
        });
    }

    fn report_failure(&self, active: &ActiveStep, error: &BuildError) {
        self.client.report(Event::Finished {
            step: active.id,
            is_cached: false,
            image: "",
            error: Some(&error.to_string()),
        });
    }

    /// Returns the initial state of a stage.
    async fn base(&self, active: &ActiveStep) -> Result<State, BuildError> {
        let platform = &self.plan.platforms[active.stage];
        let name = match &self.plan.bases[active.stage] {
            Source::Scratch => {
                let mut state = State::scratch(platform);
                if self.request.is_classic {
                    state.settings.remove("WorkingDir");
                }
                return Ok(state);
            }
            Source::Stage(stage) => return Ok(self.stage(*stage).await.inherited()),
            Source::Image(name) => name,
            Source::Context(name) => match &self.request.contexts[name] {
                Context::Image(image) if image == "scratch" => return Ok(State::scratch(platform)),
                Context::Image(image) => image,
                Context::Built(built) => {
                    let state = built.state_for(platform);
                    return Ok(state.map_err(|error| active.error(error))?.inherited());
                }
                Context::Remote(_) | Context::Client => {
                    let all = Copy {
                        from: Some(name.clone()),
                        sources: vec!["/".to_owned()],
                        target: "/".to_owned(),
                        ..Copy::default()
                    };
                    let mut state = State::scratch(platform);
                    let created_by = format!("FROM {name}");
                    self.copy(&mut state, &all, &created_by, active).await?;
                    return Ok(state);
                }
            },
        };

        let image = self.image_for(name, active).await?;
        let mut state = State::of(&image);
        if self.request.is_classic {
            state.set_ancestors(&lineage(self.engine.images(), &image));
        }
        Ok(state)
    }
}

/// Checks the limits that a step may have exceeded.
fn check_limits(state: &State, active: &ActiveStep) -> Result<(), BuildError> {
    let settings = "the variables, labels and other settings of the stage";
    check_count(
        active.id as usize,
        INSTRUCTIONS_MAX,
        "steps, including ONBUILD triggers",
    )
    .and_then(|()| check_count(state.layers.len(), LAYERS_MAX, "layers"))
    .and_then(|()| check_size(state.size(), SETTINGS_MAX, settings))
    .map_err(|error| active.error(error))
}

/// Whether the instruction only changes the image's configuration.
fn is_setting(kind: &Kind) -> bool {
    !matches!(
        kind,
        Kind::From { .. } | Kind::Run(_) | Kind::Copy(_) | Kind::Workdir(_)
    )
}

/// Formats the position of a stage's steps, such as `build 2/4`.
struct StepCounter {
    stage: String,
    count: usize,
    at: usize,
}

impl StepCounter {
    fn new(build: &Build, number: usize) -> Self {
        let stages = &build.file.stages;
        let stage = &stages[number];
        let steps = stage.steps.iter().filter(|step| !is_setting(&step.kind));
        let name = match &stage.name {
            Some(name) => format!("{name} "),
            None if stages.len() > 1 => format!("stage-{number} "),
            None => String::new(),
        };
        Self {
            stage: if build.shared.is_multi_platform {
                format!("{} {name}", build.plan.platform)
            } else {
                name
            },
            count: steps.count() + 1,
            at: 0,
        }
    }

    fn next(&mut self, kind: &Kind) -> String {
        self.at += usize::from(!is_setting(kind));
        // The base image's triggers are added to the count.
        let count = self.count.max(self.at);
        format!("{}{}/{count}", self.stage, self.at)
    }
}
