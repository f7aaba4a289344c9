//! Plans the moves of volumes, and places the tasks that mount them.

use rand::Rng;
use shoal_raft_store::{Change, VolumeChange};
use shoal_types::{
    NodeId,
    object::{Task, TaskSlot},
};

use super::{Placers, Planner};
use crate::{
    draft::Draft,
    schedule::Placer,
    volumes::{self, Placement, Site, Step},
};

impl Planner {
    /// Starts and advances moves. This precedes the services, whose tasks stay on a drained node only during a move.
    pub(super) fn plan_volumes(&mut self, draft: &mut Draft, rng: &mut impl Rng) {
        self.retry |= self.volumes.wake_at.is_some_and(|at| at <= draft.now);
        if !self.retry {
            return;
        }
        self.volumes.wake_at = None;
        if std::mem::take(&mut self.volumes.rescan) {
            self.rescan_volumes(draft, rng);
        }
        if self.volumes.unsettled.is_empty() && !self.volumes.regroup {
            return;
        }

        self.advance_moves(draft);
        if std::mem::take(&mut self.volumes.regroup) {
            self.plan_groups(draft, rng);
        }
        for name in std::mem::take(&mut self.volumes.unsettled) {
            if !self.settle_volume(draft, &name) {
                self.volumes.unsettled.insert(name);
            }
        }
        self.advance_moves(draft);
        let users = std::mem::take(&mut self.volumes.users);
        let services = users.iter().filter_map(|n| draft.state.service_named(n));
        self.services.extend(services.map(|service| service.id));
    }

    /// Updates the records from the nodes' reports, and queues all volumes and groups.
    fn rescan_volumes(&mut self, draft: &mut Draft, rng: &mut impl Rng) {
        for change in volumes::directory_records(&draft.state, draft.now, rng) {
            self.push(draft, change);
        }

        let mut changes = volumes::adoptions(&draft.state, draft.now, rng);
        for volume in draft.state.volumes() {
            self.volumes.unsettled.insert(volume.name.clone());
            if volumes::outdated(&draft.state, volume).is_some() {
                self.volumes.users.extend(volume.body.users.keys().cloned());
                changes.extend(volumes::catch_up(&draft.state, volume, draft.now));
            }
        }

        for change in changes {
            self.push(draft, change);
        }
        for change in volumes::marks::update(&draft.state) {
            self.push(draft, change);
        }
        self.volumes.regroup = true;
    }

    fn advance_moves(&mut self, draft: &mut Draft) {
        for change in volumes::advance_moves(&draft.state) {
            self.push(draft, Change::Volume(change));
        }
    }

    /// Takes the next step for one volume. Returns whether it needs no further planning.
    fn settle_volume(&mut self, draft: &mut Draft, name: &str) -> bool {
        self.plan_operation(draft, name);
        let Some(volume) = draft.state.volume(name).cloned() else {
            return true;
        };
        // The tasks that a move or a failover stops are not all recorded as users.
        let mut nodes = volumes::replicas::closed_nodes(&draft.state, &volume);
        if let Some(moving) = volume.body.moving.filter(|_| volume.body.is_frozen()) {
            nodes.extend([moving.from, moving.to]);
        }
        for node in nodes {
            let tasks = draft.state.tasks_on(node);
            let evicted =
                tasks.filter(|t| t.desired.wants_run() && volumes::is_evicted(&draft.state, t));
            self.services.extend(evicted.map(|task| task.service));
        }

        let retry_at = match volumes::settle(&draft.state, &self.index, &volume, draft.now) {
            Step::Nothing => return volume.body.moving.is_none() && !volume.is_being_replaced(),
            Step::Propose(change) => {
                self.push(draft, Change::Volume(change));
                None
            }
            Step::RetryAt(at) => Some(at),
            Step::Blocked { retry_at, .. } => retry_at,
        };
        self.volumes.wake(retry_at);
        false
    }

    /// Chooses a node for a task that has mounts, and claims its volumes there. Returns why the task must wait, if so.
    pub(super) fn place_with_mounts(
        &mut self,
        draft: &mut Draft,
        task: &mut Task,
        placers: &mut Placers,
        rng: &mut impl Rng,
    ) -> Result<(), String> {
        let now = draft.now;
        let Some(service) = draft.state.service(&task.service).cloned() else {
            return self.place(now, task, placers);
        };
        if let TaskSlot::Node(node) = task.slot
            && let Some(reason) = volumes::obstructed_move(&draft.state, task, node)
        {
            return Err(reason);
        }

        let mut placement = Placement::of(&draft.state, &self.index, &service, task, now);
        let found = placement
            .as_ref()
            .map(|p| p.discoveries(&draft.state, task, now, rng));
        if let Some(found) = found.filter(|found| !found.is_empty()) {
            self.push_claims(draft, found);
            placement = Placement::of(&draft.state, &self.index, &service, task, now);
        }
        self.convert_volumes(draft, task)?;

        let pinned = volumes::pinned::volume(&draft.state, &service).map(|(name, node)| {
            let hostname = volumes::nodes::node_name(&draft.state, node);
            let location = format!("its volume {name} cannot move from {hostname}");
            (node, location)
        });
        let Some(placement) = placement else {
            if let Some((node, location)) = pinned {
                let placed = self.place_on(task, node);
                return placed
                    .map_err(|reason| format!("{location}, which cannot run the task ({reason})"));
            }

            let likely = volumes::directories::preferred_node(&draft.state, &service);
            if likely.is_some_and(|node| self.place_on(task, node).is_ok()) {
                return Ok(());
            }
            return self.place(now, task, placers);
        };
        let site = match (placement.site(&draft.state, &self.index, task), pinned) {
            (Site::Home(home, other), Some((node, location))) if home != node => {
                Site::Wait(format!("{location}, but {other}"))
            }
            (Site::Preferred(_) | Site::Anywhere, Some((node, location))) => {
                Site::Home(node, location)
            }
            (site, _) => site,
        };
        match site {
            Site::Wait(reason) => return Err(reason),
            Site::Home(node, location) => self
                .place_on(task, node)
                .map_err(|reason| format!("{location}, which cannot run the task ({reason})"))?,
            Site::Preferred(node) if self.place_on(task, node).is_ok() => {}
            Site::Preferred(_) | Site::Anywhere => self.place(now, task, placers)?,
        }
        self.claim_volumes(draft, task, &placement, rng);
        Ok(())
    }

    /// Claims the volumes of a placed task on its node.
    pub(super) fn claim_volumes(
        &mut self,
        draft: &mut Draft,
        task: &mut Task,
        placement: &Placement,
        rng: &mut impl Rng,
    ) {
        if let Some(node) = task.node.and_then(|id| draft.state.node(&id)).cloned() {
            let claims = placement.new_claims(&draft.state, task, node.id, draft.now, rng);
            self.push_claims(draft, claims);
            task.extensions.volumes = placement.claims_on(&draft.state, &node);
        }
    }

    pub(super) fn place_on(&mut self, task: &mut Task, node: NodeId) -> Result<(), String> {
        Placer::place_on(&mut self.index, task, node).or_else(|reason| {
            let took_over = self.predecessors.node_of(task) == Some(node)
                && self.predecessors.take_over(&mut self.index, task);
            took_over.then_some(()).ok_or(reason)
        })
    }

    fn push_claims(&mut self, draft: &mut Draft, claims: Vec<VolumeChange>) {
        for change in claims {
            self.push(draft, Change::Volume(change));
        }
    }
}
