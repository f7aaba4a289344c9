use std::{collections::BTreeMap, time::Duration};

use rand::{SeedableRng as _, rngs::StdRng};
use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    Id, TaskState, Timestamp, Version,
    format::FeatureLevel,
    object::{
        Cluster, Deployer, File, Fork, ForkPurpose, Named, NamedKind, NodeState, Project,
        PurgeReport, PurgeRequest, PurgeVerdict, Task, VolumeCopy, kind,
    },
    spec::{Availability, Bind, Mount, MountKind, Route, STACK_LABEL, ServiceMode, ServiceSpec},
};

use super::{
    Request,
    plan::{self, Plan},
    sources,
};
use crate::{
    ClusterUsage, ControlError,
    problems::Tracker,
    projects::{
        points::copies::Measured,
        stacks::{self, Lifetime, LifetimeRequest},
    },
    recovery, retirement,
    testing::{self, node_id, service_id},
};

const NOW: Timestamp = Timestamp(1);

/// The project `shop`, whose volume is on node 2.
struct World {
    state: State,
    rng: StdRng,
}

fn request(name: &str, purpose: ForkPurpose) -> Request {
    Request {
        name: name.to_owned(),
        source: "shop".to_owned(),
        purpose,
        allow: None,
        lifetime: LifetimeRequest::default(),
        creator: Deployer::default(),
        empty: Vec::new(),
        extra: Vec::new(),
        point: None,
        setup: Default::default(),
        to_json: |_, _| String::new(),
    }
}

fn debugging(name: &str) -> Request {
    request(name, ForkPurpose::Debugging)
}

fn labels(stack: &str) -> BTreeMap<String, String> {
    [(STACK_LABEL.to_owned(), stack.to_owned())].into()
}

fn volume(name: &str) -> MountKind {
    MountKind::Volume {
        name: name.to_owned(),
        no_copy: false,
        labels: labels("shop"),
        driver_options: BTreeMap::new(),
        subpath: String::new(),
    }
}

fn mounting(name: &str, kind: MountKind) -> ServiceSpec {
    let mut spec = testing::service_spec(name, ServiceMode::Replicated { replicas: 1 });
    spec.labels = labels("shop");
    spec.task.container.mounts.push(Mount {
        kind,
        target: "/data".into(),
        read_only: false,
    });
    spec
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            state: State::default(),
            rng: StdRng::seed_from_u64(1),
        };
        world.apply(testing::cluster_changes());
        for number in [1, 2] {
            let mut node = Box::new(testing::node(number));
            node.description.extensions.feature_level = FeatureLevel::CURRENT;
            world.apply(vec![Change::CreateNode(node)]);
        }

        world.add(1, mounting("shop_db", volume("shop_data")));
        world.report(&["shop_data"]);
        world
    }

    /// Adds the finished fork `copy`.
    fn forked(mut self) -> Self {
        let (basis, plan) = (self.state.clone(), self.start(debugging("copy")).unwrap());
        self.report(&["shop_data", "copy_data"]);
        let changes = plan.finish(&basis, &self.state, NOW, &mut self.rng);
        self.apply(changes.unwrap());
        self
    }

    fn apply(&mut self, changes: Vec<Change>) {
        let version = Version(self.state.version().0 + 1);
        self.state
            .apply(version, &Command { at: NOW, changes })
            .unwrap();
    }

    fn add(&mut self, number: u32, spec: ServiceSpec) {
        let (id, spec) = (service_id(number), Box::new(spec));
        self.apply(vec![Change::CreateService { id, spec }]);
    }

    fn run(&mut self, service: u32, node: u32, edit: fn(&mut Task)) {
        let mut task = Box::new(testing::task(service, service));
        task.spec_version = self.state.service(&task.service).unwrap().spec_version;
        (task.node, task.status.state) = (Some(node_id(node)), TaskState::Running);
        edit(&mut task);
        self.apply(vec![Change::CreateTask(task)]);
    }

    /// Gives the stack `copy` an object of that name.
    fn store<K: NamedKind>(&mut self, body: K::Body) -> Id<K> {
        let id = Id::from_random([3; 17]);
        let mut object = Named::<K>::new(id, "copy", body);
        object.labels = labels("copy");
        self.apply(vec![Change::create_named(object)]);
        id
    }

    fn report(&mut self, volumes: &[&str]) {
        let id = node_id(2);
        let mut description = Box::new(self.state.node(&id).unwrap().description.clone());
        description.extensions.volumes = volumes
            .iter()
            .map(|name| ((*name).to_owned(), VolumeCopy::default()))
            .collect();
        self.apply(vec![Change::SetNodeDescription { id, description }]);
    }

    fn start(&mut self, request: Request) -> Result<Plan, ControlError> {
        let mut plan = plan::plan(&self.state, request, None, NOW, &mut self.rng)?;
        plan.add_sizes(&BTreeMap::new());
        self.apply(plan.start(&self.state, NOW)?);
        Ok(plan)
    }

    fn refusal(&mut self, request: Request) -> String {
        self.start(request).err().unwrap().to_string()
    }

    fn record(&self) -> &Project {
        self.state.project("copy").unwrap()
    }

    fn abort(&mut self) {
        self.apply(stacks::abort_fork(&self.state, "copy", String::new()));
    }

    fn wait(&mut self, idle: Duration) {
        self.apply(stacks::plan(&self.state, self.record(), idle));
    }
}

#[test]
fn a_copy_stays_on_its_node_and_never_starts_empty() {
    let world = World::new().forked();
    let volume = &world.state.volume("copy_data").unwrap().body;

    assert_eq!(volume.home, Some(node_id(2)));
    assert!(volume.must_exist());
    assert!(world.state.service_named("copy_db").is_some());
}

#[test]
fn a_global_job_does_not_run_again() {
    let mut world = World::new();
    let mut spec = Box::new(testing::service_spec("shop_seed", ServiceMode::GlobalJob));
    spec.labels = labels("shop");
    world.apply(vec![Change::CreateService {
        id: service_id(2),
        spec,
    }]);

    let mode = world
        .forked()
        .state
        .service_named("copy_seed")
        .unwrap()
        .spec
        .mode;
    assert!(matches!(
        mode,
        ServiceMode::ReplicatedJob {
            total_completions: 0,
            ..
        }
    ));
}

#[test]
fn a_fork_needs_an_unused_name() {
    let mut world = World::new().forked();
    world.report(&["shop_data", "old_data"]);

    for name in ["shop", "SHOP", "shop_x", "copy", "copy_x", "old", "", "a/b"] {
        assert!(world.start(debugging(name)).is_err(), "{name}");
    }
}

#[test]
fn data_on_a_lost_node_must_be_named_as_empty() {
    let (mut world, id) = (World::new(), node_id(2));
    let mut status = world.state.node(&id).unwrap().status.clone();
    status.state = NodeState::Down;
    world.apply(vec![Change::SetNodeStatus { id, status }]);
    let without = |name: &str| Request {
        empty: vec![name.to_owned()],
        ..debugging("copy")
    };

    assert!(world.refusal(debugging("copy")).contains("is down"));
    assert!(world.refusal(without("date")).contains("[shop_data]"));
    assert!(world.start(without("data")).unwrap().parts.is_empty());
}

#[test]
fn a_fork_needs_memory_for_its_tasks() {
    let mut world = World::new();
    world.run(1, 2, |task| task.spec.reservations.memory_bytes = 1 << 50);

    assert!(
        plan::check_memory(
            &world.state,
            &ClusterUsage::default(),
            &shoal_types::object::Fork {
                source: "shop".into(),
                ..Default::default()
            }
        )
        .is_err()
    );
}

#[test]
fn only_a_living_rehearsal_blocks_the_next() {
    let (mut world, next) = (World::new(), || request("next", ForkPurpose::Rehearsal));
    for number in 0..20 {
        world.start(debugging(&format!("f{number}"))).unwrap();
    }
    assert!(world.refusal(debugging("more")).contains("the limit"));

    let plan = world
        .start(request("copy", ForkPurpose::Rehearsal))
        .unwrap();
    world.wait(Fork::ABANDONED);
    world.apply(stacks::renew_fork(&world.state, "copy", &plan.fork, NOW).unwrap());
    assert!(world.start(next()).is_err());

    world.wait(Fork::ABANDONED);
    world.start(next()).unwrap();
    assert!(stacks::renew_fork(&world.state, "copy", &plan.fork, NOW).is_err());
}

#[test]
fn an_unfinished_fork_ends_with_its_leader_or_its_source() {
    let mut world = World::new();
    let (basis, plan) = (world.state.clone(), world.start(debugging("copy")).unwrap());
    assert!(stacks::lifetime(&world.state, "copy", LifetimeRequest::default()).is_err());
    assert!(stacks::early_end(&world.state, world.record(), true).is_none());
    assert!(stacks::early_end(&world.state, world.record(), false).is_some());

    world.apply(vec![Change::RemoveService { id: service_id(1) }]);
    assert!(
        plan.finish(&basis, &world.state, NOW, &mut world.rng)
            .is_err()
    );
}

#[test]
fn a_name_stays_a_fork_until_its_data_is_gone() {
    let mut world = World::new().forked();
    let id = world.state.service_named("copy_db").unwrap().id;
    world.apply(vec![Change::RemoveService { id }]);
    let deploy = |world: &World, wanted| {
        stacks::renew(
            &world.state,
            "copy",
            LifetimeRequest {
                wanted,
                limit: None,
            },
            NOW,
        )
    };
    assert!(deploy(&world, Lifetime::Unlimited).is_err());
    world.apply(deploy(&world, Lifetime::Unchanged).unwrap());

    world.wait(Fork::DEFAULT_LIFETIME);
    for node in [1, 2, 1, 2] {
        world.wait(Duration::ZERO);
        let (stored, report) = (world.record(), PurgeReport::default());
        let sweep = stored.body.removal.as_ref().unwrap().sweep;
        world.apply(stacks::answered(
            &world.state,
            stored,
            node_id(node),
            sweep,
            &report,
        ));
    }
    world.wait(Fork::MAX_LIFETIME);
    world.wait(Fork::MAX_LIFETIME);
    assert!(deploy(&world, Lifetime::Unchanged).is_err());

    world.report(&["shop_data", "copy_later"]);
    world.wait(Duration::ZERO);
    assert!(world.state.fork_of("copy").is_some());

    world.report(&["shop_data"]);
    world.wait(Duration::ZERO);
    assert!(world.state.fork_of("copy").is_none());
}

#[test]
fn restored_managers_delete_a_fork_but_not_a_later_stack() {
    let mut world = World::new().forked();
    let mut cluster = Box::new(Cluster::clone(world.state.cluster().unwrap()));
    cluster.epoch += 1;
    world.apply(vec![Change::UpdateCluster {
        version: cluster.meta.version,
        cluster,
    }]);

    let cause = stacks::early_end(&world.state, world.record(), false).unwrap();
    world.apply(stacks::abort_fork(&world.state, "copy", cause));
    assert!(world.state.service_named("copy_db").is_none());

    let request = PurgeRequest {
        stack: "copy".to_owned(),
        data: world.record().body.removal.clone().unwrap().data,
        ..PurgeRequest::default()
    };
    let mut labels = labels("copy");
    assert_ne!(request.judge("copy_data", &labels), PurgeVerdict::Delete);
    labels.insert(Fork::COPY_LABEL.to_owned(), String::new());
    assert_eq!(request.judge("copy_data", &labels), PurgeVerdict::Delete);
}

#[test]
fn a_fork_changes_no_problem_backup_or_retirement() {
    let observe = |World { state, .. }| {
        let (mut tracker, usage) = (Tracker::new(&state), ClusterUsage::default());
        tracker.update(&state, &usage, NOW);
        let (problems, _) = tracker.update(&state, &usage, NOW.after(Duration::from_hours(1)));
        let plan = retirement::plan(
            &state,
            state.node(&node_id(2)).unwrap(),
            None,
            None,
            NOW,
            NOW,
        )
        .unwrap();
        (
            problems.list,
            plan.steps,
            plan.losses,
            recovery::fingerprint(&state),
        )
    };

    // The first record raises the cluster's feature level.
    let mut before = World::new();
    before.start(debugging("copy")).unwrap();
    let expected = observe(before);
    assert!(!expected.0.is_empty());
    assert_eq!(observe(World::new().forked()), expected);
}

#[test]
fn a_project_waits_for_the_lost_node_of_its_task() {
    let (mut world, id) = (World::new(), node_id(2));
    let mut task = Box::new(testing::task(1, 1));
    task.spec_version = world.state.service(&task.service).unwrap().spec_version;
    (task.node, task.status.state) = (Some(id), TaskState::Running);
    world.apply(vec![Change::CreateTask(task)]);
    assert!(!super::waits_for_node(&world.state, "shop"));

    let mut status = world.state.node(&id).unwrap().status.clone();
    status.state = NodeState::Down;
    world.apply(vec![Change::SetNodeStatus { id, status }]);
    assert!(super::waits_for_node(&world.state, "shop"));
    assert!(!super::waits_for_node(&world.state, "blog"));
}

#[test]
fn data_on_a_drained_node_is_refused_before_the_copy() {
    let (mut world, id) = (World::new(), node_id(2));
    let node = world.state.node(&id).unwrap();
    let (version, mut spec) = (node.meta.version, node.spec.clone());
    spec.availability = Availability::Drain;
    world.apply(vec![Change::UpdateNodeSpec { id, version, spec }]);

    let error = world.start(debugging("copy")).err().unwrap().to_string();
    assert!(error.contains("is drained"), "{error}");
}

#[test]
fn a_fork_leaves_the_volume_of_an_earlier_stack_with_its_name() {
    let mut world = World::new().forked();
    world.abort();
    let request = PurgeRequest {
        stack: "copy".to_owned(),
        data: world.record().body.removal.clone().unwrap().data,
        ..PurgeRequest::default()
    };

    assert_eq!(
        ["pgdata", "copy_later"].map(|name| request.judge(name, &labels("copy"))),
        [PurgeVerdict::Unrelated, PurgeVerdict::Delete]
    );
}

#[test]
fn the_template_of_another_service_keeps_no_copy() {
    let mut world = World::new().forked();
    world.add(2, mounting("shop_cache", volume("co{{.Task.Slot}}")));

    assert_eq!(stacks::forecast(&world.state, "copy")["copy_data"], None);
}

#[test]
fn the_writers_of_a_host_path_must_share_a_node() {
    let writer = |world: &mut World, number, node, path: &str| {
        let bind = MountKind::Bind(Bind {
            source: path.into(),
            propagation: String::new(),
            non_recursive: false,
            create_mountpoint: false,
        });
        world.add(number, mounting(&format!("shop_{number}"), bind));
        world.run(number, node, |_| {});
    };
    let mut world = World::new();
    writer(&mut world, 2, 1, "/srv/app");
    writer(&mut world, 3, 1, "/srv/app");
    world.start(debugging("first")).unwrap();

    writer(&mut world, 4, 2, "/srv/app/pg");
    assert!(world.refusal(debugging("copy")).contains("several nodes"));
}

#[test]
fn a_failed_copy_leaves_the_secrets_of_a_preview() {
    let mut world = World::new();
    let id = world.store::<kind::Secret>(File::new("own"));
    world.start(request("copy", ForkPurpose::Preview)).unwrap();
    world.abort();

    assert!(world.state.get(id).is_some());
}

#[test]
fn a_followed_project_keeps_its_name_before_it_has_services() {
    let mut world = World::new();
    let follow = world
        .state
        .edit_project("copy", |own| own.source = Some(Box::default()));
    world.apply(Vec::from_iter(follow));

    assert!(world.refusal(debugging("copy")).contains("followed"));
}

#[test]
fn concurrent_forks_must_fit_together() {
    let mut world = World::new();
    let basis = world.state.clone();
    for (name, fits) in [("a", true), ("b", true), ("c", false)] {
        let mut plan = plan::plan(&basis, debugging(name), None, NOW, &mut world.rng).unwrap();
        let size = Measured {
            bytes: 4,
            spare: 10,
            stack: None,
        };
        plan.add_sizes(&[(format!("{name}_data"), size)].into());

        assert_eq!(plan.check_space(&basis, &world.state).is_ok(), fits);
        world.apply(plan.start(&world.state, NOW).unwrap());
    }
}

#[test]
fn a_node_is_asked_for_the_anonymous_volume_that_it_has_not_reported() {
    let mut world = World::new();
    world.run(1, 2, |task| task.extensions.keeps_anonymous = true);
    let names = sources::unreported(&world.state, &debugging("copy"));

    world.report(&[&names[&node_id(2)][0]]);
    assert!(sources::unreported(&world.state, &debugging("copy")).is_empty());
}

#[test]
fn a_preview_shares_no_host_in_either_direction() {
    for (first, second) in [(0, 1), (1, 0)] {
        let mut world = World::new();
        let (basis, plan) = (
            world.state.clone(),
            world.start(request("copy", ForkPurpose::Preview)).unwrap(),
        );
        let changes = plan.finish(&basis, &world.state, NOW, &mut world.rng);
        world.apply(changes.unwrap());

        let source = mounting("shop_web", volume("shop_data"));
        let copy = world.state.service_named("copy_db").unwrap().spec.clone();
        let copy = ServiceSpec {
            name: "copy_web".to_owned(),
            ..copy
        };
        let specs = [
            (source, "*.a.test:80,share=copy"),
            (copy, "www.a.test:80,share=shop"),
        ]
        .map(|(mut spec, route)| {
            spec.extensions
                .routes
                .push(Route::parse("", &format!("http://{route}")).unwrap());
            spec
        });
        let check = |world: &World| stacks::sealing::check_service(&world.state, &specs[second]);
        check(&world).unwrap();

        world.add(2, specs[first].clone());
        assert!(
            check(&world)
                .unwrap_err()
                .to_string()
                .contains("cannot share")
        );
    }
}
