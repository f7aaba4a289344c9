//! Runs one build, from the Dockerfile to the image.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};

use futures_util::{FutureExt as _, future::try_join_all};
use serde_json::json;
use shoal_engine::{
    Engine, Tree,
    image::{BuildStore, words::Expander},
};
use tokio::sync::{
    Mutex, OnceCell, Semaphore, SetOnce,
    mpsc::{self, UnboundedReceiver, UnboundedSender},
};

use crate::{
    blocking::blocking,
    built::{Built, PlatformImage},
    cache_source::Imported,
    check::{Checked, check},
    client::{Client, Credentials, Event, StepId},
    context::{Context, named, replace_stages},
    context_paths::ContextPaths,
    error::BuildError,
    git::GitAccess,
    limits::PARALLEL_STEPS,
    parse::{Dockerfile, Kind, Lines},
    plan::Plan,
    platforms::{self, Machine},
    prune::trim,
    remote,
    request::{PROXIES, Request},
    state::State,
};

/// The build argument that sets the image's creation time, in seconds since the epoch.
const EPOCH: &str = "SOURCE_DATE_EPOCH";

/// Each fetched part of the context keeps a file open. After this many, the whole context is fetched.
const PARTIAL_FETCHES_MAX: usize = 32;

/// Checks the Dockerfile of a request, using the images on this node.
pub async fn check_for(engine: &Engine, request: Arc<Request>) -> Result<Checked, BuildError> {
    let engine = engine.clone();
    blocking(move || check_with_images(&engine, &request)).await
}

fn check_with_images(engine: &Engine, request: &Request) -> Result<Checked, BuildError> {
    let images = engine.images();
    let variables_of = |name: &str| {
        // The variables of a named context are unknown.
        let is_image = named(&request.contexts, name).is_none();
        let name = request.local_name(images, name)?;
        let image = images.get(&name).ok().filter(|_| is_image)?;
        let state = State::of(&image);
        let env = state.settings.env().iter();
        let names = env.filter_map(|entry| Some(entry.split_once('=')?.0.to_owned()));
        Some(names.collect())
    };
    Ok(check(&request.dockerfile, &request.args, &variables_of)?)
}

/// Builds an image for each platform of the request, concurrently. Dropping the future ends the build.
pub async fn build(
    engine: &Engine,
    request: Request,
    client: Arc<dyn Client>,
    credentials: Arc<dyn Credentials>,
) -> Result<Built, BuildError> {
    request.check_scope()?;
    let request = Arc::new(request);
    let for_planning = request.clone();
    let (file, plans, machine) = blocking(move || plan(&for_planning)).await?;
    if let Some(refusal) = check_for(engine, request.clone()).await?.refusal() {
        return Err(BuildError::Request(refusal));
    }
    let store = engine
        .images()
        .build_store()
        .for_stack(&request.stack, request.is_deployment);
    let (file, store) = (Arc::new(file), Arc::new(store));
    let shared = Arc::new(Shared {
        machine,
        is_multi_platform: plans.len() > 1,
        running_steps: Semaphore::new(PARALLEL_STEPS),
        next_step: AtomicU32::new(1),
        context: Mutex::default(),
        cache_grew: AtomicBool::new(false),
    });
    let (started_at, epoch) = (jiff::Timestamp::now(), epoch(&request.args)?);
    let mut running = Vec::new();
    for plan in plans {
        let (stages, requested) = Stages::new(&file, &plan);
        let build = Build {
            engine: engine.clone(),
            store: store.clone(),
            shared: shared.clone(),
            stages,
            expander: Expander::new(file.escape),
            used: ContextPaths::by(
                plan.needed()
                    .iter()
                    .flat_map(|stage| &file.stages[*stage].steps),
            ),
            started_at,
            epoch,
            contexts: Mutex::default(),
            imported: OnceCell::new(),
            request: request.clone(),
            client: client.clone(),
            credentials: credentials.clone(),
            file: file.clone(),
            plan,
        };
        running.push(build.into_image(requested).boxed());
    }
    let images = try_join_all(running).await;
    // Checked again, because the base images have now been pulled.
    for warning in check_for(engine, request.clone()).await?.warnings {
        client.report(Event::Warning(&warning));
    }
    if shared.cache_grew.load(Ordering::Relaxed) {
        trim(engine).await;
    }
    let unused_args = unused(&file, &request.args);
    Ok(Built::new(engine.clone(), store, images?, unused_args))
}

/// Parses the Dockerfile, and plans it for each platform. Blocks.
fn plan(request: &Request) -> Result<(Dockerfile, Vec<Plan>, Machine), BuildError> {
    let mut file = Dockerfile::parse(&request.dockerfile)?;
    replace_stages(&mut file, &request.contexts);
    let machine = Machine::detect();
    let targets = platforms::parse_list(&request.platform, &machine.native);
    let targets = targets.map_err(BuildError::request)?;
    if request.is_classic && targets.len() > 1 {
        return Err(BuildError::request(
            "the classic builder builds one platform at a time: use shoal build or docker buildx build",
        ));
    }
    let plans = targets
        .into_iter()
        .map(|target| Plan::new(&file, request, target, &machine));
    let plans = plans.collect::<Result<_, _>>()?;
    Ok((file, plans, machine))
}

/// The state that the platforms of a build share.
pub(crate) struct Shared {
    pub(crate) machine: Machine,
    pub(crate) is_multi_platform: bool,
    pub(crate) running_steps: Semaphore,
    pub(crate) next_step: AtomicU32,
    /// The parts of the context that were fetched.
    context: Mutex<Vec<(ContextPaths, Arc<Tree>)>>,
    /// The build has added to the cache.
    pub(crate) cache_grew: AtomicBool,
}

/// The progress of all stages of a build.
pub(crate) struct Stages {
    pub(crate) results: Vec<SetOnce<Arc<State>>>,
    /// Starts stages that the plan does not know to be needed: an `ONBUILD` trigger may name one.
    pub(crate) requests: UnboundedSender<usize>,
    /// The number of instructions in all planned stages.
    pub(crate) total: u32,
}

impl Stages {
    /// Also returns the receiver for [`Build::run_stages`].
    fn new(file: &Dockerfile, plan: &Plan) -> (Self, UnboundedReceiver<usize>) {
        let needed = plan.needed().into_iter();
        let count: usize = needed.map(|stage| file.stages[stage].steps.len() + 1).sum();
        let (requests, requested) = mpsc::unbounded_channel();
        let stages = Self {
            results: file.stages.iter().map(|_| SetOnce::new()).collect(),
            requests,
            total: u32::try_from(count).unwrap_or(u32::MAX),
        };
        (stages, requested)
    }
}

/// The build of one platform.
pub(crate) struct Build {
    pub(crate) engine: Engine,
    pub(crate) store: Arc<BuildStore>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) request: Arc<Request>,
    pub(crate) client: Arc<dyn Client>,
    pub(crate) credentials: Arc<dyn Credentials>,
    pub(crate) file: Arc<Dockerfile>,
    pub(crate) plan: Plan,
    pub(crate) stages: Stages,
    pub(crate) expander: Expander,
    /// The paths of the context that the Dockerfile is known to read.
    used: ContextPaths,
    pub(crate) started_at: jiff::Timestamp,
    /// The time of `SOURCE_DATE_EPOCH`.
    pub(crate) epoch: Option<jiff::Timestamp>,
    /// The named contexts that were fetched.
    contexts: Mutex<BTreeMap<String, Arc<Tree>>>,
    /// The caches of `--cache-from`, loaded on the first cache miss.
    pub(crate) imported: OnceCell<Vec<Imported>>,
}

/// A step that has started.
pub(crate) struct ActiveStep {
    pub(crate) id: StepId,
    /// The index of its stage.
    pub(crate) stage: usize,
    pub(crate) lines: Lines,
}

impl Build {
    /// Returns a part of the context that contains `sources`.
    pub(crate) async fn context(
        &self,
        sources: &[String],
        active: &ActiveStep,
    ) -> Result<Arc<Tree>, BuildError> {
        let mut wanted = ContextPaths::of(sources);
        // The lock is held during the fetch, so that nothing is fetched twice.
        let mut fetched = self.shared.context.lock().await;
        if let Some((_, files)) = fetched.iter().find(|(part, _)| part.covers(&wanted)) {
            return Ok(files.clone());
        }
        if fetched.len() >= PARTIAL_FETCHES_MAX {
            wanted = ContextPaths::all();
        } else if self.used.covers(&wanted) {
            wanted.clone_from(&self.used);
        }
        let ignored = self.request.ignored.lines();
        let mut files = self.client.context(&wanted.paths(), ignored).await;
        if files
            .as_ref()
            .is_ok_and(|files| wanted.may_be_missing(files))
        {
            wanted = ContextPaths::all();
            files = self.client.context(&[], ignored).await;
        }
        let files = files.map_err(|problem| active.error(problem))?;
        fetched.push((wanted, files.clone()));
        Ok(files)
    }

    /// Counts text that a step generates or copies against the limit of the build.
    pub(crate) fn charge(&self, bytes: usize, active: &ActiveStep) -> Result<(), BuildError> {
        let charged = self.expander.charge(bytes);
        charged.map_err(|error| active.error(error))
    }

    /// The modification time of generated files, in seconds since the epoch.
    pub(crate) fn now(&self) -> i64 {
        self.epoch.unwrap_or_else(jiff::Timestamp::now).as_second()
    }

    /// The upper bound for the modification times of new files, if any.
    pub(crate) fn latest(&self) -> Option<i64> {
        let epoch = self.epoch.filter(|_| self.request.rewrites_times);
        epoch.map(jiff::Timestamp::as_second)
    }

    /// Returns the files of a named context.
    pub(crate) async fn named_context(
        &self,
        name: &str,
        active: &ActiveStep,
    ) -> Result<Arc<Tree>, BuildError> {
        // The lock is held during the fetch, so that nothing is fetched twice.
        let mut known = self.contexts.lock().await;
        if let Some(files) = known.get(name) {
            return Ok(files.clone());
        }
        let images = self.engine.images();
        let files = match &self.request.contexts[name] {
            Context::Image(image) if image == "scratch" => Ok(Arc::new(Tree::nothing())),
            Context::Image(image) => {
                let image = self.image(image, &self.plan.platform, active).await?;
                let files = self.engine.tree(&image.lower);
                files.map(Arc::new).map_err(BuildError::request)
            }
            Context::Built(built) => {
                let state = built.state_for(&self.plan.platform);
                let files = self
                    .engine
                    .tree(&state.map_err(|error| active.error(error))?.lower);
                files.map(Arc::new).map_err(BuildError::request)
            }
            Context::Remote(url) => {
                self.request.check_fetch()?;
                let access = GitAccess::new(&self.credentials, url, false).await;
                remote::named(images, url, &access).await.map(Arc::new)
            }
            Context::Client => self.client.named_context(name).await,
        };
        let files = files.map_err(|error| active.error(error))?;
        known.insert(name.to_owned(), files.clone());
        Ok(files)
    }

    /// Builds all stages, and applies the request's labels and platform to the target.
    async fn into_image(
        self,
        requested: UnboundedReceiver<usize>,
    ) -> Result<PlatformImage, BuildError> {
        let mut state = Arc::unwrap_or_clone(self.run_stages(requested).await?);
        if !self.request.platform.is_empty() {
            state.set_platform(&self.plan.platform);
        }
        for (name, value) in &self.request.labels {
            state.settings.set_label(name.clone(), value.clone());
        }
        if state.created.is_none() && self.epoch.is_none() {
            // No step has dated the image. The time is cached, so that the same build returns the same ID.
            let inputs = json!(["created", state.layers, state.settings.config()]);
            let key = self.request.cache_key(&inputs);
            let active = ActiveStep {
                id: 0,
                stage: self.plan.target,
                lines: self.file.stages[self.plan.target].from.lines,
            };
            let kept = self.cached_or_write(&key, Vec::new(), &active, |_| Ok(()));
            state.created = kept.await?.0.created.map(|time| time.to_string());
        }
        let epoch = self.epoch.map(|time| time.to_string());
        let authors = self.file.stages[self.plan.target].steps.iter().rev();
        let author = authors.into_iter().find_map(|step| match &step.kind {
            Kind::Maintainer(author) => Some(author.clone()),
            _ => None,
        });
        let stages = self.stages.results.iter().filter_map(SetOnce::get);
        Ok(PlatformImage {
            all_steps: stages.flat_map(|stage| stage.steps()).collect(),
            platform: self.plan.platform.clone(),
            state,
            epoch,
            author,
        })
    }
}

impl ActiveStep {
    pub(crate) fn error(&self, problem: impl ToString) -> BuildError {
        BuildError::Step {
            problem: problem.to_string(),
            lines: self.lines,
        }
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
