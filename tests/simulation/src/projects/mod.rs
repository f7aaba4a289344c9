//! Tests that Compose projects keep their shared data during deployments, drains, reboots and
//! manager restores.
//!
//! An operator performs random operations without waiting for their results. `oracle` then judges
//! the cluster from the application's point of view.

mod oracle;
mod project;

use std::time::Duration;

use rand::{RngExt, rngs::StdRng};
use shoal_manager::{
    DryRun,
    for_simulation::{check_update, create_service},
};
use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    ServiceId, Version,
    object::Cluster,
    spec::{Availability, ServiceSpec},
};

use self::project::Project;
use crate::{Mutant, log::Replica, manager::Manager, world::World};

pub(crate) const STACK: &str = "app";
const OPERATIONS: usize = 10;

pub(crate) fn run(world: &mut World, rng: &mut StdRng) {
    let mut project = Project::random(rng);
    world.wait(Duration::from_secs(3));
    world.deploy(&project, usize::MAX);
    let mut backup = world.witness.state().clone();

    for _ in 0..OPERATIONS {
        let host = rng.random_range(0..world.hosts.len());
        match rng.random_range(0..14) {
            0..=3 => {
                project.edit(rng);
                world.deploy(&project, rng.random_range(1..10));
            }
            4..=6 => world.drain_only(Some(host)),
            7 => world.drain_only(None),
            8 => {
                world.announce_shutdown(host);
                world.crash_for(host, true, 1_000_000, 9_000_000);
            }
            9 => world.crash_for(host, true, 1_000_000, 9_000_000),
            10 => world.crash_for(host, false, 100_000, 9_000_000),
            11 => backup = world.witness.state().clone(),
            12 if world.managers() == 1 => world.restore_manager(&backup),
            _ => world.kill_something(),
        }
        world.wait(Duration::from_millis(rng.random_range(50..4_000)));
    }

    // A drain or an interrupted deployment may still block tasks.
    world.heal();
    world.expect_working_application(true);

    world.drain_only(None);
    world.wait(Duration::from_secs(1));
    world.deploy(&project, usize::MAX);
    // A restore can leave diverged copies of a volume, which only a user can resolve. In that case,
    // it is enough that the problem is reported.
    world.expect_working_application(world.was_restored());
}

impl World {
    pub(crate) fn wait(&mut self, duration: Duration) {
        self.run_until(self.now.after(duration));
    }

    /// Submits the services in order, as `shoal deploy` does, and stops after `limit` of them.
    fn deploy(&mut self, project: &Project, limit: usize) {
        let specs = project.specs(!self.is(Mutant::NoGroups));
        let Some(specs) = plan(self.witness.state(), specs) else {
            return self.note(|| "the plan refuses the deployment".to_owned());
        };
        self.note(|| format!("deploying at most {limit} services of {project:?}"));

        for spec in specs.into_iter().take(limit) {
            let (new_id, state) = (
                ServiceId::from_random(self.rng.random()),
                self.witness.state(),
            );
            let change = match state.service_named(&spec.name) {
                Some(old) if old.spec == spec => continue,
                Some(old) => {
                    check_update(state, old.id, &spec).map(|()| Change::UpdateServiceSpec {
                        id: old.id,
                        version: old.meta.version,
                        spec: Box::new(spec),
                    })
                }
                None => create_service(state, new_id, spec),
            };
            let Some(leader) = self.leader() else {
                return;
            };
            self.propose_and_forget(leader, vec![change.expect("the plan accepted the spec")]);

            let pause = self.between(5_000, 900_000);
            self.wait(pause);
        }
    }

    /// Drains `host`, and makes all other nodes active.
    fn drain_only(&mut self, host: Option<usize>) {
        self.note(|| format!("draining {host:?}"));
        let drained = host.map(|host| self.hosts[host].node);
        let changes = self.witness.state().nodes().map(|node| {
            let mut spec = node.spec.clone();
            spec.availability = if Some(node.id) == drained {
                Availability::Drain
            } else {
                Availability::Active
            };
            let (id, version) = (node.id, node.meta.version);
            Change::UpdateNodeSpec { id, version, spec }
        });

        let changes = changes.collect();
        if let Some(leader) = self.leader() {
            self.propose_and_forget(leader, changes);
        }
    }

    /// Replaces the only manager's state with `backup`, and forces a new cluster.
    fn restore_manager(&mut self, backup: &State) {
        self.note(|| format!("restoring the backup of version {}", backup.version()));
        let cluster = backup.cluster().expect("a backup has a cluster");
        let raise_epoch = Change::UpdateCluster {
            version: cluster.meta.version,
            cluster: Box::new(Cluster {
                epoch: self.epoch() + 1,
                ..Cluster::clone(cluster)
            }),
        };
        let command = Command {
            at: self.now,
            changes: vec![raise_epoch],
        };
        let mut state = backup.clone();
        let applied = state.apply(Version(backup.version().0 + 1), &command);
        applied.expect("the command names the backup's version");

        self.crash(0, false);
        self.hosts[0].manager = Some(Manager::new(Replica::new(0, vec![0], &state)));
        self.witness.restore(state);
        self.boot(0);
    }

    fn epoch(&self) -> u16 {
        let cluster = self.witness.state().cluster();
        cluster.map_or(0, |cluster| cluster.epoch)
    }

    pub(crate) fn was_restored(&self) -> bool {
        self.epoch() > 0
    }
}

/// Chooses a node for each group of services that share data, and records it in their specs.
/// Returns `None` if a group cannot be placed.
fn plan(state: &State, mut specs: Vec<ServiceSpec>) -> Option<Vec<ServiceSpec>> {
    let mut run = DryRun::new(state);
    for spec in &specs {
        let checked = match state.service_named(&spec.name) {
            Some(old) => run.update_service(old.id, spec.clone()),
            None => run.create_service(spec.clone()),
        };
        checked.expect("generated specs are valid");
    }

    let names: Vec<String> = specs.iter().map(|spec| spec.name.clone()).collect();
    for group in run.groups(&names) {
        if group.problem.is_some() {
            return None;
        }
        for spec in specs
            .iter_mut()
            .filter(|s| group.services.contains(&s.name))
        {
            spec.extensions.group_node = group.node;
        }
    }
    Some(specs)
}
