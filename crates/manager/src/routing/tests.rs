use std::time::Duration;

use rand::{SeedableRng, rngs::StdRng};
use shoal_raft_store::{Change, Command, Rejection, State};
use shoal_types::{
    Desired, SecretId, TaskId, TaskState, TaskStatus, Timestamp, Unready, Version,
    object::{AnyNamed, File, Secret, kind},
    spec::{
        NetworkAttachmentSpec, PortConfig, Protocol, PublishMode, Route, ServiceMode, ServiceSpec,
    },
    wire::RouterAssignment,
};

use super::IdleServices;
use crate::{
    control::{ControlError, DryRun, validate},
    dispatch::assignments,
    planner::Planner,
    testing::{self, network_id, node_id, service_id},
};

const USER: &str = "ann:$2y$05$abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0";

/// A cluster whose leader plans until nothing changes.
struct Cluster {
    state: State,
    rng: StdRng,
}

/// Returns a service of one replica in network 3. The part of its name before an underscore is its stack.
fn spec(name: &str, routes: &[&str]) -> ServiceSpec {
    let mut spec = testing::service_spec(name, ServiceMode::Replicated { replicas: 1 });
    if let Some((stack, _)) = name.split_once('_') {
        spec.labels
            .insert("com.docker.stack.namespace".to_owned(), stack.to_owned());
    }
    spec.task.networks = vec![NetworkAttachmentSpec {
        network: network_id(3),
        aliases: Vec::new(),
    }];
    let parse = |(n, text): (usize, &&str)| Route::parse(&n.to_string(), text).unwrap();
    spec.extensions.routes = routes.iter().enumerate().map(parse).collect();
    spec
}

fn secret(n: u8, data: &str) -> Secret {
    Secret::new(SecretId::from_random([n; 17]), "users", File::new(data))
}

impl Cluster {
    fn new(nodes: u32) -> Self {
        let mut changes = testing::cluster_changes();
        changes.extend((1..=nodes).map(|n| {
            let node = testing::node(n);
            Change::CreateNode(Box::new(node))
        }));
        let mut cluster = Self {
            state: State::default(),
            rng: StdRng::seed_from_u64(1),
        };
        cluster.commit(changes).unwrap();
        cluster
    }

    fn commit(&mut self, changes: Vec<Change>) -> Result<(), Rejection> {
        let mut commands = vec![Command {
            at: Timestamp::EPOCH,
            changes,
        }];
        while !commands.is_empty() {
            for command in commands {
                let version = Version(self.state.version().0 + 1);
                self.state.apply(version, &command)?;
            }
            let mut planner = Planner::new(&self.state);
            commands = planner
                .decide(&self.state, Vec::new(), Timestamp::EPOCH, &mut self.rng)
                .commands;
        }
        Ok(())
    }

    /// Creates or updates service `n`.
    fn write(&mut self, n: u32, spec: ServiceSpec) -> Result<(), ControlError> {
        let (id, spec) = (service_id(n), Box::new(spec));
        let version = self.state.service(&id).map(|service| service.meta.version);
        validate::service(&self.state, version.map(|_| id), &spec)?;
        Ok(self.commit(vec![match version {
            Some(version) => Change::UpdateServiceSpec { id, version, spec },
            None => Change::CreateService { id, spec },
        }])?)
    }

    #[track_caller]
    fn refuses(&mut self, n: u32, spec: ServiceSpec, text: &str) {
        let error = self.write(n, spec).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }

    /// Reports `state` for all tasks that have not ended and whose desired state is `desired`.
    fn report(&mut self, desired: Desired, state: TaskState) {
        let tasks = self
            .state
            .tasks()
            .filter(|t| t.desired == desired && !t.status.state.is_terminal());
        let changes = tasks.map(|task| Change::SetTaskStatus {
            id: task.id,
            reporter: None,
            status: TaskStatus {
                state,
                ..TaskStatus::default()
            },
        });
        let changes = changes.collect();
        self.commit(changes).unwrap();
    }

    fn router(&self, node: u32) -> Option<RouterAssignment> {
        assignments(&self.state, node_id(node))
            .extensions
            .router
            .map(|router| *router)
    }

    fn backends(&self) -> Vec<(TaskId, u16)> {
        let router = self.router(1).unwrap();
        let backends = router.services[0].routes[0].backends.iter();
        backends
            .map(|backend| (backend.task, backend.port))
            .collect()
    }
}

#[test]
fn a_host_belongs_to_one_stack_unless_it_is_shared() {
    let mut cluster = Cluster::new(1);
    cluster
        .write(1, spec("shop_web", &["*.a.test:80", "b.test:80"]))
        .unwrap();
    cluster
        .write(2, spec("shop_api", &["x.a.test/api:80"]))
        .unwrap();
    for route in ["x.y.a.test:80", "*.test:80", "b.test/blog:80"] {
        cluster.refuses(3, spec("blog_web", &[route]), "belongs to stack shop");
    }
    cluster.refuses(
        3,
        spec("shop", &["b.test/blog:80"]),
        "belongs to stack shop",
    );
    cluster.write(3, spec("blog_web", &["a.test:80"])).unwrap();

    let shared = spec(
        "shop_web",
        &["*.a.test:80", "b.test:80,share=blog,share=wiki"],
    );
    cluster.write(1, shared).unwrap();
    cluster
        .write(3, spec("blog_web", &["b.test/blog:80"]))
        .unwrap();
    cluster.write(4, spec("wiki", &["b.test/wiki:80"])).unwrap();
    cluster.refuses(4, spec("wiki", &["c.a.test:80"]), "add share=wiki");
    cluster.write(1, spec("shop_web", &["b.test:80"])).unwrap();
    cluster.write(4, spec("wiki", &["b.test/wiki:81"])).unwrap();
}

#[test]
fn apply_rejects_a_claim_that_was_validated_against_an_older_state() {
    let mut cluster = Cluster::new(1);
    cluster.write(1, spec("web", &["a.test:80"])).unwrap();
    let (id, spec) = (service_id(2), Box::new(spec("other", &["a.test/x:80"])));
    let rejected = cluster.commit(vec![Change::CreateService { id, spec }]);
    assert!(matches!(rejected, Err(Rejection::HostTaken { .. })));
}

#[test]
fn services_with_the_same_host_and_path_need_weights() {
    let mut cluster = Cluster::new(1);
    let canary = spec("shop_canary", &["a.test:80,weight=1"]);
    cluster.write(1, spec("shop_web", &["a.test:80"])).unwrap();
    cluster.refuses(2, canary.clone(), "service shop_web already has a route");
    cluster
        .write(1, spec("shop_web", &["a.test:80,weight=9"]))
        .unwrap();
    cluster.write(2, canary).unwrap();
}

#[test]
fn routes_and_published_web_ports_exclude_each_other() {
    for mode in [PublishMode::Ingress, PublishMode::Host] {
        let mut proxy = spec("proxy", &[]);
        proxy.endpoint.ports = vec![PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target: 1,
            published: 443,
            mode,
        }];
        let mut cluster = Cluster::new(1);
        cluster.write(1, proxy.clone()).unwrap();
        cluster.refuses(
            2,
            spec("web", &["a.test:80"]),
            "service proxy publishes port 443",
        );
        cluster.write(1, spec("proxy", &["b.test:80"])).unwrap();
        cluster.write(2, spec("web", &["a.test:80"])).unwrap();
        cluster.refuses(1, proxy, "the routes of service web");
    }
}

#[test]
fn routes_that_cannot_work_are_refused() {
    let mut cluster = Cluster::new(1);
    cluster.refuses(
        1,
        spec("web", &["a.test:80", "http://a.test/:81"]),
        "the same host and path",
    );
    cluster.refuses(
        1,
        spec("web", &["a.test:80,idle=1m", "b.test:80"]),
        "on all routes",
    );
    cluster.refuses(
        1,
        spec("web", &["a.test:80,auth=users"]),
        "secret users not found",
    );
    cluster.refuses(1, spec("web", &["192.0.2.1:80"]), "put http:// before");
    cluster.refuses(
        1,
        spec("web", &["a.test:80,cert=a", "a.test/x:80,cert=b"]),
        "has cert=b",
    );
    let mut other = spec("web", &["a.test:80,idle=1m"]);
    other.mode = ServiceMode::Global;
    cluster.refuses(1, other.clone(), "needs a replicated service");
    other.mode = ServiceMode::GlobalJob;
    cluster.refuses(1, other, "a job cannot have routes");
}

#[test]
fn a_secret_of_a_route_is_checked_protected_and_replaceable() {
    let mut cluster = Cluster::new(1);
    let old = secret(1, USER);
    cluster
        .commit(vec![Change::create_named(old.clone())])
        .unwrap();
    cluster.refuses(1, spec("web", &["a.test:80,cert=users"]), "secret users:");
    cluster
        .write(1, spec("web", &["a.test:80,auth=users"]))
        .unwrap();
    let removal = vec![Change::RemoveSecret { id: old.id }];
    assert!(matches!(
        cluster.commit(removal),
        Err(Rejection::InUse { .. })
    ));

    let stored = AnyNamed::Secret(
        cluster
            .state
            .get_by_name::<kind::Secret>("users")
            .unwrap()
            .clone(),
    );
    let plain = secret(2, &format!("{USER}\nbob:password"));
    let error = DryRun::new(&cluster.state)
        .replace_named(stored.clone(), plain.into())
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("line 2") && !error.contains("password"),
        "{error}"
    );
    let users = USER.replace("ann", "bob");
    cluster
        .commit(Change::replace_named(
            stored.meta().version,
            stored,
            secret(2, &users).into(),
        ))
        .unwrap();
    assert!(cluster.state.get(old.id).is_none());
    let mut router = cluster.router(1).unwrap();
    assert_eq!(
        router.services[0].routes[0].users.as_ref().unwrap().0,
        users
    );
    router.redact();
    assert_eq!(router.services[0].routes[0].users.as_ref().unwrap().0, "");
}

#[test]
fn router_nodes_have_an_address_while_a_routed_task_runs() {
    let mut cluster = Cluster::new(3);
    let mut settings = (**cluster.state.cluster().unwrap()).clone();
    settings.extensions.router.constraints = vec!["node.hostname!=node-3".to_owned()];
    let version = settings.meta.version;
    cluster
        .commit(vec![Change::UpdateCluster {
            version,
            cluster: Box::new(settings),
        }])
        .unwrap();
    assert_eq!(cluster.router(1), None);
    cluster.write(1, spec("web", &["a.test:80"])).unwrap();
    assert_eq!(cluster.router(3), None);
    let addr = cluster.router(2).unwrap().addresses[&network_id(3)];
    let set = assignments(&cluster.state, node_id(1));
    let mut endpoints = set.networks.iter().flat_map(|network| &network.endpoints);
    assert!(endpoints.any(|endpoint| (endpoint.addr, endpoint.node) == (addr, node_id(2))));

    let held = |cluster: &Cluster| {
        cluster
            .state
            .nodes()
            .map(|n| n.extensions.router_addresses.len())
            .sum::<usize>()
    };
    cluster
        .commit(vec![Change::RemoveService { id: service_id(1) }])
        .unwrap();
    assert_eq!(held(&cluster), 2);
    assert!(cluster.router(1).unwrap().services.is_empty());
    cluster.report(Desired::Remove, TaskState::Shutdown);
    assert_eq!((held(&cluster), cluster.router(1)), (0, None));
}

#[test]
fn routers_take_a_quarter_of_a_network_and_do_not_block_its_removal() {
    let mut cluster = Cluster::new(70);
    let mut web = spec("web", &["a.test:80"]);
    web.mode = ServiceMode::Replicated { replicas: 0 };
    cluster.write(1, web).unwrap();
    let routers = cluster
        .state
        .nodes()
        .filter(|node| !node.extensions.router_addresses.is_empty());
    assert_eq!(routers.count(), 64);
    let removals = vec![
        Change::RemoveService { id: service_id(1) },
        Change::RemoveNetwork { id: network_id(3) },
    ];
    cluster.commit(removals).unwrap();
    assert_eq!(cluster.state.addresses_in(network_id(3)).count(), 0);
}

#[test]
fn a_route_replaces_no_task_and_an_old_container_keeps_its_port() {
    let mut cluster = Cluster::new(1);
    cluster.write(1, spec("web", &[])).unwrap();
    cluster.report(Desired::Running, TaskState::Running);
    let task = cluster.state.tasks().next().unwrap().id;
    for port in [80, 81] {
        cluster
            .write(1, spec("web", &[&format!("a.test:{port}")]))
            .unwrap();
        assert_eq!(
            (cluster.backends(), cluster.state.task_count()),
            (vec![(task, port)], 1)
        );
    }
    for (image, port) in [("second", 82), ("third", 83)] {
        let mut next = spec("web", &[&format!("a.test:{port}")]);
        next.task.container.image = image.to_owned();
        cluster.write(1, next).unwrap();
        assert_eq!(cluster.backends(), [(task, 81)]);
    }
    let successor = cluster
        .state
        .tasks()
        .find(|task| task.desired == Desired::Ready)
        .unwrap();
    assert_eq!(successor.extensions.routes[0].port, 83);
}

#[test]
fn a_routed_task_that_violates_a_constraint_is_shut_down_and_keeps_its_address() {
    let mut cluster = Cluster::new(1);
    let mut web = spec("web", &["a.test:80"]);
    web.task.placement.constraints = vec!["node.labels.a!=b".to_owned()];
    cluster.write(1, web).unwrap();
    cluster.report(Desired::Running, TaskState::Running);
    let task = cluster.backends()[0].0;
    let node = cluster.state.node(&node_id(1)).unwrap();
    let (id, version, mut spec) = (node.id, node.meta.version, node.spec.clone());
    spec.labels.insert("a".to_owned(), "b".to_owned());
    cluster
        .commit(vec![Change::UpdateNodeSpec { id, version, spec }])
        .unwrap();
    let task = cluster.state.task(&task).unwrap();
    assert_eq!(
        (task.desired, task.status.state),
        (Desired::Shutdown, TaskState::Running)
    );
}

#[test]
fn an_idle_service_sleeps_and_a_request_wakes_it() {
    let (mut cluster, mut idle) = (Cluster::new(1), IdleServices::default());
    // Returns the number of tasks that should run after a decision at this time.
    let mut replicas_at = |cluster: &mut Cluster, seconds, is_wanted: bool| {
        idle.note_wanted(is_wanted.then(|| service_id(1)).into_iter().collect());
        let (changes, _) = idle.decide(
            &cluster.state,
            Timestamp::EPOCH.after(Duration::from_secs(seconds)),
        );
        cluster.commit(changes).unwrap();
        cluster
            .state
            .tasks()
            .filter(|task| task.desired.wants_run())
            .count()
    };
    cluster
        .write(1, spec("web", &["a.test:80,idle=10s"]))
        .unwrap();
    assert_eq!(
        [0, 20].map(|at| replicas_at(&mut cluster, at, false)),
        [1, 1],
        "still starting"
    );
    cluster.report(Desired::Running, TaskState::Running);
    let steps = [
        (21, false),
        (30, true),
        (39, false),
        (40, false),
        (99, false),
        (100, true),
    ];
    assert_eq!(
        steps.map(|(at, is_wanted)| replicas_at(&mut cluster, at, is_wanted)),
        [1, 1, 1, 0, 0, 1]
    );
    cluster.report(Desired::Remove, TaskState::Shutdown);
    cluster.report(Desired::Running, TaskState::Running);
    assert_eq!(
        [101, 111].map(|at| replicas_at(&mut cluster, at, false)),
        [1, 0]
    );
    cluster.write(1, spec("web", &["a.test:80"])).unwrap();
    assert_eq!(
        replicas_at(&mut cluster, 200, false),
        1,
        "an update wakes the service"
    );
}

#[test]
fn the_catch_all_host_has_one_owner_and_claims_no_other_host() {
    let mut cluster = Cluster::new(1);
    cluster.write(1, spec("a_web", &["a.test:80"])).unwrap();
    cluster.write(2, spec("b_web", &["*:80"])).unwrap();
    cluster.write(3, spec("c_web", &["*.c.test:80"])).unwrap();

    cluster.refuses(4, spec("d_web", &["*/path:80"]), "stack b");
}

#[test]
fn forward_auth_needs_a_service_with_a_route_to_the_port() {
    let mut cluster = Cluster::new(1);
    let web = || spec("web", &["a.test:80,forward-auth=login:81"]);
    cluster.refuses(1, web(), "does not exist");

    cluster.write(2, spec("login", &["b.test:80"])).unwrap();
    cluster.refuses(1, web(), "no route to port 81");

    cluster.write(2, spec("login", &["b.test:81"])).unwrap();
    cluster.write(1, web()).unwrap();

    // The previous spec can be restored before its authentication service.
    cluster.write(2, spec("login", &[])).unwrap();
    cluster.write(1, spec("web", &[])).unwrap();
    cluster.write(1, web()).unwrap();
}

#[test]
fn a_task_that_is_not_ready_leaves_the_route_and_the_virtual_ip_unless_all_would() {
    let mut cluster = Cluster::new(1);
    let mut web = spec("web", &["a.test:80"]);
    web.mode = ServiceMode::Replicated { replicas: 2 };
    cluster.write(1, web).unwrap();
    cluster.report(Desired::Running, TaskState::Running);
    let all = cluster.backends();

    for (id, expected) in [(all[0].0, &all[1..]), (all[1].0, &all[..])] {
        let status = TaskStatus {
            state: TaskState::Running,
            err: Unready::Failing.prefix().to_owned(),
            ..TaskStatus::default()
        };
        let reporter = None;
        cluster
            .commit(vec![Change::SetTaskStatus {
                id,
                reporter,
                status,
            }])
            .unwrap();

        assert_eq!(cluster.backends(), expected);
        let set = assignments(&cluster.state, node_id(1));
        let network = set.networks.iter().find(|n| n.id == network_id(3)).unwrap();
        assert_eq!(network.services[0].backends.len(), expected.len());
    }
}
