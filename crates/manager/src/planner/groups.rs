//! Plans the homes of service groups, and places their tasks.

use std::sync::Arc;

use rand::Rng;
use shoal_raft_store::Change;
use shoal_types::object::Task;

use super::Planner;
use crate::{
    draft::Draft,
    volumes::groups::{self, Decision, GroupPlanner, Progress, ServiceGroup},
};

impl Planner {
    /// Decides for all groups, and queues the members whose home has changed.
    pub(super) fn plan_groups(&mut self, draft: &mut Draft, rng: &mut impl Rng) {
        let before = draft.state.clone();
        let all = ServiceGroup::all(&before);
        for group in &all {
            for change in groups::volume_records(&draft.state, group, draft.now, rng) {
                self.push(draft, change);
            }
        }

        let mut planner = GroupPlanner::new(&draft.state, &self.index, draft.now);
        let decisions: Vec<Decision> = all.iter().map(|group| planner.decide(group)).collect();
        let decided: Vec<_> = all.into_iter().zip(decisions).collect();
        for change in groups::home_records(&draft.state, &decided, rng) {
            self.push(draft, change);
        }

        self.groups.clear();
        for (group, mut decision) in decided {
            if let Some(change) = decision.change.take() {
                self.push(draft, Change::Volume(change));
            }
            self.volumes.wake(decision.retry_at);
            // Any released resource or ended task may let such a group continue.
            self.volumes.regroup |=
                !matches!(decision.progress, Progress::Settled(_) | Progress::Split(_));

            let decision = Arc::new(decision);
            for service in group.services() {
                self.groups.insert(service.id, Arc::clone(&decision));
                if groups::membership(&before, service) != groups::membership(&draft.state, service)
                {
                    self.services.insert(service.id);
                }
            }
        }
    }

    /// Places a task of a group's member. Returns why the task must wait, if so.
    pub(super) fn place_member(
        &mut self,
        draft: &mut Draft,
        task: &mut Task,
        decision: &Decision,
        rng: &mut impl Rng,
    ) -> Result<(), String> {
        self.convert_volumes(draft, task)?;

        let service = draft
            .state
            .service(&task.service)
            .ok_or("its service was removed")?;
        let (node, placement) = decision.site(&draft.state, service, task)?;

        self.place_on(task, node)
            .map_err(|refusal| decision.refusal(&draft.state, node, &refusal))?;
        self.claim_volumes(draft, task, &placement, rng);
        Ok(())
    }
}
