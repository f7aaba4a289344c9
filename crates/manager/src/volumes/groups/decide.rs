//! Chooses the home of a group, and the next step that brings its data there.

use std::{cmp::Reverse, collections::BTreeSet};

use shoal_raft_store::{State, VolumeChange};
use shoal_types::{
    NodeId, Timestamp,
    object::{Move, MovePhase, Node, Service},
    spec::VolumePolicy,
};

use super::{
    demands::{contradiction, demands},
    room::Room,
};
use crate::{
    schedule::{NodeIndex, is_healthy, share::Share},
    volumes::{
        commands,
        copies::{
            outage,
            outdated::outdated,
            replication::has_replica,
            survey::{Survey, only},
        },
        lifecycle::{self, Action},
        moves::plan::{Step, delay, start_move},
        nodes::{copy_on, is_drained, is_usable, node_name},
        sets::{
            host_paths::describe,
            linked::VolumeSet,
            members::{Member, ServiceGroup, membership, stack},
        },
        users::{User, users},
    },
};

/// How far a group is from having all of its data on a usable home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Progress {
    Settled(NodeId),
    /// Volumes are moving to this node, or will when a job has ended.
    Moving(NodeId),
    /// Some data has several copies in use, so nothing moves and every task stays on its node.
    Split(String),
    /// A node or a move is unavailable for now.
    Waiting(String),
    /// No node can become the home until the specs or the nodes change.
    Blocked(String),
}

#[derive(Debug)]
pub(crate) struct Decision {
    pub(crate) progress: Progress,
    /// Starts or aborts a move.
    pub(crate) change: Option<VolumeChange>,
    pub(crate) retry_at: Option<Timestamp>,
    pub(super) survey: Survey,
}

impl Decision {
    /// Returns the node that has all of the group's data, or will get it.
    pub(super) fn home(&self) -> Option<NodeId> {
        match self.progress {
            Progress::Settled(home) => Some(home),
            _ => only(self.survey.nodes()),
        }
    }
}

/// Decides for the groups of one pass, so that they do not all choose the same node.
pub(crate) struct GroupPlanner<'a> {
    state: &'a State,
    now: Timestamp,
    pub(super) room: Room<'a>,
    /// Whether the nodes that earlier deployments chose count.
    pub(super) follows_plans: bool,
}

impl<'a> GroupPlanner<'a> {
    pub(crate) fn new(state: &'a State, index: &'a NodeIndex, now: Timestamp) -> Self {
        Self {
            state,
            now,
            room: Room::new(state, index),
            follows_plans: true,
        }
    }

    pub(crate) fn volumes_on(&self, node: NodeId) -> u64 {
        self.room.volume_share(node).count
    }

    /// Returns the group's home and a better one, if the first has more than its share of the volumes.
    pub(crate) fn rehome(
        &mut self,
        group: &ServiceGroup<'a>,
        is_reliable: impl Fn(&Node) -> bool,
    ) -> Option<(NodeId, NodeId)> {
        let (state, room) = (self.state, &self.room);
        let records = group.records(state);
        let from = only(records.iter().filter_map(|volume| volume.body.home))?;
        let healthy = || state.nodes().filter(|node| is_healthy(node));
        let (share, mean) = (
            room.volume_share(from),
            Share::total(healthy().map(|node| room.volume_share(node.id))),
        );
        if !is_healthy(state.node(&from)?) || share.load(0) <= mean.load(0) {
            return None;
        }

        let moved = group.volumes.len() as u64;
        let case = std::cell::LazyCell::new(|| self.case(group));
        let targets = healthy().filter(|node| {
            let target = room.volume_share(node.id);
            target.weight > 0
                && share.should_give(target, moved)
                && is_reliable(node)
                && suits(&case.voters(), node)
                && room.accepts(group, node.id)
                && case.obstacle(&case.cargoes(), node).is_none()
        });
        let to = targets
            .min_by_key(|node| room.volume_share(node.id).load(moved))?
            .id;

        let is_idle = records
            .iter()
            .all(|volume| lifecycle::permits(state, volume, Action::Move));
        if !is_idle || case.survey.split(state).is_some() {
            return None;
        }
        drop(case);

        self.room.book(group, to);
        Some((from, to))
    }

    fn case<'c>(&'c self, group: &'c ServiceGroup<'a>) -> Case<'c> {
        let records = group.records(self.state);
        let recorded = records.iter().flat_map(|volume| users(self.state, volume));
        let guests = recorded.filter(|user| group.services().all(|s| s.id != user.service.id));
        Case {
            planner: self,
            state: self.state,
            group,
            guests: guests.collect(),
            survey: Survey::of(self.state, group),
            change: None,
            retry_at: None,
        }
    }

    pub(crate) fn decide(&mut self, group: &ServiceGroup<'a>) -> Decision {
        let mut case = self.case(group);

        let decision = Decision {
            progress: case.progress(),
            change: case.change,
            retry_at: case.retry_at,
            survey: case.survey,
        };
        if let Progress::Settled(node) | Progress::Moving(node) = decision.progress {
            self.room.book(group, node);
        }
        decision
    }
}

/// The decision for one group, while it is made.
struct Case<'a> {
    planner: &'a GroupPlanner<'a>,
    state: &'a State,
    group: &'a ServiceGroup<'a>,
    /// The services outside the group that follow its volumes.
    guests: Vec<User<'a>>,
    survey: Survey,
    change: Option<VolumeChange>,
    retry_at: Option<Timestamp>,
}

impl<'a> Case<'a> {
    fn progress(&mut self) -> Progress {
        let records = self.group.records(self.state);
        if let Some(moving) = records.iter().find_map(|volume| volume.body.moving) {
            return self.review(moving);
        }
        if let Some(reason) = self.survey.split(self.state) {
            return Progress::Split(reason);
        }
        let doubt = records
            .iter()
            .find_map(|volume| outdated(self.state, volume));
        if let Some(reason) = doubt.or_else(|| self.unreachable_data()) {
            return Progress::Waiting(reason);
        }

        self.advance()
    }

    /// Aborts a move whose cause is gone, unless it has stopped tasks already.
    fn review(&mut self, moving: Move) -> Progress {
        let source = self.state.node(&moving.from);
        let is_obsolete = !moving.is_requested
            && moving.phase <= MovePhase::Copying
            && only(self.survey.nodes()) == Some(moving.from)
            && source.is_some_and(|node| is_usable(node) && suits(&self.voters(), node));
        if !is_obsolete {
            return Progress::Moving(moving.to);
        }

        let mut volumes = self.group.cargo(self.state, moving.from).volumes;
        volumes.retain(|volume| volume.body.moving == Some(moving));
        self.change = Some(VolumeChange::AbortMove {
            names: volumes.iter().map(|volume| volume.name.clone()).collect(),
            moving,
            error: None,
        });
        Progress::Settled(moving.from)
    }

    /// Returns why the group waits for a node that is down or was removed.
    fn unreachable_data(&self) -> Option<String> {
        let state = self.state;
        for node in self.survey.pinned() {
            if let Some(problem) = outage::problem(state, node) {
                return Some(self.explain_pin(node, problem));
            }
        }

        self.survey.volumes.iter().find_map(|(name, nodes)| {
            let node = *nodes.first()?;
            let problem = outage::problem(state, node)?;
            Some(outage::wait(state, name, node, problem))
        })
    }

    /// Chooses the home, and starts to move the volumes of one other node there.
    fn advance(&mut self) -> Progress {
        let state = self.state;
        let Some(home) = self.choose() else {
            return Progress::Blocked(self.explain());
        };
        let mut sources = self.survey.nodes().into_iter().filter(|node| *node != home);
        let Some(source) = sources.find_map(|node| state.node(&node)) else {
            return Progress::Settled(home);
        };

        let cargo = self.group.cargo(state, source.id);
        let location = self.location(source.id);
        match delay(state, &cargo, source, true, self.planner.now) {
            Some(Step::RetryAt(at)) => {
                self.retry_at = Some(at);
                return Progress::Waiting(format!("{location} and is about to move"));
            }
            Some(Step::Blocked { reason, retry_at }) => {
                self.retry_at = retry_at;
                return Progress::Blocked(format!("{location}, and it cannot move: {reason}"));
            }
            _none => {}
        }
        if let Some(deadline) = self.command_deadline(source.id) {
            self.retry_at = Some(deadline);
            return Progress::Moving(home);
        }

        self.change = start_move(state, &cargo, source.id, home);
        Progress::Moving(home)
    }

    fn choose(&self) -> Option<NodeId> {
        let voters = self.voters();
        let data = self.survey.nodes();
        let current = only(data.iter().copied()).and_then(|node| self.state.node(&node));
        if let Some(node) = current.filter(|node| is_usable(node) && suits(&voters, node)) {
            return Some(node.id);
        }

        let during_deployment = || {
            // The services whose specs name another node have not been updated yet.
            let newest = self.newest_planned()?;
            let mut updated = voters.clone();
            updated.retain(|user| {
                let spec = &user.service.spec;
                !spec.extensions.compose
                    || stack(user.service) != newest.stack
                    || spec.extensions.group_node == newest.planned_node()
            });
            self.best(|node| Some(node.id) == newest.planned_node() && suits(&updated, node))
        };
        let without_jobs = || {
            // A job that is bound to the drained node must not hold back the other services.
            let mut services = voters.clone();
            services.retain(|user| !user.service.spec.mode.is_job());
            let applies = !services.is_empty() && data.iter().any(|node| self.is_drained(*node));
            self.best(|node| applies && suits(&services, node))
        };
        let is_contradictory = !self.state.nodes().any(|node| suits(&voters, node));
        self.best(|node| suits(&voters, node))
            .or_else(|| is_contradictory.then(during_deployment).flatten())
            .or_else(without_jobs)
    }

    /// Returns the best home among the nodes that pass `is_suitable`.
    fn best(&self, is_suitable: impl Fn(&Node) -> bool) -> Option<NodeId> {
        let (state, room) = (self.state, &self.planner.room);
        let (data, cargoes) = (self.survey.nodes(), self.cargoes());
        let homes = self
            .group
            .services()
            .filter_map(|s| membership(state, s)?.home);
        let recorded = only(homes).filter(|_| data.is_empty());
        let planned = self.newest_planned().and_then(Member::planned_node);
        let failures = cargoes.iter().filter_map(|(_, cargo)| cargo.last_failure());
        let failed: Vec<NodeId> = failures.map(|failure| failure.to).collect();
        let tasks = self
            .group
            .members
            .iter()
            .flat_map(|member| member.live_tasks(state));
        let tasks: Vec<NodeId> = tasks.filter_map(|task| task.node).collect();

        // A home that is paused or full keeps its group, because that usually passes.
        let current = only(data).or_else(|| recorded.filter(|node| tasks.contains(node)));
        let candidates = state.nodes().filter(|node| {
            is_usable(node)
                && is_suitable(node)
                && (current == Some(node.id)
                    || (self.obstacle(&cargoes, node).is_none()
                        && room.accepts(self.group, node.id)))
        });
        let records = self.group.records(state);
        let added = self.group.volumes.len() as u64;
        let best = candidates.min_by_key(|node| {
            let (id, share) = (node.id, room.volume_share(node.id));
            let volumes = self
                .survey
                .volumes
                .values()
                .filter(|nodes| nodes.contains(&id));
            (
                failed.contains(&id),
                self.older_copy(node).is_some(),
                node.is_sick() && current != Some(id),
                recorded != Some(id),
                planned != Some(id),
                Reverse(volumes.count()),
                !records.iter().any(|volume| has_replica(volume, id)),
                Reverse(tasks.iter().filter(|node| **node == id).count()),
                (added > 0).then(|| (share.weight == 0, share.load(added))),
                room.tasks_on(id),
                id,
            )
        });
        best.map(|node| node.id)
    }

    /// Returns the group's volumes by their home.
    fn cargoes(&self) -> Vec<(NodeId, VolumeSet<'a>)> {
        let homes: BTreeSet<NodeId> = self.survey.volumes.values().flatten().copied().collect();
        let homes = homes.into_iter();
        homes
            .map(|home| (home, self.group.cargo(self.state, home)))
            .collect()
    }

    /// Returns why the group's data cannot come to `node`.
    fn obstacle(&self, cargoes: &[(NodeId, VolumeSet<'_>)], node: &Node) -> Option<String> {
        let host = node_name(self.state, node.id);
        if let Some(path) = self.survey.pin_against(node.id) {
            return Some(format!("the {path} is not on {host}"));
        }
        if let Some(name) = self.older_copy(node) {
            return Some(format!(
                "{host} has an older copy of the volume {name}. Remove that copy, or use it: \
                 shoal volume home {name} {host}"
            ));
        }

        for (_, cargo) in cargoes.iter().filter(|(home, _)| *home != node.id) {
            if let Some(volume) = cargo.volumes.iter().find(|v| {
                users(self.state, v)
                    .iter()
                    .any(|user| user.policy == VolumePolicy::Stay)
            }) {
                let name = &volume.name;
                return Some(format!(
                    "the policy is stay. To move it: shoal volume move {name} {host}"
                ));
            }
            if let Some(volume) = cargo.conflict_on(node) {
                return Some(format!("{host} has another volume named {}", volume.name));
            }
        }
        None
    }

    /// Returns a volume that should start empty, but would find earlier data on `node`.
    fn older_copy(&self, node: &Node) -> Option<&String> {
        let homeless = self
            .survey
            .volumes
            .iter()
            .filter(|(_, nodes)| nodes.is_empty());
        let mut names = homeless.map(|(name, _)| name);
        names.find(|name| copy_on(node, name).is_some_and(|copy| !copy.is_empty))
    }

    /// Explains why no node can be the home.
    fn explain(&self) -> String {
        let (state, voters) = (self.state, self.voters());
        if let Some(reason) = contradiction(state, &voters) {
            return reason;
        }

        let needs = demands(state, &voters);
        let pinned = self.survey.pinned();
        if let Some(node) = pinned.first().and_then(|node| state.node(node)) {
            if let Some(other) = self.survey.pin_against(node.id) {
                return self.explain_pin(node.id, &format!("does not have the {other}"));
            } else if is_drained(node) {
                return self.explain_pin(node.id, "is drained");
            } else if !suits(&voters, node) {
                return self.explain_pin(
                    node.id,
                    &format!("does not meet the group's constraints ({needs})"),
                );
            }
        }

        let cargoes = self.cargoes();
        let mut candidates = state
            .nodes()
            .filter(|node| {
                is_usable(node)
                    && suits(&voters, node)
                    && self.survey.pin_against(node.id).is_none()
            })
            .peekable();
        let reason = if candidates.peek().is_none() && needs.is_empty() {
            "no available node can take its group".to_owned()
        } else if candidates.peek().is_none() {
            format!("no available node meets all constraints: {needs}")
        } else {
            candidates
                .find_map(|node| self.obstacle(&cargoes, node))
                .unwrap_or_else(|| {
                    "no suitable node is active and has the resources and ports for its whole group"
                        .to_owned()
                })
        };
        match cargoes.iter().find(|(home, _)| !pinned.contains(home)) {
            Some((home, _)) => format!(
                "{}, and the group cannot move: {reason}",
                self.location(*home)
            ),
            None => reason,
        }
    }

    fn explain_pin(&self, node: NodeId, problem: &str) -> String {
        let pin = self
            .survey
            .pins
            .iter()
            .find(|pin| pin.nodes.contains(&node));
        format!(
            "its {} is on {}, which {problem}. To use another node, copy the files there and add \
             the constraint node.hostname==NODE",
            pin.map(|pin| describe(&pin.path)).unwrap_or_default(),
            node_name(self.state, node)
        )
    }

    fn location(&self, node: NodeId) -> String {
        let mut volumes = self.survey.volumes.iter();
        let name = volumes
            .find(|(_, nodes)| nodes.contains(&node))
            .map_or("", |(name, _)| name);
        outage::location(self.state, name, node)
    }

    /// Returns the services whose constraints the home must meet. A job that has ended does not
    /// count, unless the deployment that ran it has not reached the other members yet.
    fn voters(&self) -> Vec<&User<'a>> {
        let newest = self
            .group
            .services()
            .map(|service| service.meta.version)
            .max();
        let members = self.group.members.iter().map(|member| &member.user);
        let counts = |user: &&User<'_>| {
            Some(user.service.meta.version) == newest || !has_ended(self.state, user.service)
        };
        members.chain(&self.guests).filter(counts).collect()
    }

    /// Returns the last updated member that names a planned node.
    fn newest_planned(&self) -> Option<&Member<'a>> {
        let members = self.group.members.iter();
        let planned = members.filter(|m| self.planner.follows_plans && m.planned_node().is_some());
        planned.max_by_key(|member| member.user.service.meta.version)
    }

    /// Returns until when a move waits for the one-time commands on `node`, such as migrations.
    fn command_deadline(&self, node: NodeId) -> Option<Timestamp> {
        let deadlines = self.group.members.iter().flat_map(|member| {
            member
                .live_tasks(self.state)
                .filter(|task| task.node == Some(node))
                .filter_map(|task| {
                    commands::deadline(self.state, member.user.service, task, self.planner.now)
                })
        });
        deadlines.max()
    }

    fn is_drained(&self, node: NodeId) -> bool {
        self.state.node(&node).is_some_and(|node| is_drained(node))
    }
}

fn suits(users: &[&User<'_>], node: &Node) -> bool {
    users.iter().all(|user| user.request.suits(node))
}

/// Returns whether the service is a job that does not run again until it is updated.
fn has_ended(state: &State, service: &Service) -> bool {
    let tasks = state.tasks_of(service.id);
    let mut current = tasks
        .filter(|task| task.spec_version == service.spec_version)
        .peekable();
    service.spec.mode.is_job()
        && service.spec.extensions.schedule.is_none()
        && current.peek().is_some()
        && current.all(|task| task.status.state.is_terminal())
}
