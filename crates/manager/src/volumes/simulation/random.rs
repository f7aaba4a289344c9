//! Random sequences of faults and requests.

use std::{collections::BTreeSet, env, ops::Range, panic};

use rand::RngExt;
use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::Activity,
    spec::{Availability, ServiceMode},
    wire::LeaseAction,
};

use super::{
    project::{FILES, service_of, spec, unprotected_spec},
    world::World,
};
use crate::{
    testing::node_id,
    volumes::{
        copies::replication::has_replica,
        lifecycle::{
            Action, Rule, rule,
            tests::{ACTIONS, ACTIVITIES},
        },
        nodes::{has_image, is_drained},
        restore::request::cancel_restore,
    },
};

/// The cells of the table that no run can reach. Only an image has replicas to promote.
const IMPOSSIBLE: [(Activity, Action); 1] = [(Activity::Promoting, Action::Convert)];
/// A run of at least this many seeds must also reach every other cell.
const COMPLETE_SEEDS: u64 = 300;
/// How many further seeds may run until every cell is reached. A promotion is so rare that any
/// change of the model can move its last cell beyond the requested seeds.
const EXTRA_SEEDS: u64 = 3000;
/// The actions that give up data, and so switch some checks off.
const OVERRIDES: [Action; 3] = [Action::Restore, Action::Home, Action::Release];

/// What the user of a run does, beyond the requests that keep all data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Theme {
    Faults,
    Overrides,
    RestoredManagers,
    RestorePoints,
}

struct Run {
    world: World,
    theme: Theme,
    /// The cells of the life cycle's table in which a request was made.
    cells: BTreeSet<(Activity, Action)>,
    /// A backup of the managers.
    saved: Option<State>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let names: &[&str] = if seed & 1 == 0 {
            &["data"]
        } else {
            &["data", "log"]
        };
        let copies = if seed & 2 == 0 { 2 } else { 3 };
        let [db, web] =
            [spec(names, copies, "auto"), unprotected_spec("web", FILES)].map(|mut spec| {
                spec.extensions.compose = seed & 4 == 0;
                spec.extensions.single_writer = seed & 8 == 0;
                spec
            });

        let mut world = World::new(seed, names, db);
        world.copies = copies;
        world.deploy(web);
        world.run(3);
        world.assert_promise_is_kept();
        world.capture(Action::Backup);

        world.has_faults = true;
        let theme = world.pick(&[
            Theme::Faults,
            Theme::Overrides,
            Theme::RestoredManagers,
            Theme::RestorePoints,
        ]);
        Self {
            saved: Some(world.state.clone()),
            world,
            theme,
            cells: BTreeSet::new(),
        }
    }

    fn simulate(mut self) -> Self {
        for _ in 0..14 {
            let name = self.world.pick(&[self.world.names, FILES].concat());
            match self.world.rng.random_range(0..10) {
                0..4 => self.inject_fault(name),
                4..7 => self.request(name),
                7 => self.reconfigure(name),
                _ => self.follow_theme(name),
            }
            self.pause();
        }

        self.world.assert_recovery();
        self.world.gather_groups();
        self.world.assert_all_writes_remain();
        self.world.assert_promise_is_kept();
        self
    }

    /// Lets time pass. Most activities are short, so it aims further requests and faults at them.
    fn pause(&mut self) {
        for _ in 0..self.world.rng.random_range(0..25) {
            self.world.run(1);
            let volumes = self.world.state.volumes();
            let busy = volumes.filter(|volume| volume.activity() != Activity::Idle);
            for name in busy.map(|volume| volume.name.clone()).collect::<Vec<_>>() {
                if self.world.happens(0.15) {
                    self.request(&name);
                } else if self.world.happens(0.015) {
                    self.inject_fault(&name);
                }
            }
        }
    }

    /// Returns any node, but most often the one that the volume depends on.
    fn node_for(&mut self, name: &str) -> NodeId {
        let any = node_id(self.world.rng.random_range(1..=4));
        let own = self.world.state.volume(name).unwrap().destination();
        self.world.pick(&[any, own.unwrap_or(any)])
    }

    fn inject_fault(&mut self, name: &str) {
        let (node, world) = (self.node_for(name), &mut self.world);
        let length = world.rng.random_range(1..80);
        let until = world.tick + length;

        match world.rng.random_range(0..12) {
            0..3 => world.host(node).silent_until = until,
            3 | 4 => world.host(node).power_off(until),
            5 | 6 => world.host(node).full_until = until + 30,
            7 => {
                _ = world
                    .host(node)
                    .stopping
                    .get_or_insert(LeaseAction::Suspend);
            }
            8 => _ = world.host(node).stopping.get_or_insert(LeaseAction::Flush),
            9 | 10 => world.change_leader(1),
            _ => world.change_leader(length / 2),
        }
    }

    fn request(&mut self, name: &str) {
        let world = &mut self.world;
        let (mut action, node) = (world.pick(&ACTIONS), node_id(world.rng.random_range(1..=4)));
        if self.theme != Theme::Overrides && OVERRIDES.contains(&action) {
            action = Action::Move;
        }
        if !world.has_leader() {
            return;
        }

        let volume = world.state.volume(name).unwrap();
        let cell = (volume.activity(), action);
        let is_image = volume.extensions.replication.is_some() || has_image(&world.state, name);
        if action != Action::Convert || !is_image {
            self.cells.insert(cell);
        }

        let has_started = world.request(name, action, node);
        assert!(
            !has_started || rule(cell.0, action) != Rule::No,
            "{cell:?} was not refused"
        );
    }

    /// Drains or activates a node, or changes the groups.
    fn reconfigure(&mut self, name: &str) {
        let (node, world) = (self.node_for(name), &mut self.world);
        let drained = world
            .state
            .nodes()
            .find(|node| is_drained(node))
            .map(|node| node.id);

        match (world.rng.random(), drained) {
            (true, Some(drained)) => world.set_availability(drained, Availability::Active),
            (true, None) => world.set_availability(node, Availability::Drain),
            (false, _) => world.edit_service("web", |spec| {
                let partners = &mut spec.extensions.group_with;
                *partners = partners
                    .is_empty()
                    .then(|| "db".to_owned())
                    .into_iter()
                    .collect();
            }),
        }
    }

    fn follow_theme(&mut self, name: &str) {
        match self.theme {
            _ if !self.world.has_leader() => {}
            Theme::Faults => self.inject_fault(name),
            Theme::Overrides => self.lose_data(name),
            Theme::RestoredManagers => self.restore_managers(),
            Theme::RestorePoints => {
                let action = self.world.pick(&[Action::Snapshot, Action::Backup]);
                self.world.capture(action);
                self.pause();
                if self.world.has_leader() {
                    self.world.restore_project();
                }
            }
        }
    }

    /// Releases the volume of a stopped service, and then perhaps cancels its restore.
    fn lose_data(&mut self, name: &str) {
        let (node, world) = (self.node_for(name), &mut self.world);
        world.edit_service(service_of(name), |spec| {
            spec.mode = ServiceMode::Replicated { replicas: 0 }
        });
        world.run(3);
        world.request(name, Action::Release, node);
        if world.rng.random() && world.request(name, Action::Restore, node) {
            world.commit(Vec::from_iter(cancel_restore(
                &world.state,
                name,
                world.now().wall,
            )));
        }

        self.pause();
        self.world.resume_services();
    }

    /// Loses the database's home, and later all managers.
    fn restore_managers(&mut self) {
        let Some(saved) = self.saved.take() else {
            return;
        };
        let world = &mut self.world;
        let (home, until) = (world.home(), world.tick + world.rng.random_range(45..70));
        world.host(home).power_off(until);
        world.run(45);

        // The manual promises nothing for a volume without recorded replicas that has failed over.
        if world
            .state
            .volume(FILES[0])
            .unwrap()
            .extensions
            .replication
            .is_some()
        {
            return;
        }

        // A sole manager leads before the user forces a new cluster. It trusts only the recorded
        // replicas, so the manual has all nodes report before the old home starts a task.
        let (newest, recorded) = (world.home(), saved.volume(world.names[0]).unwrap());
        let leads_early =
            has_replica(recorded, newest) && world.last_write() == world.tick && world.rng.random();
        world.restore_managers(saved);
        if leads_early {
            for node in (1..=4).map(node_id) {
                world.report_volumes(node);
            }
            world.plan();
            world.run(30);
        } else if world.rng.random() {
            world.host(newest).power_off(until + 20);
        }
        world.force_new_cluster();
    }
}

#[test]
fn random_operations_never_break_the_volume_invariants() {
    let seeds = env::var("SHOAL_SEEDS").unwrap_or_else(|_| "0..60".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..20000");
    check_seeds(first.parse().unwrap()..end.parse().unwrap());
}

mod seeds_slow {
    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn each_action_is_requested_in_each_activity() {
        super::check_seeds(0..super::COMPLETE_SEEDS);
    }
}

fn check_seeds(Range { start: first, end }: Range<u64>) {
    let (mut failovers, mut restores) = (0, 0);
    let (mut cells, mut failed) = (BTreeSet::new(), Vec::new());
    let is_complete = end - first >= COMPLETE_SEEDS;
    let possible = ACTIVITIES.len() * ACTIONS.len() - IMPOSSIBLE.len();
    for seed in first..end + EXTRA_SEEDS {
        if seed >= end && (!is_complete || cells.len() >= possible) {
            break;
        }

        if let Ok(run) = panic::catch_unwind(|| Run::new(seed).simulate()) {
            failovers += u64::from(run.world.automatic_failovers);
            restores += u64::from(run.world.points.successes);
            cells.extend(run.cells);
        } else {
            println!("seed {seed} has failed");
            failed.push(seed);
        }
        if failed.len() == 10 {
            break;
        }
    }
    println!(
        "{failovers} automatic failovers, {restores} project restores, {} cells",
        cells.len()
    );
    assert!(failed.is_empty(), "failed seeds: {failed:?}");

    if is_complete {
        let all = ACTIVITIES
            .into_iter()
            .flat_map(|activity| ACTIONS.map(|action| (activity, action)));
        let unreached: Vec<_> = all.filter(|cell| !cells.contains(cell)).collect();
        assert_eq!(unreached, IMPOSSIBLE);
        assert!(
            failovers.min(restores) >= (end - first) / 10,
            "the runs are too uneventful"
        );
    }
}

/// An overridden installation, a replica ahead of restored managers, and a reverted update during a
/// move. The default seeds reach none of these.
#[test]
fn rare_interleavings_keep_the_invariants() {
    for seed in [4982, 7423, 14_501] {
        Run::new(seed).simulate();
    }
}
