use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_raft_store::{Change, Command};
use shoal_types::{
    Timestamp, Version,
    spec::{ContainerSpec, Role, ServiceMode, ServiceSpec},
};

use super::*;
use crate::testing::{self, node_id, service_id};

const ID: &str = "sha256:01";
const APP: &str = "app:1@sha256:01";

fn apply(state: &mut State, changes: Vec<Change>) {
    let (version, at) = (Version(state.version().0 + 1), Timestamp::EPOCH);
    state.apply(version, &Command { at, changes }).unwrap();
}

fn spec(image: &str, origin: Option<NodeId>) -> Box<ServiceSpec> {
    let mut task = TaskSpec::new(ContainerSpec::new(image));
    task.extensions.image_origin = origin;
    Box::new(ServiceSpec::new("web", task, ServiceMode::Global))
}

/// Returns a cluster whose first `managers` nodes are managers, with a service whose image came from node 0.
fn cluster(managers: u32, nodes: u32) -> State {
    let mut changes = testing::cluster_changes();
    changes.extend((0..nodes).map(|n| {
        let mut node = testing::node(n);
        if n >= managers {
            node.spec.role = Role::Worker;
        }
        Change::CreateNode(Box::new(node))
    }));
    let (id, spec) = (service_id(1), spec(APP, Some(node_id(0))));
    changes.push(Change::CreateService { id, spec });
    let mut state = State::default();
    apply(&mut state, changes);
    state
}

fn describe(state: &mut State, id: NodeId, edit: impl FnOnce(&mut Node)) {
    let mut node = (**state.node(&id).unwrap()).clone();
    edit(&mut node);
    let (description, status) = (Box::new(node.description), node.status);
    let changes = vec![
        Change::SetNodeDescription { id, description },
        Change::SetNodeStatus { id, status },
    ];
    apply(state, changes);
}

fn report(state: &mut State, id: NodeId, status: CopyStatus) {
    describe(state, id, |node| {
        let images = &mut node.description.extensions.images;
        images.insert(ID.to_owned(), status);
    });
}

fn update(state: &mut State, spec: Box<ServiceSpec>) {
    let id = service_id(1);
    let version = state.service(&id).unwrap().meta.version;
    apply(state, vec![Change::UpdateServiceSpec { id, version, spec }]);
}

fn roles(state: &State, node: NodeId, tasks: &[Arc<Task>]) -> Roles {
    ImagePlan::new(state).roles(state, state.node(&node).unwrap(), tasks)
}

#[test]
fn the_origin_is_a_holder_before_it_reports_and_copies_start_afterwards() {
    let mut state = cluster(3, 5);
    assert_eq!(holders(&state, ID), [node_id(0)]);
    let statuses = |state: &State| -> Vec<Option<CopyStatus>> {
        copies(state, ID).iter().map(|copy| copy.1).collect()
    };
    assert_eq!(copy_targets(&state, ID), [node_id(0)]);
    assert_eq!(statuses(&state), [None]);
    report(&mut state, node_id(0), CopyStatus::Present);
    assert_eq!(statuses(&state), [Some(CopyStatus::Present), None, None]);
    report(&mut state, node_id(4), CopyStatus::Present);
    assert_eq!(holders(&state, ID).len(), 2);
    let role = |n| roles(&state, node_id(n), &[]).get(APP).copied();
    let (copy, report) = (Some(ImageRole::Copy), Some(ImageRole::Report));
    assert_eq!([0, 1, 2, 3, 4].map(role), [copy, copy, copy, None, report]);
    assert!(is_copy_target(&state, node_id(1), ID));
    assert!(!is_copy_target(&state, node_id(3), ID));
}

#[test]
fn a_damaged_copy_is_fetched_again_and_does_not_count() {
    let mut state = cluster(3, 4);
    for n in 0..3 {
        report(&mut state, node_id(n), CopyStatus::Present);
    }
    assert_eq!(copy_targets(&state, ID).len(), 3);
    report(&mut state, node_id(1), CopyStatus::Damaged);
    assert_eq!(copy_targets(&state, ID).len(), 4);
    assert!(holders(&state, ID).contains(&node_id(1)));
}

#[test]
fn nodes_keep_the_current_and_the_previous_image() {
    let mut state = cluster(1, 2);
    update(&mut state, spec("app:2", None));
    update(&mut state, spec("app:3", None));
    let kept = Roles::from(["app:2", "app:3"].map(|name| (name.to_owned(), ImageRole::Keep)));
    assert_eq!(roles(&state, node_id(0), &[]), kept);
    assert_eq!(roles(&state, node_id(1), &[]), Roles::new());
    let task = Arc::new(testing::task(1, 1));
    assert_eq!(roles(&state, node_id(1), &[task]), kept);
}

#[test]
fn an_unchanged_image_keeps_its_origin() {
    let state = cluster(2, 2);
    let (first, second) = (Some(node_id(0)), Some(node_id(1)));
    let current = Some(&*state.service(&service_id(1)).unwrap().spec.task);
    assert_eq!(origin(&state, current, APP, second), first);
    assert_eq!(origin(&state, current, "app:1@sha256:02", second), second);
    assert_eq!(origin(&state, current, "app:1@sha256:02", None), None);
    assert_eq!(origin(&state, None, "other@sha256:01", None), first);
}

#[test]
fn copies_are_restored_despite_lost_nodes_and_full_disks() {
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes = rng.random_range(1..12);
        let mut state = cluster(rng.random_range(1..6), nodes);
        let full = (0..3).map(|_| node_id(rng.random_range(1..12)));
        let full: BTreeSet<NodeId> = full.collect();
        report(&mut state, node_id(0), CopyStatus::Present);
        loop {
            // A failed node can bring in one more target, so this many rounds are enough.
            for _ in 0..MAX_TARGETS {
                for node in copy_targets(&state, ID) {
                    let status = if full.contains(&node) {
                        CopyStatus::Failed
                    } else {
                        CopyStatus::Present
                    };
                    report(&mut state, node, status);
                }
            }
            let usable = state.nodes().filter(|n| n.status.state != NodeState::Down);
            let usable: Vec<_> = usable.filter(|n| !full.contains(&n.id)).collect();
            let copies: Vec<_> = usable.iter().filter(|n| holds(n, ID)).collect();
            assert_eq!(copies.len(), usable.len().min(COPIES), "seed {seed}");
            for holder in &copies {
                assert!(roles(&state, holder.id, &[]).contains_key(APP));
            }
            if copies.len() == 1 {
                break;
            }
            let lost = copies[rng.random_range(0..copies.len())].id;
            describe(&mut state, lost, |node| node.status.state = NodeState::Down);
        }
    }
}

#[test]
fn managers_keep_the_images_that_a_config_lists() {
    use shoal_types::object::{Config, ConfigId, File};

    let mut state = cluster(1, 2);
    let mut record = Config::new(ConfigId::from_random([1; 17]), "record", File::default());
    let list = format!("{APP} old:1@sha256:02");
    record
        .labels
        .insert(shoal_types::image::KEEP_LABEL.to_owned(), list);
    apply(&mut state, vec![Change::create_named(record)]);
    let kept = roles(&state, node_id(0), &[]);
    assert_eq!(kept["old:1@sha256:02"], ImageRole::Report);
    assert_eq!(kept[APP], ImageRole::Copy);
    assert!(!roles(&state, node_id(1), &[]).contains_key("old:1@sha256:02"));
}

#[test]
fn the_image_indexes_match_the_specs_after_any_updates_and_removals() {
    let mut random = StdRng::seed_from_u64(1);
    let mut state = cluster(1, 1);

    for _ in 0..500 {
        let number = random.random_range(1..5);
        let id = service_id(number);
        let image = [APP, "app:1", "app:2"][random.random_range(0..3)];
        let mut spec = spec(image, random.random_bool(0.3).then(|| node_id(0)));
        spec.name = format!("web{number}");
        let change = match state.service(&id).map(|service| service.meta.version) {
            None => Change::CreateService { id, spec },
            Some(_) if random.random_bool(0.3) => Change::RemoveService { id },
            Some(version) => Change::UpdateServiceSpec { id, version, spec },
        };
        apply(&mut state, vec![change]);

        let mut expected = Roles::new();
        for spec in state.services().flat_map(|service| specs_of(service)) {
            add(&mut expected, spec);
        }
        assert_eq!(ImagePlan::new(&state).all, expected);
    }
}
