//! Places the tasks that inherit anonymous volumes.

use rand::Rng;
use shoal_raft_store::Change;
use shoal_types::{
    Desired,
    object::{Service, Task},
};

use super::{Placers, Planner};
use crate::{
    draft::Draft,
    volumes::{
        Placement, Step,
        anonymous::{self, Handover, Inheritance},
    },
};

impl Planner {
    /// Chooses a node, and gives the task its slot's volume there. Returns why it must wait, if so.
    pub(super) fn place_heir(
        &mut self,
        draft: &mut Draft,
        service: &Service,
        task: &mut Task,
        placers: &mut Placers,
        rng: &mut impl Rng,
    ) -> Result<(), String> {
        let (unplaced, now) = (task.clone(), draft.now);
        let inheritance = |state| Inheritance {
            state,
            service,
            task: &unplaced,
            now,
        };
        let before = draft.state.clone();
        if let Some(change) = inheritance(&before).discovery(rng) {
            self.push(draft, change);
        }
        let state = draft.state.clone();
        let inheritance = inheritance(&state);
        let found = inheritance.volume()?;

        self.choose_node(draft, task, placers, rng)?;
        let is_free = !self.groups.contains_key(&service.id)
            && Placement::of(&state, &self.index, service, &unplaced, now).is_none();
        let preferred = match (found, task.node) {
            (Some((volume, home)), Some(node))
                if inheritance.should_spread(volume, home.id, node) =>
            {
                None
            }
            (Some((_, home)), _) => Some(home.id),
            (None, _) => inheritance.earlier_node(),
        };
        if let Some(node) = preferred.filter(|node| is_free && task.node != Some(*node)) {
            self.withdraw(task, &unplaced, placers);
            if self.place_on(task, node).is_err() {
                self.choose_node(draft, task, placers, rng)?;
            }
        }

        let (Some((volume, home)), Some(node)) = (found, task.node) else {
            return Ok(());
        };
        match inheritance.handover(volume, home, node) {
            Handover::Claim(claim) => task.extensions.volumes.push(claim),
            Handover::Abandon => {}
            Handover::Wait { reason, step } => {
                self.withdraw(task, &unplaced, placers);
                let owner = anonymous::last_owner(&state, service, &task.slot);
                self.start_handover(draft, step, owner);
                return Err(reason);
            }
        }
        Ok(())
    }

    /// `owner` may still write to data that the volume has taken over, and a move would not stop it.
    fn start_handover(&mut self, draft: &mut Draft, step: Step, owner: Option<&Task>) {
        if let Some(owner) = owner.filter(|owner| !owner.status.state.is_terminal()) {
            if owner.desired.wants_run() {
                let (id, desired) = (owner.id, Desired::Shutdown);
                self.push(draft, Change::SetTaskDesired { id, desired });
            }
            return;
        }

        match step {
            Step::Propose(change) => {
                self.push(draft, Change::Volume(change));
            }
            Step::RetryAt(at) => self.volumes.wake(Some(at)),
            Step::Blocked { retry_at, .. } => self.volumes.wake(retry_at),
            Step::Nothing => {}
        }
    }

    /// Reverts the placement of a task.
    pub(super) fn withdraw(&mut self, task: &mut Task, unplaced: &Task, placers: &mut Placers) {
        self.index.remove_task(task.id);
        placers.remove(&(task.service, task.spec_version));
        task.clone_from(unplaced);
    }
}
