//! The agent's session with the leader.

use std::{sync::Arc, time::Duration};

use rand::RngExt;
use shoal_node_agent::for_simulation::succeed;
use shoal_types::wire::{AgentMessage, ManagerMessage};

use super::Session;
use crate::{
    mutants::Mutant,
    network::Payload,
    world::{What, World},
};

const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);

impl World {
    pub(crate) fn dial(&mut self, host: usize) {
        let managers = self.managers();
        let node = self.hosts[host].node;
        let description = self.hosts[host].description(host);
        let agent = &mut self.hosts[host].agent;
        if agent.session.is_some() || agent.left {
            return;
        }
        let manager = agent
            .preferred
            .unwrap_or_else(|| self.rng.random_range(0..managers));
        let stream = self.open_stream(host, manager);
        self.agent(host).session = Some(Session {
            stream,
            period: None,
            described: None,
        });
        if !self.hosts[manager].up {
            let latency = self.latency(manager, host);
            self.later(host, latency, What::Closed { stream });
            return;
        }
        let hello = AgentMessage::Hello { node, description };
        self.send(stream, Payload::Agent(hello));
        self.later(host, WELCOME_TIMEOUT, What::Silent { stream });
    }

    pub(crate) fn silent(&mut self, host: usize, stream: u64) {
        let session = self.agent(host).session.as_ref();
        if session.is_some_and(|s| s.stream == stream && s.period.is_none()) {
            self.session_ends(host, false);
        }
    }

    /// `known` means that the agent was redirected to another manager. The first redirect is
    /// followed without a delay.
    fn session_ends(&mut self, host: usize, known: bool) {
        let resend = !self.is(Mutant::NoResend);
        let agent = self.agent(host);
        let Some(session) = agent.session.take() else {
            return;
        };
        if resend {
            agent.outbox.session_lost();
        }
        if known && !std::mem::replace(&mut agent.moved, true) {
            self.hang_up(session.stream, host);
            self.later(host, Duration::from_micros(10), What::Dial);
            return;
        }
        if !known {
            agent.preferred = None;
        }
        agent.moved = false;
        let pause = self.hosts[host].agent.backoff.next_jittered(&mut self.rng);
        self.hang_up(session.stream, host);
        self.later(host, pause, What::Dial);
    }

    /// A stream of this host ended.
    pub(crate) fn closed(&mut self, host: usize, stream: u64) {
        let ours = |s: &Session| s.stream == stream;
        if self.agent(host).session.as_ref().is_some_and(ours) {
            self.session_ends(host, false);
        }
        if self.hosts[host].manager.is_some() {
            self.manager_closed(host, stream);
        }
    }

    pub(crate) fn heartbeat(&mut self, host: usize, stream: u64) {
        let session = self.agent(host).session.as_ref();
        let period = session
            .filter(|s| s.stream == stream)
            .and_then(|s| s.period);
        if let Some(period) = period {
            self.send(stream, Payload::Agent(AgentMessage::Heartbeat));
            self.later(host, period, What::Heartbeat { stream });
        }
    }

    /// Sends the node's description, if it has changed or the session is new.
    pub(crate) fn send_description(&mut self, host: usize) {
        let description = self.hosts[host].description(host);
        let open = self.agent(host).session.as_mut();
        if let Some(session) = open.filter(|session| session.period.is_some())
            && session.described.as_ref() != Some(&description)
        {
            session.described = Some(description.clone());
            let stream = session.stream;
            self.send(
                stream,
                Payload::Agent(AgentMessage::Description(description)),
            );
        }
    }

    pub(super) fn send_statuses(&mut self, host: usize) {
        let agent = self.agent(host);
        let open = agent.session.as_ref().filter(|s| s.period.is_some());
        let Some(stream) = open.map(|session| session.stream) else {
            return;
        };
        let unsent = agent.outbox.take_unsent();
        if !unsent.is_empty() {
            self.send(stream, Payload::Agent(AgentMessage::Status(unsent)));
        }
    }

    pub(crate) fn agent_receives(&mut self, host: usize, stream: u64, message: ManagerMessage) {
        let any_order = self.is(Mutant::OlderGeneration);
        let agent = self.agent(host);
        let Some(session) = agent.session.as_mut().filter(|s| s.stream == stream) else {
            return;
        };
        let message = match message {
            ManagerMessage::Changes(changes) => {
                let current = agent.assignments.as_deref().cloned().unwrap_or_default();
                match changes.apply(&current) {
                    Ok(set) => ManagerMessage::Assignments(set),
                    Err(_other_set) => return self.session_ends(host, false),
                }
            }
            other => other,
        };
        match message {
            ManagerMessage::Changes(_) => unreachable!("converted to a full set above"),
            ManagerMessage::Welcome { heartbeat } => {
                session.period = Some(heartbeat);
                agent.backoff.reset();
                self.note(|| format!("host {host}: session {stream} is open"));
                self.heartbeat(host, stream);
                self.send_statuses(host);
            }
            ManagerMessage::Assignments(set) => {
                let current = agent.assignments.as_deref().filter(|_| !any_order);
                let Some(set) = succeed(current, set) else {
                    return;
                };
                let (generation, newest) = (set.generation, agent.newest);
                agent.newest = newest.max(generation);
                agent.assignments = Some(Arc::new(set));
                agent.is_confirmed = true;
                if generation < newest {
                    let detail = format!("host {host} takes {generation} after {newest}");
                    self.violate("generations", detail);
                }
                self.note(|| format!("host {host} takes set {generation}"));
                self.schedule_agent_pass(host);
            }
            ManagerMessage::StatusAccepted(tasks) => agent.outbox.accepted(&tasks),
            ManagerMessage::Refused { .. } => self.session_ends(host, false),
            ManagerMessage::Elsewhere { leader } => {
                let known = leader.is_some();
                let leader = leader.and_then(|leader| {
                    self.hosts
                        .iter()
                        .position(|other| other.node == leader.node)
                });
                self.agent(host).preferred = leader;
                self.session_ends(host, known);
            }
            ManagerMessage::Open { .. }
            | ManagerMessage::Lease { .. }
            | ManagerMessage::ServesImages
            | ManagerMessage::WantsTraffic
            | ManagerMessage::WantsUsage => {}
        }
    }
}
