//! One build from its Dockerfile to its image.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, try_join, try_join_all},
};
use shoal_engine::{
    Engine, StepNetwork, Tree,
    blueprint::HostOptions,
    image::{Digest, Image, ImageId, Platform, ProgressSink, Reference, Workshop},
};
use shoal_types::spec::{Resources, Ulimit};
use tokio::sync::{Mutex, OnceCell};

use crate::{
    BuildError, Built, Checked, Client, Context, Contexts, Event, GitAccess, check,
    client::StepId,
    context::{named, replace_stages},
    parse::{Copy, Dockerfile, Instruction, Kind, Lines, parse_one},
    pattern::Ignored,
    plan::{Plan, Source, source, sources},
    prune::trim,
    remote,
    reuse::Steps,
    state::State,
    used::Used,
};

/// Arguments that every step knows without an `ARG`, and that do not make it another step.
pub(crate) const PROXIES: [&str; 10] = [
    "HTTP_PROXY",
    "http_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "FTP_PROXY",
    "ftp_proxy",
    "NO_PROXY",
    "no_proxy",
    "ALL_PROXY",
    "all_proxy",
];
/// Seconds since the epoch, at which the image is to be made.
const EPOCH: &str = "SOURCE_DATE_EPOCH";

/// Bytes of files that steps may leave for later builds.
const KEPT_MAX: u64 = 20 << 30;

/// What is to be built.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The text of the Dockerfile.
    pub dockerfile: String,
    /// Lines of the `.dockerignore`.
    pub ignored: Ignored,
    /// Name or number of a stage; empty: the last.
    pub target: String,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// What names stand for that are neither stages nor images.
    pub contexts: Contexts,
    pub no_cache: NoCache,
    /// Images whose steps count as done.
    pub cache_from: Vec<String>,
    /// Asks registries for images that are here, too.
    pub pull: bool,
    /// `os/arch[/variant]`; empty: the machine's.
    pub platform: String,
    pub network: StepNetwork,
    /// Lines `IP name` for `/etc/hosts`.
    pub hosts: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    pub limits: Resources,
    pub host: HostOptions,
    /// Files that steps add are no newer than `SOURCE_DATE_EPOCH`.
    pub rewrites_times: bool,
    /// One stage after the other, for clients that show one step at a time.
    pub in_order: bool,
}

/// Steps that are done again although they were done before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum NoCache {
    #[default]
    Never,
    All,
    /// Those of stages with these names.
    Stages(BTreeSet<String>),
}

/// What may be wrong with the Dockerfile of a request, judged by the images that are here.
pub fn check_for(engine: &Engine, request: &Request) -> Result<Checked, BuildError> {
    let images = &engine.tools().images;
    let variables_of = |name: &str| {
        // What a context has may change with it.
        let is_image = named(&request.contexts, name).is_none();
        let image = images.get(name).ok().filter(|_| is_image)?;
        let env = State::of(&image).settings.env().into_iter();
        let names = env.filter_map(|entry| Some(entry.split_once('=')?.0.to_owned()));
        Some(names.collect())
    };
    Ok(check(&request.dockerfile, &request.args, &variables_of)?)
}

/// Builds an image. Dropping the future ends the build.
pub async fn build(
    engine: &Engine,
    request: Request,
    client: Arc<dyn Client>,
) -> Result<Built, BuildError> {
    let mut file = Dockerfile::parse(&request.dockerfile)?;
    replace_stages(&mut file, &request.contexts);
    let plan = Plan::new(&file, &request, &Platform::host())?;
    if let Some(refusal) = check_for(engine, &request)?.refusal() {
        return Err(BuildError::Request(refusal));
    }
    let needed = plan.needed().into_iter();
    let count: usize = needed.map(|stage| file.stages[stage].steps.len() + 1).sum();
    let unused_args = unused(&file, &request.args);
    let build = Build {
        engine: engine.clone(),
        workshop: engine.tools().images.workshop(),
        states: file.stages.iter().map(|_| OnceCell::new()).collect(),
        used: Used::by(
            plan.needed()
                .iter()
                .flat_map(|stage| &file.stages[*stage].steps),
        ),
        began: jiff::Timestamp::now(),
        epoch: epoch(&request.args)?,
        context: Mutex::default(),
        contexts: Mutex::default(),
        imported: OnceCell::new(),
        next_step: AtomicU32::new(1),
        keeps_more: AtomicBool::new(false),
        total: u32::try_from(count).unwrap_or(u32::MAX),
        request,
        client,
        file,
        plan,
    };
    let state = build.stage(build.plan.target).await;
    // The images have been pulled, so that more is known.
    for warning in check_for(engine, &build.request)?.warnings {
        build.client.tell(Event::Warning(&warning));
    }
    let state = state?;
    let (state, configuration) = build.finish(&state);
    let Build {
        workshop,
        keeps_more,
        ..
    } = build;
    if keeps_more.into_inner() {
        trim(engine, KEPT_MAX).await;
    }
    Ok(Built {
        id: ImageId(Digest::of(&configuration)),
        unused_args,
        configuration,
        state,
        engine: engine.clone(),
        workshop,
    })
}

pub(crate) struct Build {
    pub(crate) engine: Engine,
    pub(crate) workshop: Workshop,
    pub(crate) request: Request,
    pub(crate) client: Arc<dyn Client>,
    pub(crate) file: Dockerfile,
    pub(crate) plan: Plan,
    states: Vec<OnceCell<Arc<State>>>,
    /// What the Dockerfile is known to read of the context.
    used: Used,
    pub(crate) began: jiff::Timestamp,
    /// The time of `SOURCE_DATE_EPOCH`.
    pub(crate) epoch: Option<jiff::Timestamp>,
    /// The parts of the context that were fetched.
    context: Mutex<Vec<(Used, Arc<Tree>)>>,
    /// Those by other names that were fetched.
    contexts: Mutex<BTreeMap<String, Arc<Tree>>>,
    /// The steps of those images, once one was missed here.
    pub(crate) imported: OnceCell<Steps>,
    next_step: AtomicU32,
    /// Something was done that is kept for later builds.
    keeps_more: AtomicBool,
    /// Instructions of all stages that are needed.
    total: u32,
}

/// A step that was begun, so that its end can be told.
pub(crate) struct Begun {
    pub(crate) id: StepId,
    pub(crate) lines: Lines,
}

impl Build {
    /// What a stage comes to. It is built once, when it is first asked for.
    pub(crate) fn stage(&self, number: usize) -> BoxFuture<'_, Result<Arc<State>, BuildError>> {
        async move {
            let state = self.states[number].get_or_try_init(|| async {
                let needs = self.plan.needs[number].iter().copied();
                if self.request.in_order {
                    for stage in needs {
                        self.stage(stage).await?;
                    }
                    return self.build_stage(number).await.map(Arc::new);
                }
                // Its own steps go on until one of them waits for another stage.
                let others = try_join_all(needs.map(|stage| self.stage(stage)));
                let (_, state) = try_join(others, self.build_stage(number)).await?;
                Ok(Arc::new(state))
            });
            state.await.cloned()
        }
        .boxed()
    }

    async fn build_stage(&self, number: usize) -> Result<State, BuildError> {
        let stage = &self.file.stages[number];
        let mut places = Places::new(self, number);
        if let Source::Stage(base) = self.plan.bases[number] {
            self.stage(base).await?;
        }
        let begun = self.begin(&stage.from, &places.next(&stage.from.kind));
        let base = self.base(number, &begun).await;
        let mut state = match base {
            Ok(state) => {
                self.end(&begun, false, &state.image);
                state
            }
            Err(error) => return Err(self.failed(&begun, error)),
        };
        for text in state.settings.take_triggers() {
            let trigger = parse_one(&text).map_err(|error| BuildError::Step {
                problem: format!("ONBUILD {text}: {}", error.problem),
                lines: stage.from.lines,
            })?;
            let trigger = Instruction {
                lines: stage.from.lines,
                ..trigger
            };
            self.step(&mut state, number, &trigger, &places.next(&trigger.kind))
                .await?;
        }
        for step in &stage.steps {
            self.step(&mut state, number, step, &places.next(&step.kind))
                .await?;
        }
        Ok(state)
    }

    async fn step(
        &self,
        state: &mut State,
        stage: usize,
        step: &Instruction,
        place: &str,
    ) -> Result<(), BuildError> {
        // A step is shown once the stages that it reads are done.
        for name in sources(&step.kind) {
            let before = &self.file.stages[..stage];
            if let Ok(Source::Stage(other)) = source(before, &self.request.contexts, name) {
                self.stage(other).await?;
            }
        }
        let begun = self.begin(step, place);
        let done = async {
            let is_cached = self.carry_out(state, stage, step, &begun).await?;
            if is_setting(&step.kind) {
                return self.settled(state, stage, &begun).await;
            }
            Ok((is_cached, state.image.clone()))
        };
        match done.await {
            Ok((is_cached, image)) => {
                if !is_cached {
                    self.keeps_more.store(true, Ordering::Relaxed);
                }
                self.end(&begun, is_cached, &image);
                Ok(())
            }
            Err(error) => Err(self.failed(&begun, error)),
        }
    }

    fn begin(&self, step: &Instruction, place: &str) -> Begun {
        let begun = Begun {
            id: self.next_step.fetch_add(1, Ordering::Relaxed),
            lines: step.lines,
        };
        self.client.tell(Event::Begun {
            step: begun.id,
            total: self.total,
            source: &step.source,
            place,
            is_setting: is_setting(&step.kind),
            lines: step.lines,
        });
        begun
    }

    fn end(&self, begun: &Begun, is_cached: bool, image: &str) {
        self.client.tell(Event::Ended {
            step: begun.id,
            is_cached,
            image,
            error: None,
        });
    }

    fn failed(&self, begun: &Begun, error: BuildError) -> BuildError {
        self.client.tell(Event::Ended {
            step: begun.id,
            is_cached: false,
            image: "",
            error: Some(&error.to_string()),
        });
        error
    }

    /// What a stage begins with.
    async fn base(&self, number: usize, begun: &Begun) -> Result<State, BuildError> {
        let platform = &self.plan.platforms[number];
        let name = match &self.plan.bases[number] {
            Source::Scratch => return Ok(State::scratch(platform)),
            Source::Stage(stage) => return Ok(self.stage(*stage).await?.inherited()),
            Source::Image(name) => name,
            Source::Context(name) => match &self.request.contexts[name] {
                Context::Image(image) if image == "scratch" => return Ok(State::scratch(platform)),
                Context::Image(image) => image,
                Context::Built(built) => return Ok(built.state.inherited()),
                Context::Remote(_) | Context::Lent => {
                    let all = Copy {
                        from: Some(name.clone()),
                        sources: vec!["/".to_owned()],
                        target: "/".to_owned(),
                        ..Copy::default()
                    };
                    let mut state = State::scratch(platform);
                    let what = format!("FROM {name}");
                    self.copy(&mut state, number, &all, &what, begun).await?;
                    return Ok(state);
                }
            },
        };
        Ok(State::of(&*self.image_for(number, name, begun).await?))
    }

    /// The node's own image of this name, else the registry's.
    pub(crate) async fn image(
        &self,
        name: &str,
        platform: &Platform,
        begun: &Begun,
    ) -> Result<Arc<Image>, BuildError> {
        let images = &self.engine.tools().images;
        let named = images.get(name).ok();
        let known = named
            .clone()
            .filter(|image| !self.request.pull && image.config.platform().runs_on(platform));
        if let Some(image) = known.and_then(|image| self.workshop.hold(&image)) {
            return Ok(image);
        }
        let reference = Reference::parse(name);
        let reference = reference.map_err(|error| {
            begun.error(format!("failed to parse stage name {name:?}: {error}"))
        })?;
        let auth = self.client.login(reference.domain()).await;
        let (client, step) = (self.client.clone(), begun.id);
        let progress = ProgressSink::new(move |line| {
            client.tell(Event::Progress {
                step,
                what: &line.status,
                id: line.id.as_deref().unwrap_or_default(),
                current: line.current,
                total: line.total,
            });
        });
        let pulled = images.pull_for(name, platform.clone(), auth, progress);
        let pulled = pulled.await;
        let image = pulled.map_err(|error| begun.error(shoal_engine::error_chain(&error)))?;
        if let Some(own) = named
            && !image.config.platform().runs_on(&Platform::host())
        {
            // The name stays with what runs here.
            let kept = images.tag(own.id.as_str(), name).await;
            kept.map_err(|error| begun.error(shoal_engine::error_chain(&error)))?;
        }
        let held = self.workshop.hold(&image);
        held.ok_or_else(|| begun.error(format!("{name} was removed while it was pulled")))
    }

    /// Files of the build's client, with `sources` among them.
    pub(crate) async fn context(
        &self,
        sources: &[String],
        begun: &Begun,
    ) -> Result<Arc<Tree>, BuildError> {
        let mut wanted = Used::of(sources);
        // Held meanwhile, so that nothing is fetched twice.
        let mut fetched = self.context.lock().await;
        if let Some((_, files)) = fetched.iter().find(|(part, _)| part.covers(&wanted)) {
            return Ok(files.clone());
        }
        if self.used.covers(&wanted) {
            wanted.clone_from(&self.used);
        }
        let ignored = self.request.ignored.lines();
        let mut files = self.client.context(&wanted.paths(), ignored).await;
        if files
            .as_ref()
            .is_ok_and(|files| wanted.may_be_missing(files))
        {
            wanted = Used::all();
            files = self.client.context(&[], ignored).await;
        }
        let files = files.map_err(|problem| begun.error(problem))?;
        fetched.push((wanted, files.clone()));
        Ok(files)
    }

    pub(crate) fn secret_of_client(&self, id: String) -> BoxFuture<'_, Option<Vec<u8>>> {
        async move { self.client.secret(&id).await.ok().flatten() }.boxed()
    }

    /// The time of files that the builder makes itself, in seconds since the epoch.
    pub(crate) fn now(&self) -> i64 {
        self.epoch.unwrap_or_else(jiff::Timestamp::now).as_second()
    }

    /// The time that no new file is to be newer than, if there is one.
    pub(crate) fn latest(&self) -> Option<i64> {
        let epoch = self.epoch.filter(|_| self.request.rewrites_times);
        epoch.map(jiff::Timestamp::as_second)
    }

    /// The files of a context that has a name.
    pub(crate) async fn named_context(
        &self,
        name: &str,
        begun: &Begun,
    ) -> Result<Arc<Tree>, BuildError> {
        // Held meanwhile, so that nothing is fetched twice.
        let mut known = self.contexts.lock().await;
        if let Some(files) = known.get(name) {
            return Ok(files.clone());
        }
        let images = &self.engine.tools().images;
        let files = match &self.request.contexts[name] {
            Context::Image(image) if image == "scratch" => Ok(Arc::new(Tree::nothing())),
            Context::Image(image) => {
                let image = self.image(image, &self.plan.platform, begun).await?;
                let files = self.engine.tree(&image.lower);
                files.map(Arc::new).map_err(|error| error.to_string())
            }
            Context::Built(built) => {
                let files = built.files();
                files.map(Arc::new).map_err(|error| error.to_string())
            }
            Context::Remote(url) => {
                let access = GitAccess::of(url, false, &|id| self.secret_of_client(id)).await;
                remote::named(images, url, &access).await.map(Arc::new)
            }
            Context::Lent => self.client.named_context(name).await,
        };
        let files = files.map_err(|error| begun.error(error))?;
        known.insert(name.to_owned(), files.clone());
        Ok(files)
    }

    /// The state with what the user adds to it, and the configuration document of the image.
    fn finish(&self, state: &State) -> (State, Vec<u8>) {
        let mut state = state.clone();
        if !self.request.platform.is_empty() {
            state.set_platform(&self.plan.platform);
        }
        for (name, value) in &self.request.labels {
            state.settings.set_label(name.clone(), value.clone());
        }
        let epoch = self.epoch.map(|time| time.to_string());
        let authors = self.file.stages[self.plan.target].steps.iter().rev();
        let author = authors.into_iter().find_map(|step| match &step.kind {
            Kind::Maintainer(author) => Some(author.as_str()),
            _ => None,
        });
        let document = state.document(epoch.as_deref(), author);
        (state, document)
    }
}

impl Begun {
    pub(crate) fn error(&self, problem: impl ToString) -> BuildError {
        BuildError::Step {
            problem: problem.to_string(),
            lines: self.lines,
        }
    }
}

/// Changes the image's configuration alone.
fn is_setting(kind: &Kind) -> bool {
    !matches!(
        kind,
        Kind::From { .. } | Kind::Run(_) | Kind::Copy(_) | Kind::Workdir(_)
    )
}

/// Where the steps of a stage are, for people: `build 2/4`.
struct Places {
    stage: String,
    count: usize,
    at: usize,
}

impl Places {
    fn new(build: &Build, number: usize) -> Self {
        let stages = &build.file.stages;
        let stage = &stages[number];
        let steps = stage.steps.iter().filter(|step| !is_setting(&step.kind));
        Self {
            stage: match &stage.name {
                Some(name) => format!("{name} "),
                None if stages.len() > 1 => format!("stage-{number} "),
                None => String::new(),
            },
            count: steps.count() + 1,
            at: 0,
        }
    }

    fn next(&mut self, kind: &Kind) -> String {
        self.at += usize::from(!is_setting(kind));
        // Triggers of the image come on top.
        let count = self.count.max(self.at);
        format!("{}{}/{count}", self.stage, self.at)
    }
}

fn epoch(args: &BTreeMap<String, String>) -> Result<Option<jiff::Timestamp>, BuildError> {
    let read = |text: &String| {
        let seconds = text.parse().ok();
        let time = seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
        time.ok_or_else(|| BuildError::Request(format!("invalid {EPOCH}: {text}")))
    };
    let given = args.get(EPOCH).filter(|text| !text.is_empty());
    given.map(read).transpose()
}

fn unused(file: &Dockerfile, args: &BTreeMap<String, String>) -> Vec<String> {
    let steps = file.stages.iter().flat_map(|stage| &stage.steps);
    let mut named: BTreeSet<&str> = PROXIES.into_iter().chain([EPOCH]).collect();
    for step in steps.chain(&file.globals) {
        if let Kind::Arg(args) = &step.kind {
            named.extend(args.iter().map(|(name, _)| name.as_str()));
        }
    }
    let is_unused =
        |name: &&String| !named.contains(name.as_str()) && !name.starts_with("BUILDKIT_");
    args.keys().filter(is_unused).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_without_a_use_are_named() {
        let file = Dockerfile::parse("ARG a\nFROM x\nARG b=1\n").unwrap();
        let args = ["a", "b", "c", "HTTP_PROXY"].map(|name| (name.to_owned(), String::new()));
        assert_eq!(unused(&file, &args.into()), ["c"]);
    }
}
