//! The node as the API sees it: translation, and nothing else.

mod containers;
pub(crate) mod tasks;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use shoal_engine::{
    image::{self, Image, ImageId},
    runtime::{self, LogOptions},
    volumes::Volumes,
};
use shoal_engine_api::engine::{
    BoxDuplex, BoxReader, BoxStream, ContainerFiles, ContainerInfo, ContainerSize, ContainerState,
    Control, ControlError, Diagnosis, EngineError, Forward, ImageDescriptor, ImageDetails,
    ImageInfo, ImportRequest, InitRequest, JoinRequest, LocalEngine, LocalEvent, LocalNetwork,
    LogRecord, LogRequest, NodeInfo, OutputStream, ProgressSink, Removed, Result, Selection,
    SwarmState, TaskCommand, VolumeInfo,
};
use shoal_node_agent::{LocalTask, container_id};
use shoal_types::{
    ContainerId, NodeId, TaskId,
    object::{Network, UnlockKey},
    spec::MountKind,
};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    disk, events::local_event, machine::Machine, member::MemberError, node::Node, swarm, translate,
};

/// Answers the API from a node.
pub(crate) struct Engine {
    pub(crate) node: Arc<Node>,
    pub(crate) machine: Machine,
}

impl Engine {
    fn tools(&self) -> &shoal_engine::Tools {
        self.node.agent().engine().tools()
    }

    fn images(&self) -> &image::ImageStore {
        &self.tools().images
    }

    /// For each image id, the ids of the containers that were created from the image or mount it.
    fn image_users(&self) -> BTreeMap<String, BTreeSet<ContainerId>> {
        let mut users = BTreeMap::<_, BTreeSet<_>>::new();
        let mut add = |image: String, container| users.entry(image).or_default().insert(container);
        for task in self.node.agent().tasks() {
            if task.status.state.is_terminal() {
                continue;
            }
            let mounts = task.task.spec.container.mounts.iter();
            let mounted = mounts.filter_map(|mount| match &mount.kind {
                MountKind::Image { image, .. } => self.images().get(image).ok(),
                _ => None,
            });
            for image in mounted.chain(self.image_of(&task)) {
                add(image.id.to_string(), container_id(&task.task.id));
            }
        }
        for container in self.node.agent().engine().list() {
            let blueprint = &container.desired.blueprint;
            for image in blueprint
                .images()
                .chain([container.desired.image_id.as_str()])
            {
                add(image.to_owned(), blueprint.id);
            }
        }
        users
    }

    fn image_of(&self, task: &LocalTask) -> Option<Arc<Image>> {
        let named = || self.images().get(&task.task.spec.container.image).ok();
        task.image.clone().or_else(named)
    }

    /// Does something with the node's volumes that may take as long as their files are many.
    async fn with_volumes<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Volumes) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let volumes = self.tools().volumes.clone();
        let done = tokio::task::spawn_blocking(move || act(&volumes)).await;
        done.map_err(failed("look after volumes"))?
    }

    /// The cluster's networks, as far as this node knows them.
    fn networks(&self) -> Vec<Arc<Network>> {
        let Some(manager) = self.node.manager() else {
            let set = self.node.agent().assignments();
            return set.networks.iter().map(|n| swarm::network(n)).collect();
        };
        let state = manager.control().local_state();
        state.networks().cloned().collect()
    }

    fn logs(&self, container: &str, request: LogRequest) -> BoxStream<'static, Result<LogRecord>> {
        let options = LogOptions {
            follow: request.follow,
            since: request.since.map(translate::to_jiff),
            until: request.until.map(translate::to_jiff),
            tail: request
                .tail
                .map(|lines| usize::try_from(lines).unwrap_or(usize::MAX)),
            stdout: request.stdout,
            stderr: request.stderr,
        };
        let lines = self.tools().runtime.logs(container, options);
        Box::pin(lines.map(|line| {
            let line = line.map_err(failed("read the log"))?;
            Ok(LogRecord {
                at: translate::from_jiff(line.at),
                stream: match line.stream {
                    runtime::Stream::Stdout => OutputStream::Stdout,
                    runtime::Stream::Stderr => OutputStream::Stderr,
                },
                bytes: Bytes::from(line.bytes),
            })
        }))
    }
}

impl LocalEngine for Engine {
    fn info(&self) -> BoxFuture<'_, Result<NodeInfo>> {
        let mut info = self.machine.info();
        info.warnings.extend(disk::warning(&info.data_root));
        std::future::ready(Ok(info)).boxed()
    }

    fn doctor(&self) -> BoxFuture<'_, Result<Diagnosis>> {
        async {
            let shoal_node_agent::Diagnosis { findings, warnings } =
                self.node.agent().doctor().await;
            Ok(Diagnosis { findings, warnings })
        }
        .boxed()
    }

    fn swarm(&self) -> SwarmState {
        self.swarm_state()
    }

    fn control(&self) -> Option<Arc<dyn Control>> {
        let manager = self.node.manager()?;
        Some(Arc::new(manager.control()))
    }

    fn init(&self, request: InitRequest) -> BoxFuture<'_, Result<NodeId>> {
        self.init_swarm(request).boxed()
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'_, Result<()>> {
        self.join_swarm(request).boxed()
    }

    fn unlock(&self, key: UnlockKey) -> BoxFuture<'_, Result<()>> {
        self.unlock_swarm(key).boxed()
    }

    fn leave(&self, force: bool) -> BoxFuture<'_, Result<()>> {
        self.leave_swarm(force).boxed()
    }

    fn forward(&self) -> BoxFuture<'_, Result<Forward>> {
        let member = self.node.member();
        let Some(member) = member.filter(|member| !member.leads()) else {
            return std::future::ready(Ok(Forward::Here)).boxed();
        };
        if let Some(lost) = member.no_quorum() {
            return std::future::ready(Ok(Forward::Nobody(lost))).boxed();
        }
        async move {
            match member.leader_api().await {
                Ok(None) => Ok(Forward::Here),
                Ok(Some(stream)) => Ok(Forward::To(Box::new(stream))),
                // In Docker's words.
                Err(MemberError::NoLeader) => {
                    Err(EngineError::Unavailable(ControlError::NoLeader.to_string()))
                }
                Err(error) => Err(EngineError::Unavailable(translate::chain(&error))),
            }
        }
        .boxed()
    }

    fn containers_of(&self, node: NodeId) -> BoxFuture<'_, Result<BoxDuplex>> {
        async move {
            let manager = self.node.member().and_then(|member| member.manager());
            let Some(manager) = manager else {
                return Err(EngineError::Unavailable(ControlError::NoLeader.to_string()));
            };
            match manager.containers_of(node).await {
                Ok(stream) => Ok(Box::new(stream) as BoxDuplex),
                Err(error) => Err(EngineError::Unavailable(error.to_string())),
            }
        }
        .boxed()
    }

    fn local_networks(&self) -> BoxFuture<'_, Result<Vec<LocalNetwork>>> {
        let set = self.node.agent().assignments();
        let networks = set.networks.iter().map(|n| swarm::local_network(n));
        std::future::ready(Ok(networks.collect())).boxed()
    }

    fn images(&self) -> BoxFuture<'_, Result<Vec<ImageInfo>>> {
        let users = self.image_users();
        let count = |image: &Image| {
            let count = users.get(&image.id.to_string()).map_or(0, BTreeSet::len);
            i64::try_from(count).unwrap_or(-1)
        };
        let images = Self::images(self).list();
        let infos = images
            .iter()
            .filter(|image| !image.is_removed || count(image) == 0)
            .map(|image| translate::image_info(image, count(image)));
        std::future::ready(Ok(infos.collect())).boxed()
    }

    fn image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<ImageDetails>> {
        let image = Self::images(self).get(reference).and_then(|image| {
            // An image that was removed by force is hidden while its containers exist. Then it is a dangling image.
            if image.is_removed && self.image_users().contains_key(image.id.as_str()) {
                return Err(image::LookupError::NotFound(reference.to_owned()));
            }
            Ok(image)
        });
        let image = image.map_err(translate::lookup_error);
        std::future::ready(image.map(|image| translate::image_details(&image))).boxed()
    }

    fn pull_image<'a>(
        &'a self,
        reference: &'a str,
        auth: Option<&'a str>,
        platform: Option<&'a str>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<()>> {
        async move {
            translate::check_platform(platform)?;
            let auth = translate::auth(auth)?;
            let sink = translate::sink(progress);
            let pulled = Self::images(self).pull(reference, auth, sink).await;
            pulled
                .map(|_| ())
                .map_err(|error| translate::pull_error(reference, error))
        }
        .boxed()
    }

    fn repository_tags<'a>(
        &'a self,
        repository: &'a str,
        auth: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        async move {
            let auth = translate::auth(auth)?;
            let tags = Self::images(self).tags(repository, auth).await;
            tags.map_err(|error| translate::resolve_error(repository, error))
        }
        .boxed()
    }

    fn load_images(
        &self,
        archive: BoxReader,
        progress: ProgressSink,
    ) -> BoxFuture<'_, Result<Vec<String>>> {
        async move {
            let loaded = Self::images(self)
                .load(archive, translate::sink(progress))
                .await;
            let loaded = loaded.map_err(|error| EngineError::Invalid(translate::chain(&error)))?;
            Ok(loaded.iter().map(translate::loaded).collect())
        }
        .boxed()
    }

    fn import_image(
        &self,
        archive: BoxReader,
        request: ImportRequest,
        _progress: ProgressSink,
    ) -> BoxFuture<'_, Result<String>> {
        async move {
            translate::check_platform(
                Some(&request.platform)
                    .filter(|p| !p.is_empty())
                    .map(String::as_str),
            )?;
            let reference = Some(request.reference.as_str()).filter(|name| !name.is_empty());
            let imported = Self::images(self)
                .import(archive, reference, &request.message, &request.changes)
                .await;
            let image = imported.map_err(|error| EngineError::Invalid(translate::chain(&error)))?;
            Ok(image.id.to_string())
        }
        .boxed()
    }

    fn save_images<'a>(&'a self, references: &'a [String]) -> BoxFuture<'a, Result<BoxReader>> {
        async move {
            for reference in references {
                let image = Self::images(self).get(reference);
                image.map_err(translate::lookup_error)?;
            }
            let (reader, writer) = tokio::io::duplex(translate::PIPE_BYTES);
            let (images, names) = (Self::images(self).clone(), references.to_vec());
            tokio::spawn(async move {
                // A client that went away, or sees a cut archive, is all there is to do about it.
                if let Err(error) = images.save(&names, writer).await {
                    tracing::warn!(error = translate::chain(&error), "images not saved");
                }
            });
            let reader: BoxReader = Box::pin(reader);
            Ok(reader)
        }
        .boxed()
    }

    fn tag_image<'a>(&'a self, reference: &'a str, target: &'a str) -> BoxFuture<'a, Result<()>> {
        async move {
            let tagged = Self::images(self).tag(reference, target).await;
            tagged.map_err(|error| translate::tag_error(reference, error))
        }
        .boxed()
    }

    fn remove_image<'a>(
        &'a self,
        reference: &'a str,
        force: bool,
        prune: bool,
    ) -> BoxFuture<'a, Result<Vec<Removed>>> {
        async move {
            let user = |id: ContainerId| {
                // A container that the engine does not know belongs to a task that has not ended.
                let own = self.node.agent().engine().find(id.as_str()).ok();
                image::ImageUser {
                    container: id.to_string(),
                    is_running: own.is_none_or(|own| own.observed.status.is_active()),
                }
            };
            let users = |image: &ImageId| -> Vec<image::ImageUser> {
                let users = self.image_users().remove(&image.to_string());
                users.into_iter().flatten().map(user).collect()
            };
            let how = image::Removal {
                force,
                keep_parents: !prune,
            };
            let removed = Self::images(self).remove(reference, how, &users).await;
            let removed = removed.map_err(|error| translate::remove_error(reference, error))?;
            Ok(removed.into_iter().map(translate::removed).collect())
        }
        .boxed()
    }

    fn distribution<'a>(
        &'a self,
        reference: &'a str,
        auth: Option<&'a str>,
    ) -> BoxFuture<'a, Result<ImageDescriptor>> {
        async move {
            let auth = translate::auth(auth)?;
            let found = Self::images(self).resolve_digest(reference, auth).await;
            found
                .map(translate::descriptor)
                .map_err(|error| translate::resolve_error(reference, error))
        }
        .boxed()
    }

    fn login(&self, auth: shoal_api_types::wire::RegistryAuth) -> BoxFuture<'_, Result<()>> {
        async move {
            let server = auth.server_address.clone();
            let tried = Self::images(self).login(translate::credentials(auth)).await;
            tried.map_err(|error| translate::resolve_error(&server, error))
        }
        .boxed()
    }

    fn volumes(&self) -> BoxFuture<'_, Result<Vec<VolumeInfo>>> {
        self.with_volumes(|volumes| {
            let all = volumes.list();
            let all = all.map_err(|error| translate::volume_error("list", "volumes", error))?;
            Ok(all.into_iter().map(translate::volume).collect())
        })
        .boxed()
    }

    fn volume<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<VolumeInfo>> {
        let name = name.to_owned();
        self.with_volumes(move |volumes| {
            let found = volumes.get(&name);
            found
                .map(translate::volume)
                .map_err(|error| translate::volume_error("get", &name, error))
        })
        .boxed()
    }

    fn create_volume<'a>(
        &'a self,
        name: &'a str,
        labels: BTreeMap<String, String>,
        options: BTreeMap<String, String>,
    ) -> BoxFuture<'a, Result<VolumeInfo>> {
        let name = name.to_owned();
        self.with_volumes(move |volumes| {
            let made = volumes.ensure(&name, &labels, &options, None);
            made.map(translate::volume)
                .map_err(|error| translate::volume_error("create", &name, error))
        })
        .boxed()
    }

    fn remove_volume<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        let (agent, name) = (self.node.agent().clone(), name.to_owned());
        async move {
            let released = agent.release_volume(&name).await;
            released.map_err(failed("unmount the volume"))?;
            let remove = move |volumes: &Volumes| {
                let users = || {
                    let users = agent.users_of_volume(&name);
                    users.iter().map(ToString::to_string).collect()
                };
                let removed = volumes.remove(&name, users);
                removed.map_err(|error| translate::volume_error("remove", &name, error))
            };
            self.with_volumes(remove).await
        }
        .boxed()
    }

    fn volume_size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<u64>> {
        let name = name.to_owned();
        self.with_volumes(move |volumes| {
            let size = volumes.size(&name);
            size.map_err(|error| translate::volume_error("measure", &name, error))
        })
        .boxed()
    }

    fn events(&self) -> BoxStream<'static, LocalEvent> {
        let engine = self.node.agent().engine().clone();
        let of_containers = match self.tools().events.listen() {
            Some(events) => ReceiverStream::new(events)
                .map(move |event| local_event(event, |id| engine.networks().get(id).is_some()))
                .boxed(),
            None => futures_util::stream::empty().boxed(),
        };
        futures_util::stream::select(of_containers, self.machine.events()).boxed()
    }

    fn own(&self) -> Option<shoal_engine::Engine> {
        let engine = self.node.agent().engine();
        (!engine.is_in_memory()).then(|| engine.clone())
    }

    fn containers(&self) -> BoxFuture<'_, Result<Vec<ContainerInfo>>> {
        self.container_infos(Selection::All).boxed()
    }

    fn select_containers<'a>(
        &'a self,
        selection: Selection<'a>,
    ) -> BoxFuture<'a, Result<Vec<ContainerInfo>>> {
        self.container_infos(selection).boxed()
    }

    fn container_states(&self) -> BoxFuture<'_, Result<Vec<ContainerState>>> {
        self.states().boxed()
    }

    fn command_task(
        &self,
        task: TaskId,
        command: TaskCommand,
    ) -> BoxFuture<'_, Result<(), shoal_engine::EngineError>> {
        async move {
            let container = self.node.agent().task_container(&task)?;
            let done = tokio::spawn(tasks::run(container, command)).await;
            done.map_err(|error| shoal_engine::EngineError::Failed(error.to_string()))?
        }
        .boxed()
    }

    fn wait_task(
        &self,
        task: TaskId,
        condition: shoal_engine::WaitFor,
    ) -> Result<BoxFuture<'static, i32>, shoal_engine::EngineError> {
        let container = self.node.agent().task_container(&task)?;
        Ok(container.wait(condition).boxed())
    }

    fn task_mounts(&self, task: TaskId) -> Vec<shoal_engine::blueprint::MountPoint> {
        let agent = self.node.agent();
        let found = agent
            .tasks()
            .into_iter()
            .find(|local| local.task.id == task);
        found.map(|local| agent.mounts(&local)).unwrap_or_default()
    }

    fn container_files(&self, container: &ContainerInfo) -> Option<ContainerFiles> {
        let tools = self.tools();
        let image = self.images().get(&container.image_id).ok();
        let root = self.images().layers_dir();
        let lower = image.iter().flat_map(|image| &image.lower);
        Some(ContainerFiles {
            places: tools.runtime.places(container.id.as_str()),
            lower: lower.map(|layer| root.join(layer)).collect(),
        })
    }

    fn container_size<'a>(
        &'a self,
        container: &'a ContainerId,
    ) -> BoxFuture<'a, Result<ContainerSize>> {
        async move {
            let tasks = self.node.agent().tasks();
            let task = tasks
                .iter()
                .find(|task| container_id(&task.task.id) == *container);
            let image = task.and_then(|task| self.image_of(task));
            let image = image.or_else(|| {
                let own = self.node.agent().engine().find(container.as_str()).ok()?;
                self.images().get(&own.desired.image_id).ok()
            });
            let (runtime, id) = (self.tools().runtime.clone(), container.to_string());
            let counted = tokio::task::spawn_blocking(move || runtime.layer_size(&id)).await;
            let own = counted
                .map_err(failed("count the container's files"))?
                .map_err(failed("count the container's files"))?;
            Ok(ContainerSize {
                own,
                whole: own + image.map_or(0, |image| image.size),
            })
        }
        .boxed()
    }

    fn container_logs<'a>(
        &'a self,
        container: &'a ContainerId,
        request: LogRequest,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<LogRecord>>>> {
        std::future::ready(Ok(self.logs(container.as_str(), request))).boxed()
    }

    fn task_logs(
        &self,
        task: TaskId,
        request: LogRequest,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Result<LogRecord>>>> {
        async move {
            let container = container_id(&task);
            let known = self.tools().runtime.state(container.as_str()).await;
            if known
                .map_err(failed("look for the task's container"))?
                .is_some()
            {
                return Ok(self.logs(container.as_str(), request));
            }
            let Some(member) = self.node.member() else {
                return Ok(Box::pin(futures_util::stream::empty()) as BoxStream<'static, _>);
            };
            match member.manager() {
                Some(manager) => swarm::task_logs(&manager, member.node(), task, request).await,
                // A task without a container has written nothing.
                None => Ok(Box::pin(futures_util::stream::empty()) as BoxStream<'static, _>),
            }
        }
        .boxed()
    }
}

pub(crate) fn failed<E>(what: &'static str) -> impl FnOnce(E) -> EngineError
where
    E: std::error::Error + Send + Sync + 'static,
{
    move |source| EngineError::Failed {
        what: what.to_owned(),
        source: Box::new(source),
    }
}
