//! Measures how the cost of the leader's planners grows with the number of complete projects.
//!
//! The number of nodes is fixed, so that a scan of one node's tasks shows as quadratic growth.

use std::{net::Ipv4Addr, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use shoal_manager::{
    DryRun,
    for_simulation::{PASSES, Planner},
};
use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, NetworkId, NodeId, ServiceId,
    format::FeatureLevel,
    object::{BackupConfig, BackupSettings, File, Meta, Network, NodeState, Secret, VolumeCopy},
    spec::{
        Ipv4Net, Mount, MountKind, NetworkAttachmentSpec, NetworkSpec, Route, STACK_LABEL,
        ServiceMode, ServiceSpec, UpdateOrder,
    },
    variable::Variable,
};

use crate::{
    cluster,
    scale::{Leader, cpu_time, run_all_tasks},
    world::START,
};

const NODES: u8 = 6;

/// The CPU time of one step, and the number of objects that it has produced.
#[derive(Debug, Clone)]
pub struct Cost {
    pub step: &'static str,
    pub time: Duration,
    pub results: usize,
}

/// Runs all planners on `projects` projects. Each has a network, a database with a volume, a routed
/// web service, a worker, a variable, a deployment record and backups.
pub fn measure(projects: u32) -> Vec<Cost> {
    let mut leader = found();
    for number in 0..projects {
        let changes = project(number, &mut leader.rng);
        leader.apply(changes);
    }

    let mut costs = Vec::new();
    let mut time = |step, leader: &mut Leader, work: &dyn Fn(&mut Leader) -> usize| {
        let start = cpu_time();
        let results = work(leader);
        costs.push(Cost {
            step,
            time: cpu_time().saturating_sub(start),
            results,
        });
    };

    time("first placement", &mut leader, &start_tasks);
    time("new leader", &mut leader, &|leader| {
        leader.planner = Planner::new(&leader.state);
        leader.settle();
        leader.state.task_count()
    });
    time("one deployment", &mut leader, &|leader| {
        let changes = project(projects, &mut leader.rng);
        leader.apply(changes);
        let groups = DryRun::new(&leader.state).groups(&[format!("p{projects}_db")]);
        start_tasks(leader);
        groups.len()
    });
    time("new node", &mut leader, &|leader| {
        let before = leader.state.task_count();
        add_node(leader, NODES);
        leader.settle();
        leader.now = leader.now.after(Duration::from_mins(2));
        leader.settle();
        leader.state.task_count() - before
    });

    for (step, pass) in PASSES {
        time(step, &mut leader, &|leader| pass(&leader.state, leader.now));
    }

    time("lost node", &mut leader, &|leader| {
        let (before, id) = (leader.state.task_count(), node_id(0));
        let mut status = leader
            .state
            .node(&id)
            .expect("it has joined")
            .status
            .clone();
        (status.state, status.since) = (NodeState::Down, leader.now);
        leader.apply(vec![Change::SetNodeStatus { id, status }]);
        leader.settle();
        leader.state.task_count() - before
    });
    costs
}

fn found() -> Leader {
    let mut leader = Leader {
        state: State::default(),
        planner: Planner::default(),
        now: START,
        rng: StdRng::seed_from_u64(7),
    };
    leader.apply(cluster::founding());
    for index in 0..NODES {
        add_node(&mut leader, index);
    }

    let settings = BackupSettings {
        target: Default::default(),
        key: Default::default(),
        keep: Default::default(),
        is_enabled: true,
    };
    leader.apply(vec![Change::create_named(BackupConfig::new(
        Id::from_random([1; 17]),
        "backup",
        settings,
    ))]);
    leader
}

fn node_id(index: u8) -> NodeId {
    NodeId::from_random([index + 1; 17])
}

fn add_node(leader: &mut Leader, index: u8) {
    let manager = (index < 3).then_some(index.into());
    let mut node = cluster::node(
        node_id(index),
        index.into(),
        manager,
        Ipv4Addr::new(172, 16, 0, index + 1).into(),
    );
    node.status.state = NodeState::Ready;
    node.description.extensions.feature_level = FeatureLevel::CURRENT;
    leader.apply(vec![Change::CreateNode(Box::new(node))]);
}

/// Places the new tasks, and lets the nodes report them and their volumes.
fn start_tasks(leader: &mut Leader) -> usize {
    leader.settle();

    let state = leader.state.clone();
    for node in state.nodes() {
        let mut description = Box::new(node.description.clone());
        for volume in state
            .volumes()
            .filter(|volume| volume.body.home == Some(node.id))
        {
            let copy = VolumeCopy {
                epoch: volume.body.epoch,
                ..VolumeCopy::default()
            };
            description
                .extensions
                .volumes
                .insert(volume.name.clone(), copy);
        }
        leader.apply(vec![Change::SetNodeDescription {
            id: node.id,
            description,
        }]);
    }

    run_all_tasks(leader);
    leader.state.volumes().count()
}

fn project(number: u32, rng: &mut StdRng) -> Vec<Change> {
    let stack = format!("p{number}");
    let labels = || [(STACK_LABEL.to_owned(), stack.clone())].into();

    let subnet = Ipv4Net::containing(Ipv4Addr::from(0x0a80_0000 + (number << 8)), 24)
        .expect("the prefix is valid");
    let network = NetworkId::from_random(rng.random());
    let mut changes = vec![Change::CreateNetwork(Box::new(Network {
        id: network,
        meta: Meta::default(),
        spec: NetworkSpec {
            name: format!("{stack}_default"),
            driver: "overlay".to_owned(),
            labels: labels(),
            ..NetworkSpec::default()
        },
        subnet,
        gateway: subnet.nth(1).expect("it has 256 addresses"),
        vni: 5000 + number,
        predefined: false,
    }))];

    let mut variable = Secret::new(
        Id::from_random(rng.random()),
        format!("{stack}_variable"),
        File::default(),
    );
    variable.labels = labels();
    variable.extensions.variable = Some(
        Variable {
            name: "KEY".to_owned(),
            ..Variable::default()
        }
        .into(),
    );
    let record = cluster::observed_deployment(rng.random(), &stack, [format!("{stack}_web")]);
    changes.extend([Change::create_named(variable), record]);

    for spec in services(&stack, network) {
        changes.push(Change::CreateService {
            id: ServiceId::from_random(rng.random()),
            spec: Box::new(spec),
        });
    }
    changes
}

fn services(stack: &str, network: NetworkId) -> [ServiceSpec; 3] {
    let [mut db, mut web, worker] = ["db", "web", "worker"].map(|role| {
        let name = format!("{stack}_{role}");
        let mut spec = cluster::service(
            &name,
            &format!("{name}:1"),
            ServiceMode::Replicated { replicas: 1 },
        );
        spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        spec.task.networks = vec![NetworkAttachmentSpec {
            network,
            aliases: vec![role.to_owned()],
        }];
        spec.update.order = UpdateOrder::StartFirst;
        spec.extensions.compose = true;
        spec
    });

    db.extensions.volume_policy = Some(shoal_types::spec::VolumePolicy::Follow);
    db.task.container.mounts.push(Mount {
        kind: MountKind::Volume {
            name: format!("{stack}_data"),
            no_copy: false,
            labels: Default::default(),
            driver_options: Default::default(),
            subpath: String::new(),
        },
        target: "/data".into(),
        read_only: false,
    });
    web.extensions.routes = vec![Route {
        host: format!("{stack}.test"),
        path: "/".to_owned(),
        port: 80,
        https: true,
        ..Route::default()
    }];
    [db, web, worker]
}
