//! Executes deployments, undos and rollbacks on a model of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use shoal_api_types::{
    client::DataKind,
    wire::{NetworkInspect, Secret, Service, ServiceSpec},
};

use crate::{
    error::{Error, Result},
    model::{
        desired::Desired,
        existing::{Existing, Replaced, Snapshot},
        history::{History, Record},
        pre_start,
        spec::{is_compose, mounts},
        step::{Content, Plan, Step, Submission},
    },
    plan::{
        rollback,
        steps::{Mode, plan},
        undo::undo,
    },
    run::execute::Effects,
    tests::{desired, load, typed},
};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// The step has no effect.
    Refused,
    /// The step takes effect, but its response is lost.
    Lost,
    /// The cluster rolls back the step's update by itself.
    RolledBack,
    /// Another client updates the service after the step.
    Overwritten,
}

#[derive(Debug, Clone, Default)]
struct Model {
    stack: Snapshot,
    networks: Vec<NetworkInspect>,
    /// The ID of a config is its content.
    configs: BTreeMap<String, Secret>,
    /// The removed services whose tasks may still write to a volume.
    stopping: BTreeSet<String>,
    /// The revisions whose `pre_start` steps have run.
    migrated: BTreeSet<String>,
    version: u64,
    /// The number of steps that succeed before a fault.
    fault: Option<(usize, Fault)>,
}

impl Effects for Model {
    async fn perform(&mut self, step: &Step) -> Result<bool> {
        let Some((0, fault)) = self.fault else {
            self.fault = self.fault.map(|(left, fault)| (left - 1, fault));
            self.apply(step);
            return Ok(true);
        };

        if fault != Fault::Refused {
            self.apply(step);
        }
        if let Step::Submit(submission) = step
            && let Some(old) = &submission.old
        {
            let mut spec = old.spec.clone();
            if fault == Fault::Overwritten {
                spec.labels.insert("other".to_owned(), "client".to_owned());
            }
            if matches!(fault, Fault::RolledBack | Fault::Overwritten) {
                self.write(spec);
            }
        }
        Err(Error::Reported)
    }
}

impl Model {
    fn apply(&mut self, step: &Step) {
        let current = step
            .service()
            .and_then(|name| self.stack.service(name))
            .cloned();
        let version = current.as_ref().map(|service| service.version);
        match step {
            Step::Remove(service) => {
                self.stack.services.retain(|other| other.id != service.id);
                self.stopping
                    .extend(mounts(&service.spec).first().map(|_| service.id.clone()));
            }
            Step::AwaitStop(service) => assert!(self.stopping.remove(&service.id)),
            Step::CreateNetwork(network) => {
                assert!(self.networks.iter().all(|other| other.name != network.name));
                self.networks.push(typed(
                    json!({"Name": network.name, "Labels": network.labels}),
                ));
            }
            Step::Store(_, spec, content) => {
                assert_eq!(
                    *content == Content::New,
                    !self.configs.contains_key(&spec.name)
                );
                let config = json!({"ID": String::from_utf8_lossy(&spec.data), "Spec": spec});
                self.configs.insert(spec.name.clone(), typed(config));
            }
            Step::PreStart(submission) => {
                self.migrated
                    .insert(self.bind(submission).labels[pre_start::LABEL].clone());
            }
            Step::Submit(submission) => {
                let spec = self.bind(submission);
                let revision = spec.labels.get(pre_start::LABEL);
                assert!(revision.is_none_or(|revision| self.migrated.contains(revision)));
                assert_eq!(version, submission.old.as_ref().map(|old| old.version));
                assert!(self.stopping.is_empty() && !self.networks.is_empty());
                self.write(spec);
            }
            Step::Revert {
                service,
                has_started: false,
                ..
            } => {
                assert_eq!(version, Some(service.version));
                self.write(current.unwrap().previous_spec.unwrap());
            }
            Step::Require { dependency, .. } => assert!(self.stack.service(dependency).is_some()),
            _ => assert!(current.is_some(), "{step:?}"),
        }
    }

    fn bind(&self, submission: &Submission) -> ServiceSpec {
        submission.bind(|_, name| Some(self.configs[name].id.clone()))
    }

    fn write(&mut self, spec: ServiceSpec) {
        self.version += 1;
        let services = &mut self.stack.services;
        let old = services.iter().position(|old| old.spec.name == spec.name);
        let mut service = Service {
            id: spec.name.clone(),
            previous_spec: old.map(|index| services.remove(index).spec),
            spec,
            ..Service::default()
        };
        service.version.index = self.version;
        services.push(service);
    }

    fn plan(&self, desired: &Desired) -> Plan {
        let replaced = desired.data(DataKind::Config).iter().filter(|new| {
            self.configs
                .get(&new.name)
                .is_some_and(|old| old.spec.data != new.data)
        });
        let existing = Existing {
            networks: self.networks.clone(),
            configs: self.configs.values().cloned().collect(),
            services: self.stack.services.clone(),
            replaced: Replaced {
                configs: replaced.map(|spec| spec.name.clone()).collect(),
                ..Replaced::default()
            },
            ..Existing::default()
        };
        plan(desired, &existing, Mode::Project, true)
    }

    fn after(&self, plan: &Plan, fault: Option<(usize, Fault)>) -> Self {
        let mut model = Self {
            fault,
            stopping: BTreeSet::new(),
            ..self.clone()
        };
        let result = plan.execute(&mut model).now_or_never().unwrap();
        assert_eq!(result.is_err(), fault.is_some());
        model
    }

    fn specs(&self) -> BTreeMap<&str, &ServiceSpec> {
        self.stack
            .services
            .iter()
            .map(|service| (service.id.as_str(), &service.spec))
            .collect()
    }
}

fn random_project(rng: &mut StdRng) -> Desired {
    let mut services = BTreeMap::new();
    for name in ["c", "a", "d", "b"] {
        let mut service = json!({"image": format!("app:{}", rng.random_range(1..3))});
        let dependencies: Vec<_> = services.keys().filter(|_| rng.random_bool(0.4)).collect();
        service["depends_on"] = json!(dependencies);
        for (key, value) in [
            ("configs", json!(["settings"])),
            ("volumes", json!(["data:/data"])),
            ("pre_start", json!([{"command": "migrate"}])),
        ] {
            if rng.random_bool(0.3) {
                service[key] = value;
            }
        }
        if services.is_empty() || rng.random_bool(0.7) {
            services.insert(name, service);
        }
    }

    let configs = json!({"settings": {"content": format!("v{}", rng.random_range(1..3))}});
    let file = json!({"services": services, "configs": configs, "volumes": {"data": {}}});
    desired(&mut load(&[("compose.yaml", &file.to_string())]).1)
}

fn faults(plan: &Plan) -> impl Iterator<Item = (usize, Fault)> {
    plan.steps.iter().enumerate().flat_map(|(index, step)| {
        let all = [
            Fault::Refused,
            Fault::Lost,
            Fault::RolledBack,
            Fault::Overwritten,
        ];
        let count = if matches!(step, Step::Submit(_)) {
            4
        } else {
            2
        };
        all.into_iter().take(count).map(move |fault| (index, fault))
    })
}

#[test]
fn after_a_fault_at_any_step_an_undo_restores_the_stack_and_a_second_run_completes_it() {
    fail_at_every_step(0..5);
}

fn fail_at_every_step(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let mut rng = StdRng::seed_from_u64(seed);
        let (first, second) = (random_project(&mut rng), random_project(&mut rng));
        let before = Model::default().after(&Model::default().plan(&first), None);
        let names: Vec<_> = second
            .services
            .iter()
            .map(|s| s.spec.name.clone())
            .collect();

        let plan = before.plan(&second);
        let complete = before.after(&plan, None);
        assert_eq!(complete.specs().len(), names.len(), "seed {seed}");
        assert_eq!(complete.plan(&second).lines(), [""; 0], "seed {seed}");
        assert_eq!(
            plan.lines().is_empty(),
            (before.version, &before.configs) == (complete.version, &complete.configs)
        );

        let undo_of =
            |model: &Model| undo(&before.stack, &model.stack, &names, &deployed()).unwrap();
        let whole_undo = undo_of(&complete);
        let deployments = faults(&plan).map(|fault| (fault, before.after(&plan, Some(fault))));
        let undos =
            faults(&whole_undo).map(|fault| (fault, complete.after(&whole_undo, Some(fault))));
        for (fault, failed) in deployments.chain(undos) {
            let undone = failed.after(&undo_of(&failed), None);
            assert_eq!(undone.specs(), before.specs(), "seed {seed}, {fault:?}");
            let finished = failed.after(&failed.plan(&second), None);
            assert_eq!(finished.specs(), complete.specs(), "seed {seed}, {fault:?}");
        }

        let record = record(before.specs().into_values().cloned().collect());
        let rollback_of = |model: &Model| {
            rollback::plan(&record, &History::default(), &model.stack)
                .unwrap()
                .0
        };
        let rollback = rollback_of(&complete);
        for fault in faults(&rollback) {
            let failed = complete.after(&rollback, Some(fault));
            let finished = failed.after(&rollback_of(&failed), None);
            for (name, spec) in before.specs() {
                assert_eq!(finished.specs()[name], spec, "seed {seed}, {fault:?}");
            }
        }
    }
}

fn deployed() -> History {
    History {
        records: vec![Record::default()],
        ..History::default()
    }
}

fn record(services: Vec<ServiceSpec>) -> Record {
    Record {
        services,
        ..Record::default()
    }
}

fn spec(name: &str, image: &str, mounts: Value) -> ServiceSpec {
    typed(
        json!({"Name": name, "TaskTemplate": {"ContainerSpec": {"Image": image, "Mounts": mounts}}}),
    )
}

fn running(specs: &[&ServiceSpec]) -> Snapshot {
    let mut model = Model::default();
    for &spec in specs {
        model.write(spec.clone());
    }
    model.stack
}

/// Returns the specs that a rollback submits, and its notes.
fn roll_back(recorded: Vec<ServiceSpec>, now: &Snapshot) -> (Vec<ServiceSpec>, String) {
    let (plan, _) = rollback::plan(&record(recorded), &History::default(), now).unwrap();
    let specs = plan.steps.into_iter().filter_map(|step| match step {
        Step::Submit(submission) => Some(submission.spec),
        _ => None,
    });
    (specs.collect(), plan.notes.join("\n"))
}

fn volume(source: &str, target: &str) -> Value {
    json!([{"Type": "volume", "Source": source, "Target": target}])
}

#[test]
fn a_rollback_returns_to_the_recorded_volume_unless_it_was_deleted() {
    let now = running(&[&spec("db", "db:2", volume("new", "/d"))]);
    let record = record(vec![spec("db", "db:1", volume("old", "/d"))]);
    for (existing, expected) in [
        (json!({"old": true, "new": true}), "old"),
        (json!({"new": true}), "new"),
    ] {
        let mut history = History::default();
        history.storage.volumes = typed(existing);

        let (plan, _) = rollback::plan(&record, &history, &now).unwrap();
        assert!(
            matches!(&plan.steps[0], Step::Submit(new) if mounts(&new.spec)[0].source == expected)
        );
    }
}

#[test]
fn a_completed_one_shot_is_not_restored_but_a_stopped_worker_is() {
    let [old, new] = ["seed:1", "seed:2"].map(|image| {
        let mut spec = spec("seed", image, json!([]));
        spec.task_template.restart_policy = typed(json!({"Condition": "on-failure"}));
        spec
    });
    for (state, is_restored) in [("complete", false), ("shutdown", true)] {
        let (mut before, mut now) = (running(&[&old]), running(&[&old, &new]));
        before.tasks = typed(
            json!([{"ServiceID": "seed", "Spec": old.task_template, "Status": {"State": state}}]),
        );
        now.tasks.clone_from(&before.tasks);

        let undone = undo(&before, &now, &["seed".to_owned()], &deployed()).unwrap();
        assert_eq!(!undone.steps.is_empty(), is_restored);
        assert_eq!(
            !roll_back(vec![old.clone()], &now).0.is_empty(),
            is_restored
        );
    }
}

#[test]
fn the_services_of_a_failed_first_deployment_stay() {
    let (now, names) = (
        running(&[&spec("db", "db:1", json!([]))]),
        ["db".to_owned()],
    );
    assert!(undo(&Snapshot::default(), &now, &names, &History::default()).is_none());
    assert_eq!(
        undo(&Snapshot::default(), &now, &names, &deployed())
            .unwrap()
            .lines(),
        ["Remove service db"]
    );
}

#[test]
fn a_rollback_keeps_a_service_on_the_node_of_its_host_path() {
    for (kind, node) in [
        ("bind", "node.hostname==new"),
        ("volume", "node.hostname==old"),
    ] {
        let [old, new] = ["old", "new"].map(|name| {
            let mut spec = spec(
                "db",
                name,
                json!([{"Type": kind, "Source": "d", "Target": "/d"}]),
            );
            spec.task_template.placement =
                typed(json!({"Constraints": [format!("node.hostname=={name}")]}));
            spec
        });

        let (specs, notes) = roll_back(vec![old], &running(&[&new]));
        assert_eq!(specs[0].task_template.constraints(), [node]);
        assert_eq!(
            notes.contains("keeps its current constraints"),
            kind == "bind"
        );
    }
}

#[test]
fn a_rollback_does_not_take_a_service_out_of_its_group() {
    let [old, new] = [("db:1", "false"), ("db:2", "true")].map(|(image, value)| ServiceSpec {
        labels: typed(json!({"shoal.compose": value})),
        ..spec("db", image, volume("data", "/d"))
    });

    let (specs, _) = roll_back(vec![old], &running(&[&new]));
    assert!(is_compose(&specs[0]));
}

mod seeds_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn many_random_deployments_recover_from_any_fault() {
        fail_at_every_step(5..25);
    }
}
