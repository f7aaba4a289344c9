//! Stops each operation after each of its steps, and requests any other operation next.
//!
//! A project that does not run must have an activity that `status` reports, unless the user has
//! stopped it. The command for that activity must bring it back, with its data.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::json;
use shoal_api_types::wire::{Map, Service};
use shoal_types::object::project::{Action, Activity, Remedy};

use super::cluster::Cluster;
use crate::{
    error::{Error, Result},
    model::{
        options::Options,
        spec::mounts,
        step::{Plan, Step},
    },
    plan::{
        adjust::{self, Adjustment},
        rename::{
            facts::Facts,
            stages::{self, Stage},
        },
        rollback,
    },
    tests::typed,
};

const NAMES: [&str; 2] = ["old", "new"];
const FILE: &str = "
services:
  db: {image: 'postgres:15', volumes: ['data:/var/lib/postgresql/data'], restart: always}
  web: {image: app, depends_on: [db], volumes: ['files:/files'], x-routes: ['a.test:80']}
  agent: {image: agent, deploy: {mode: global}, restart: always}
volumes: {data: , files: }";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Deploy,
    Rollback,
    Restart,
    Scale,
    Stop,
    Start,
    Rename,
    UndoRename,
}

const OPERATIONS: [Operation; 8] = [
    Operation::Deploy,
    Operation::Rollback,
    Operation::Restart,
    Operation::Scale,
    Operation::Stop,
    Operation::Start,
    Operation::Rename,
    Operation::UndoRename,
];

#[derive(Clone)]
struct World {
    cluster: Cluster,
    file: PathBuf,
    /// The number of writes in each volume. Every running service writes after every step.
    volumes: BTreeMap<String, u64>,
    /// The volumes of the held services whose tasks no step has waited for.
    stopping: BTreeSet<String>,
    /// The number of steps before the client is killed.
    fuel: usize,
    log: Vec<String>,
}

impl World {
    fn new(root: &tempfile::TempDir) -> Self {
        let file = root.path().join("compose.yaml");
        std::fs::write(&file, FILE).unwrap();
        let mut world = Self {
            cluster: Cluster::default(),
            file,
            volumes: BTreeMap::new(),
            stopping: BTreeSet::new(),
            fuel: 0,
            log: Vec::new(),
        };
        for _ in 0..2 {
            world.run(Operation::Deploy, usize::MAX).unwrap();
        }
        world
    }

    fn running(&self, name: &str) -> Vec<&Service> {
        let services = self.cluster.stack.services.iter();
        services
            .filter(|own| own.spec.name.starts_with(name) && !own.is_held())
            .collect()
    }

    fn execute(&mut self, plan: &Plan) -> Result {
        for step in &plan.steps {
            self.fuel = self.fuel.checked_sub(1).ok_or(Error::Interrupted)?;
            match step {
                Step::AwaitNoTasks => self.stopping.clear(),
                Step::CopyVolume { from, to } => {
                    let writes = self.volumes[from];
                    assert_eq!(
                        *self.volumes.entry(to.clone()).or_insert(writes),
                        writes,
                        "{:?}",
                        self.log
                    );
                }
                _ => drop(self.cluster.perform(step)),
            }

            let written = self
                .running("")
                .into_iter()
                .flat_map(|own| mounts(&own.spec));
            let written: Vec<_> = written.map(|mount| mount.source.clone()).collect();
            self.stopping.extend(written);
            for volume in &self.stopping {
                let original = self.volumes.get(&volume.replace("new", "old"));
                assert!(
                    self.volumes.get(volume) >= original,
                    "{volume} lacks data: {:?}",
                    self.log
                );
                *self.volumes.entry(volume.clone()).or_default() += 1;
            }
            assert!(
                NAMES.iter().any(|name| self.running(name).is_empty()),
                "both names run: {:?}",
                self.log
            );
        }
        Ok(())
    }

    fn rename_facts(&self) -> Facts {
        let mut facts = Facts::default();
        [facts.old.name, facts.new.name] = NAMES.map(str::to_owned);
        let volumes = self
            .volumes
            .keys()
            .map(|name| typed(json!({"Name": name, "Status": "ready", "Copies": [{}]})));
        facts.refresh(
            &NAMES.map(|name| self.cluster.survey(name)),
            volumes.collect(),
        );
        facts
    }

    fn rename(&mut self, is_undo: bool) -> Result {
        let facts = self.rename_facts();
        if is_undo {
            stages::plan_undo(&facts)?;
        } else if let Some(obstacle) = facts.obstacles(&facts.names()).pop_first() {
            return Err(Error::Message(obstacle));
        }

        for stage in Stage::remaining(&facts, is_undo) {
            self.execute(&stage.plan(&self.rename_facts(), &Map::new())?)?;
        }
        Ok(())
    }

    /// Runs `operation` on the old name, for at most `fuel` steps.
    fn run(&mut self, operation: Operation, fuel: usize) -> Result {
        self.log.push(format!("{operation:?} for {fuel} steps"));
        self.fuel = fuel;
        let survey = self.cluster.survey("old");

        let adjustment = match operation {
            Operation::Restart => Adjustment::Restart(Vec::new()),
            Operation::Scale => Adjustment::Scale(vec![("old_web".to_owned(), 2)]),
            Operation::Stop => Adjustment::Stop,
            Operation::Start => Adjustment::Start,
            Operation::Rename | Operation::UndoRename => {
                survey.check(Action::Rename)?;
                return self.rename(operation == Operation::UndoRename);
            }
            Operation::Deploy => {
                self.cluster.build += 1;
                let planned = self.cluster.plan(&self.file, "old", &Options::default())?;
                self.execute(&planned.plan)?;
                self.cluster.record(&planned.names);
                return Ok(());
            }
            Operation::Rollback => {
                survey.check(Action::Deploy)?;
                let history = &survey.history;
                let (mut plan, _) =
                    rollback::plan(&history.records[0], history, &survey.snapshot())?;
                adjust::resume(&mut plan, &survey);
                return self.execute(&plan);
            }
        };
        self.execute(&adjustment.plan(&survey)?)
    }

    /// Runs the command that the activity calls for. One name must then run all services.
    fn heal(&mut self) {
        let remedy = match self.cluster.survey("old").activity() {
            Activity::Stopped | Activity::PartlyStopped => Some(Operation::Start),
            Activity::Renaming(rename) if rename.remedy == Remedy::Undo => {
                Some(Operation::UndoRename)
            }
            Activity::Renaming(_) => Some(Operation::Rename),
            _ => None,
        };
        if let Some(operation) = remedy {
            let result = self.run(operation, usize::MAX);
            assert!(result.is_ok(), "{result:?}: {:?}", self.log);
        }

        let name = NAMES.into_iter().find(|name| self.running(name).len() == 3);
        let activity = name.map(|name| self.cluster.survey(name).activity());
        assert_eq!(activity, Some(Activity::Idle), "{:?}", self.log);
    }
}

#[test]
fn each_operation_survives_a_kill_after_each_step() {
    let root = tempfile::tempdir().unwrap();
    for operation in OPERATIONS {
        let mut start = World::new(&root);
        match operation {
            Operation::Start => start.run(Operation::Stop, usize::MAX).unwrap(),
            Operation::UndoRename => start.run(Operation::Rename, usize::MAX).unwrap(),
            _ => {}
        }

        for fuel in 0.. {
            let mut world = start.clone();
            let Err(error) = world.run(operation, fuel) else {
                assert!(fuel > 0, "{operation:?} has no steps");
                break;
            };
            assert!(error.is_silent(), "{error}: {:?}", world.log);

            world.clone().heal();
            for other in OPERATIONS {
                let mut world = world.clone();
                let result = world.run(other, usize::MAX);
                assert!(
                    result.is_ok() || other != operation,
                    "{result:?}: {:?}",
                    world.log
                );
                world.heal();
            }
        }
    }
}

#[test]
fn a_project_survives_any_sequence_of_interrupted_operations() {
    let root = tempfile::tempdir().unwrap();
    let start = World::new(&root);
    for seed in super::seeds() {
        let (mut world, mut rng) = (start.clone(), StdRng::seed_from_u64(seed));
        world.log.push(format!("seed {seed}"));
        for _ in 0..5 {
            let most = *[4, 20].choose(&mut rng).unwrap();
            // The life cycle may refuse the operation.
            let _ = world.run(
                *OPERATIONS.choose(&mut rng).unwrap(),
                rng.random_range(1..most),
            );
        }
        world.heal();
    }
}
