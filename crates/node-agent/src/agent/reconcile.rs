//! The agent's main loop. It collects the input for [`pass`], and executes the effects that the pass returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::FutureExt;
use shoal_engine::{
    clock,
    datapath::{HostBinding, NetworkState},
    on_disk,
};
use shoal_types::{ContainerId, TaskId, object::Task, text::error_chain, wire::Assignments};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{self, Instant, MissedTickBehavior},
};
use tracing::{error, info, warn};

use super::{Inner, disk_work::DiskWork};
use crate::{
    network,
    pass::{Effect, Progress, View, pass},
    restart,
    router::Target,
    task::{mounts, ports},
};

/// The interval at which the kernel's network state is compared with the desired state, even if nothing has changed.
const RESYNC: Duration = Duration::from_secs(15);
/// How often the path MTU to other nodes is probed.
const PATH_PROBE_INTERVAL: Duration = Duration::from_mins(1);
/// How long a router may take to reject a probe that is too large.
const PATH_PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// The interval and the timeout of liveness probes to other nodes. Three probes fit into one second, so a dead node is detected
/// before a client retransmits its SYN (RFC 6298).
const NODE_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How long a node must be silent before the managers are told. A node that has failed is usually
/// marked as down by then.
const SILENCE_REPORT_DELAY: Duration = Duration::from_secs(15);
/// The maximum number of taken ports in the node's description, which the managers replicate.
const MAX_REPORTED_PORTS: usize = 64;
/// The same limit for the faults of the host.
const MAX_REPORTED_FAULTS: usize = 4;

impl Inner {
    /// Runs a pass after every change, and at least every [`RESYNC`].
    pub(super) async fn reconcile(self: Arc<Self>) {
        let mut assignments = self.assignments.subscribe();
        let mut changed = self.changed.subscribe();
        let mut described = self.description.subscribe();
        let mut silent = self.silent.subscribe();
        let mut unused = self.engine.mounted_volumes().watch_unused();
        let mut workers = JoinSet::new();
        let mut progress = self.recover().await;
        let (mut queue, mut measured) = (self.open_queue().await, None);
        let mut resync = time::interval_at(Instant::now() + RESYNC, RESYNC);
        resync.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut peers, mut probe_paths_at) = (Vec::new(), Instant::now());
        let mut was_ahead = false;
        let mut disk = DiskWork::default();
        // Wait for the first assignment set. Until then, existing containers keep running.
        while assignments.wait_for(Option::is_some).await.is_ok() {
            // A busy node would otherwise choose these branches below only after several passes, and
            // new tasks would wait that long for their set to be saved.
            if let Some((effect, succeeded)) = disk.finished().now_or_never() {
                progress.record(effect, succeeded);
            }
            while workers.try_join_next().is_some() {}

            // A restored manager can catch up with this node's generation within the same epoch.
            let is_ahead = described.borrow_and_update().extensions.is_ahead;
            if std::mem::replace(&mut was_ahead, is_ahead) && !is_ahead {
                progress.report_again();
            }

            let set = assignments.borrow_and_update().clone().unwrap_or_default();

            self.describe(
                |node| &mut node.extensions.cluster_epoch,
                set.generation.epoch(),
            );
            changed.mark_unchanged();
            silent.mark_unchanged();
            let configs = network::per_node::configs(&set);
            self.engine.networks().set_swarm_configs(configs);
            self.admit(&mut queue, progress.current(&set), &mut measured)
                .await;
            let (effects, target) = self.plan(&set, queue.admitted(), &progress);
            let is_partial = matches!(effects.last(), Some(Effect::ReservePorts(_)));
            for effect in effects {
                if disk.postpones(&effect) {
                    continue;
                }
                if matches!(effect, Effect::Report(_)) {
                    queue.report_again();
                }
                let succeeded = self
                    .execute(&effect, &target, &mut workers, &mut disk)
                    .await;
                progress.record(effect, succeeded);
            }
            if is_partial {
                continue;
            }
            queue.report(clock::now());
            if peers != set.peers {
                (peers, probe_paths_at) = (set.peers.clone(), Instant::now());
            }
            let retry = [progress.retry_after(), queue.retry_after()];
            let retry = retry.into_iter().flatten().min();

            // Every branch is cancel-safe: the watch channels and the join set lose no events, and a full pass runs after any
            // branch.
            tokio::select! {
                _ = assignments.changed() => {}
                _ = changed.changed() => {}
                _ = described.changed() => {}
                _ = silent.changed() => {}
                _ = unused.changed() => {}
                Some(_ended) = workers.join_next() => {}
                () = time::sleep(retry.unwrap_or_default()), if retry.is_some() => {}
                () = time::sleep_until(probe_paths_at), if !peers.is_empty() => {
                    let has_sent = self.engine.datapath().look_at_paths().await;
                    probe_paths_at = Instant::now() + if has_sent { PATH_PROBE_TIMEOUT } else { PATH_PROBE_INTERVAL };
                    progress.resync();
                }
                (effect, succeeded) = disk.finished() => progress.record(effect, succeeded),
                _ = resync.tick() => {
                    self.reread_datapath().await;
                    progress.resync();
                }
            }
        }
    }

    /// Tells the engine whose logs the containers have.
    pub(super) fn assign_logs(&self, set: &Assignments) {
        if !self.engine.is_in_memory() {
            let path_of =
                |task: &TaskId| self.engine.runtime().places(task.container().as_str()).log;
            self.engine.task_logs().assign(&set.tasks, &path_of);
        }
    }

    /// Resumes from the saved assignment set. After a reboot, it first waits until a manager sends a set or a timeout expires.
    async fn recover(&self) -> Progress {
        let loaded = self.context.loaded.as_ref();
        let stale = loaded.filter(|_| !self.saved.is_of_this_boot());
        let mut progress = Progress::new(loaded.cloned(), stale.is_some());
        let Some(stale) = stale else {
            self.save_boot_id();
            return progress;
        };
        info!(
            "the host was rebooted; waiting for current assignments from a manager before starting tasks"
        );
        let is_suspended = || self.is_suspended.load(Ordering::Relaxed);
        if !restart::is_answered(&mut self.assignments.subscribe(), stale, is_suspended).await {
            warn!("no manager has answered since the reboot; restarting the saved tasks");
            progress.run_offline();
        }
        self.describe(|node| &mut node.extensions.has_rebooted, false);
        progress
    }

    fn plan(
        &self,
        set: &Arc<Assignments>,
        admitted: &[Arc<Task>],
        progress: &Progress,
    ) -> (Vec<Effect>, Target) {
        let (mut ended, mut host_ports) = (BTreeMap::new(), BTreeMap::new());
        let tasks = self.tasks.lock();
        for task in admitted {
            let entry = tasks.get(&task.id);
            if entry.is_none() && !task.status.state.is_terminal() {
                ended.extend(self.saved.end_of(&task.id).map(|status| (task.id, status)));
            }
            if ports::wanted(task).next().is_some() {
                let bound = entry.map(|entry| entry.local.lock().status.ports.clone());
                host_ports.insert(
                    task.id,
                    bound.unwrap_or_else(|| self.saved.ports_of(&task.id)),
                );
            }
        }
        let workers = tasks
            .iter()
            .map(|(id, entry)| (*id, entry.view()))
            .collect();
        drop(tasks);
        let data_addr = self.description.borrow().data_addr;
        let can_encrypt = self.description.borrow().extensions.tunnel_key.is_some();
        let view = View {
            set,
            admitted,
            progress,
            data_addr,
            can_encrypt,
            silent_nodes: &self.silent.borrow(),
            taken_ports: &self.taken.borrow(),
            workers,
            ended: &ended,
            host_ports: &host_ports,
        };
        (pass(&view), Target::of(&view))
    }

    /// Executes an effect, and returns whether it succeeded.
    async fn execute(
        self: &Arc<Self>,
        effect: &Effect,
        target: &Target,
        workers: &mut JoinSet<()>,
        disk: &mut DiskWork,
    ) -> bool {
        match effect {
            Effect::Save(set) => {
                let (inner, set) = (self.clone(), set.clone());
                self.saves_cluster.send_replace(true);
                let saving = spawn_blocking(move || {
                    let succeeded = inner.save(&set);
                    inner
                        .saves_cluster
                        .send_replace(set.generation != shoal_types::Generation(0));
                    succeeded
                });
                return disk
                    .run(effect, async { saving.await.unwrap_or(false) })
                    .await;
            }
            Effect::ReservePorts(ports) => return self.reserve_ports(ports.clone()).await,
            Effect::ApplyNetworks { networks, problems } => {
                return self.apply_networks(networks, problems).await;
            }
            Effect::ScanMounts => return disk.run(effect, self.clone().scan_mounts()).await,
            Effect::Sweep(set) => return disk.run(effect, self.clone().sweep(set.clone())).await,
            Effect::AttachContainers(set) => self.engine.networks().placed(&set.containers),
            Effect::Retire(id) => self.assign(id, None),
            Effect::Update(task) => self.assign(&task.id, Some(task)),
            Effect::Start(task, status) => self.start_worker(task, status, workers),
            Effect::ReleaseVolumes => self.release_volumes(),
            Effect::Report(tasks) => self.report(tasks),
            // The router's loop acknowledges the set once the router has its table.
            Effect::Acknowledge(_) => drop(self.router_target.send_replace(Some(target.clone()))),
        }
        true
    }

    fn save(&self, set: &Assignments) -> bool {
        self.engine
            .set_log_limit(set.extensions.log_limit, set.extensions.unlimited_logs);
        self.assign_logs(set);
        let workers: BTreeSet<TaskId> = self.tasks.lock().keys().copied().collect();
        self.engine
            .task_logs()
            .forget_left(&|id| workers.contains(id));

        // Save this node's own task statuses. After the agent restarts, a running task then stays reachable until its new
        // worker has inspected it.
        let set = {
            let tasks = self.tasks.lock();
            restart::with_own_statuses(set, |id| Some(tasks.get(id)?.local.lock().status.clone()))
        };
        let Err(error) = self.saved.store(&set) else {
            *self.save_error.lock() = None;
            self.save_boot_id();
            return true;
        };
        let error = error_chain(&error);
        if self.save_error.lock().replace(error.clone()).is_none() {
            error!(
                error,
                "failed to save the assignments; a restart would revert to older ones"
            );
        }
        false
    }

    /// Records that the saved assignment set was written during the current boot.
    fn save_boot_id(&self) {
        if !self.has_saved_boot_id.swap(true, Ordering::Relaxed)
            && let Err(error) = self.saved.store_boot()
        {
            let error = error_chain(&error);
            warn!(
                error,
                "failed to save the boot id; after a daemon restart, tasks will wait for a manager"
            );
        }
    }

    async fn reserve_ports(&self, ports: BTreeSet<HostBinding>) -> bool {
        let mut taken = self.engine.datapath().reserve_ports(ports).await;
        for (port, user) in &mut taken {
            let container = self.engine.port_holder(*port);
            user.held_for = container.map(|name| format!("container {name}"));
        }

        let (mut users, mut denials) = (BTreeMap::new(), BTreeMap::new());
        for ((protocol, port), user) in taken.iter().take(MAX_REPORTED_PORTS) {
            let port = format!("{port}/{protocol}");
            match &user.denial {
                Some(reason) => denials.insert(port, reason.clone()),
                None => users.insert(port, user.to_string()),
            };
        }
        self.describe(|node| &mut node.extensions.taken_ports, users);
        self.describe(|node| &mut node.extensions.denied_ports, denials);

        let is_complete = taken.is_empty();
        self.taken.send_if_modified(|known| {
            for (port, user) in taken.iter().filter(|(port, _)| !known.contains_key(port)) {
                warn!("{}", network::not_published(*port, user));
            }
            std::mem::replace(known, taken) != *known
        });
        is_complete
    }

    async fn apply_networks(&self, networks: &[NetworkState], problems: &[String]) -> bool {
        let errors = self.engine.networks().apply_swarm(networks.to_vec()).await;
        let mut faults = self.engine.datapath().host_faults().await;
        faults.truncate(MAX_REPORTED_FAULTS);
        self.describe(|node| &mut node.extensions.host_faults, faults);

        let mut texts = problems.to_vec();
        texts.extend(errors.iter().map(error_chain));
        let mut known = self.network_errors.lock();
        for text in texts.iter().filter(|text| !known.contains(text)) {
            error!(error = text, "network differs from its desired state");
        }
        *known = texts;
        errors.is_empty()
    }

    async fn scan_mounts(self: Arc<Self>) -> bool {
        let result = self.engine.mounted_volumes().look().await;
        if let Err(error) = &result {
            warn!(
                error = error_chain(error),
                "failed to list the mounted volumes"
            );
        }
        result.is_ok()
    }

    /// Unmounts unused volumes in the background, so that an unresponsive file server cannot block the agent's loop.
    fn release_volumes(self: &Arc<Self>) {
        let mounted = self.engine.mounted_volumes();
        for name in mounted.names() {
            if mounted.is_changing(&name) || self.uses_volume(&name) {
                continue;
            }
            let inner = self.clone();
            tokio::spawn(async move {
                let is_used = || inner.uses_volume(&name);
                if let Err(error) = inner.engine.mounted_volumes().release(&name, is_used).await {
                    let error = error_chain(&error);
                    warn!(volume.name = name, error, "failed to unmount the volume");
                }
            });
        }
    }

    /// Returns whether a container uses the volume. While the agent is stopping, every volume counts as used, because
    /// containers keep running after their workers stop.
    fn uses_volume(&self, name: &str) -> bool {
        self.engine.runs_with_volume(name) || self.stopping.is_cancelled()
    }

    fn report(&self, ids: &[TaskId]) {
        let tasks = self.tasks.lock();
        for (id, entry) in ids.iter().filter_map(|id| tasks.get_key_value(id)) {
            // Hold the lock until the status is queued, so that this status cannot overwrite a newer one.
            let local = entry.local.lock();
            self.context.outbox.put(*id, local.status.clone());
        }
    }

    async fn sweep(self: Arc<Self>, set: Arc<Assignments>) -> bool {
        let ids: BTreeSet<&str> = set.tasks.iter().map(|task| task.id.as_str()).collect();
        on_disk(|| self.saved.prune(|id| ids.contains(id)));
        let assigned = set.tasks.iter().map(|task| task.id.container());
        let assigned: BTreeSet<ContainerId> = assigned.collect();
        let is_forgotten = |owner: &ContainerId| {
            !assigned.contains(owner) && self.engine.find_standalone(owner.as_str()).is_err()
        };
        if let Err(error) = on_disk(|| mounts::keep_shared_volumes(&self.engine, is_forgotten)) {
            warn!(
                error = error_chain(&error),
                "failed to keep an anonymous volume that another container uses"
            );
            return false;
        }
        self.engine.sweep(&assigned).await
    }

    /// Reads the network state that other programs may have changed.
    async fn reread_datapath(&self) {
        let datapath = self.engine.datapath();
        for difference in datapath.drift().await {
            warn!(%difference, "another program changed the network configuration; restoring it");
        }
        let subnets = datapath.private_subnets().await;
        self.describe(|node| &mut node.extensions.host_subnets, subnets);
    }

    /// Rereads the host's mounts, name servers and programs. Each of them may wait for a disk.
    pub(super) async fn watch_host(self: Arc<Self>) {
        let mut assignments = self.assignments.subscribe();
        while assignments.wait_for(Option::is_some).await.is_ok() {
            let awaits_kernel = self
                .description
                .borrow()
                .extensions
                .missing_kernel_feature
                .is_some();
            tokio::select! {
                () = crate::description::kernel_repaired(), if awaits_kernel => {}
                () = time::sleep(RESYNC) => {}
            }

            if let Ok(servers) = on_disk(self.name_servers) {
                self.engine.datapath().set_upstreams(servers).await;
            }
            let feature = on_disk(crate::description::missing_kernel_feature);
            self.describe(|node| &mut node.extensions.missing_kernel_feature, feature);
            let missing = on_disk(crate::description::missing_programs);
            self.describe(|node| &mut node.extensions.missing_programs, missing);

            // The next pass releases the volumes that this finds.
            self.clone().scan_mounts().await;
        }
    }

    /// Keeps the set of unresponsive nodes up to date while there are other nodes.
    pub(super) async fn probe_nodes(self: Arc<Self>) {
        let mut assignments = self.assignments.subscribe();
        let has_peers =
            |set: &Option<Arc<Assignments>>| set.as_ref().is_some_and(|set| !set.peers.is_empty());
        let mut silent_since = BTreeMap::new();
        while assignments.wait_for(has_peers).await.is_ok() {
            let found = self.engine.datapath().silent_nodes().await;

            silent_since.retain(|addr, _| found.contains(addr));
            let lasting = found.iter().copied().filter(|addr| {
                let since = silent_since.entry(*addr).or_insert_with(Instant::now);
                since.elapsed() >= SILENCE_REPORT_DELAY
            });
            self.describe(|node| &mut node.extensions.silent_peers, lasting.collect());

            self.silent
                .send_if_modified(|silent| std::mem::replace(silent, found) != *silent);
            time::sleep(NODE_PROBE_INTERVAL).await;
        }
    }
}
