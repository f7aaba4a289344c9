use shoal_raft_store::{Change, Command};
use shoal_types::{
    Timestamp, Version,
    object::Fork,
    spec::{Role, STACK_LABEL, ServiceMode, ServiceSpec},
};

use super::*;
use crate::testing::{self, node_id, service_id};

const IMAGE: &str = "r.test/app:1@sha256:1";

fn apply(state: &mut State, changes: Vec<Change>) {
    let command = Command {
        at: Timestamp::EPOCH,
        changes,
    };
    state
        .apply(Version(state.version().0 + 1), &command)
        .unwrap();
}

fn spec(number: u32, image: &str) -> ServiceSpec {
    let mut spec = testing::service_spec(&format!("s{number}"), ServiceMode::Global);
    image.clone_into(&mut spec.task.container.image);
    spec.task.container.registry_auth = Some("old".to_owned());
    spec
}

/// Returns managers 1 to 3, worker 4, and services 1 and 2, which have the same image.
fn cluster() -> State {
    let mut changes = testing::cluster_changes();
    for number in 1..=4 {
        let mut node = testing::node(number);
        if number == 4 {
            node.spec.role = Role::Worker;
        }
        changes.push(Change::CreateNode(Box::new(node)));
    }
    changes.extend([1, 2].map(|number| Change::CreateService {
        id: service_id(number),
        spec: Box::new(spec(number, IMAGE)),
    }));

    let mut state = State::default();
    apply(&mut state, changes);
    state
}

/// Makes the worker report the image for service 1.
fn report(state: &mut State) {
    let mut description = Box::new(testing::node(4).description);
    let used = ImageUse {
        service: service_id(1),
        image: IMAGE.to_owned(),
    };
    description.extensions.private_images.insert(used);
    apply(
        state,
        vec![Change::SetNodeDescription {
            id: node_id(4),
            description,
        }],
    );
}

fn update(state: &mut State, image: &str) {
    let (id, spec) = (service_id(1), Box::new(spec(1, image)));
    let version = state.service(&id).unwrap().meta.version;
    apply(state, vec![Change::UpdateServiceSpec { id, version, spec }]);
}

fn assigned(state: &State, node: u32) -> Vec<PrivateImage> {
    PrivateImages::new(state).assigned(state.node(&node_id(node)).unwrap(), &[])
}

#[test]
fn a_grant_applies_to_one_service_and_one_image() {
    let mut state = cluster();
    assert!(!is_granted(&state, service_id(1), IMAGE));

    report(&mut state);
    assert!(is_granted(&state, service_id(1), IMAGE));
    assert!(!is_granted(&state, service_id(2), IMAGE));
    assert!(!is_granted(&state, service_id(1), "r.test/app:1@sha256:2"));
    for image in assigned(&state, 1) {
        assert_eq!(image.is_granted, image.used.service == service_id(1));
    }
}

#[test]
fn one_manager_pulls_and_a_second_copies_a_granted_image() {
    let copies = |state: &State| {
        let all = (1..=3).flat_map(|node| assigned(state, node));
        all.filter(|image| image.used.service == service_id(1) && image.copy_with.is_some())
            .count()
    };
    let mut state = cluster();
    assert_eq!(copies(&state), 1);
    assert!(assigned(&state, 4).is_empty());

    report(&mut state);
    assert_eq!(copies(&state), 2);
    assert_eq!(assigned(&state, 4)[0].copy_with, None);
}

#[test]
fn a_grant_is_kept_while_a_rollback_needs_it() {
    let mut state = cluster();
    report(&mut state);

    update(&mut state, "r.test/app:2@sha256:2");
    assert!(assigned(&state, 4)[0].is_granted);
    update(&mut state, "r.test/app:3@sha256:3");
    assert!(assigned(&state, 4).is_empty());
}

#[test]
fn new_credentials_reach_the_previous_spec_only_for_the_same_repository() {
    for (image, expected) in [
        ("r.test/app:2@sha256:2", "new"),
        ("r.test/other@sha256:2", "old"),
    ] {
        let (mut state, id, auth) = (cluster(), service_id(1), "new".to_owned());
        update(&mut state, image);
        let version = state.service(&id).unwrap().meta.version;
        apply(
            &mut state,
            vec![Change::SetRegistryAuth { id, version, auth }],
        );

        let service = state.service(&id).unwrap();
        let previous = &service.previous.as_ref().unwrap().spec.task.container;
        assert_eq!(service.meta.version, version);
        assert_eq!(
            service.spec.task.container.registry_auth.as_deref(),
            Some("new")
        );
        assert_eq!(previous.image, IMAGE);
        assert_eq!(previous.registry_auth.as_deref(), Some(expected));
    }
}

#[test]
fn a_copy_has_only_the_grant_of_its_original() {
    let origin = Some(Box::new(Fork {
        source: "shop".to_owned(),
        ..Fork::default()
    }));
    let mut changes = testing::cluster_changes();
    changes.extend([
        Change::CreateNode(Box::new(testing::node(4))),
        State::default()
            .edit_project("copy", |own| own.origin = origin)
            .unwrap(),
    ]);
    for (number, stack, name) in [(1, "shop", "web"), (2, "copy", "web"), (3, "copy", "other")] {
        let (id, mut spec) = (service_id(number), Box::new(spec(number, IMAGE)));
        spec.name = format!("{stack}_{name}");
        spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        changes.push(Change::CreateService { id, spec });
    }
    let mut state = State::default();
    apply(&mut state, changes);
    assert!(!is_granted(&state, service_id(2), IMAGE));

    report(&mut state);
    assert!(is_granted(&state, service_id(2), IMAGE));
    assert!(!is_granted(&state, service_id(3), IMAGE));
}
