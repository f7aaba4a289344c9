//! Nodes join, change roles and leave while daemons crash, networks split, responses get lost and disks fail.
//!
//! Every node runs the real decisions of `shoal_membership`, one step per tick. The managers are a model (`swarm`). While
//! faults are injected, no voter may delete its Raft state. After they end, every node must reach its role.

mod host;
mod swarm;

use std::{collections::BTreeSet, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_types::spec::Role;

pub use self::host::Mutant;
use self::{
    host::{Context, Host},
    swarm::Swarm,
};

const TICK: Duration = Duration::from_millis(100);
/// How long faults are injected and the operator changes the swarm.
const CHAOS: Duration = Duration::from_mins(2);
/// How long the swarm then has to converge.
const RECOVERY: Duration = Duration::from_mins(1);
const HOSTS: usize = 7;
/// The operator keeps at least this many managers.
const MIN_MANAGERS: usize = 3;

/// A broken invariant.
#[derive(Debug)]
pub struct Violation {
    pub seed: u64,
    pub at: Duration,
    pub detail: String,
}

/// Runs one seed, and returns the names of the steps that were executed.
pub fn run(seed: u64, mutant: Option<Mutant>) -> Result<BTreeSet<String>, Violation> {
    let mut context = Context {
        rng: StdRng::seed_from_u64(seed),
        now: Duration::ZERO,
        swarm: Swarm::default(),
        has_faults: true,
        mutant,
        steps: BTreeSet::new(),
    };
    let mut hosts: Vec<Host> = (0..HOSTS).map(|_| Host::default()).collect();
    for host in &mut hosts[..MIN_MANAGERS] {
        host.found(&mut context);
    }
    let violation = |at, detail| Violation { seed, at, detail };
    while context.now < CHAOS + RECOVERY {
        context.now += TICK;
        context.has_faults = context.now < CHAOS;
        if context.has_faults {
            inject_fault(&mut hosts, &mut context);
            operate(&mut hosts, &mut context);
        }
        remove_departed_nodes(&hosts, &mut context.swarm);
        for index in 0..HOSTS {
            let online = hosts.iter().filter_map(|host| host.voter(context.now));
            context.swarm.online = online.collect();
            context.repair_group();
            hosts[index].tick(&mut context);
        }
        let mut lost = hosts.iter().filter_map(|host| host.lost_state(&context));
        if let Some(detail) = lost.next() {
            return Err(violation(context.now, detail));
        }
    }
    let mut problems = hosts.iter().filter_map(|host| host.divergence(&context));
    match problems.next().or_else(|| context.swarm.divergence()) {
        Some(detail) => Err(violation(context.now, detail)),
        None => Ok(context.steps),
    }
}

fn inject_fault(hosts: &mut [Host], context: &mut Context) {
    let rng = &mut context.rng;
    let host = &mut hosts[rng.random_range(0..HOSTS)];
    let until = context.now + TICK * rng.random_range(1..60);
    match rng.random_range(0..60) {
        0 => host.crash(until),
        1 => host.partitioned_until = until,
        2 => host.block_port(until),
        _ => {}
    }
}

fn operate(hosts: &mut [Host], context: &mut Context) {
    let departing = hosts.iter().filter(|host| host.is_forced_out()).count();
    let host = &mut hosts[context.rng.random_range(0..HOSTS)];
    let action = context.rng.random_range(0..60);
    let Some(node) = host.node() else {
        match action {
            0..3 => host.join(Role::Manager, context),
            3..6 => host.join(Role::Worker, context),
            _ => {}
        }
        return;
    };
    let swarm = &mut context.swarm;
    let has_spare_manager = swarm.listed_managers() > MIN_MANAGERS + departing;
    let record = swarm.record(node);
    let is_manager = record.is_some_and(|record| record.role == Role::Manager);
    let is_listed = record.is_some_and(|record| record.is_listed);
    let may_step_down = is_manager && is_listed && has_spare_manager;
    match action {
        0..4 if !is_manager && !is_listed => swarm.set_role(node, Role::Manager),
        4..10 if may_step_down || is_manager && !is_listed => swarm.set_role(node, Role::Worker),
        10 if may_step_down => {
            swarm.set_role(node, Role::Worker);
            if swarm
                .record(node)
                .is_some_and(|node| node.role == Role::Worker)
            {
                host.leave(false);
            }
        }
        11 if may_step_down && swarm.is_healthy() => host.leave(true),
        12 | 13 if !is_manager => host.leave(false),
        14 => host.leave(false),
        15 if !is_manager && !is_listed => swarm.remove_node(node),
        _ => {}
    }
}

/// The operator runs `node rm` for nodes that have left or failed to join.
fn remove_departed_nodes(hosts: &[Host], swarm: &mut Swarm) {
    for node in swarm.nodes() {
        if !hosts.iter().any(|host| host.node() == Some(node)) {
            swarm.remove_node(node);
        }
    }
}
