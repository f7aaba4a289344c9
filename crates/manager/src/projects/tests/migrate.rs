//! The projects of release 0.6.0, before and after their conversion.

use serde_json::json;
use shoal_raft_store::{
    Change, State,
    migrate::{self as shapes, RENAME_LABEL, STOPPED_LABEL},
};
use shoal_types::{
    Confined, Version,
    object::{
        AnyNamed, Config, Expiry, File, Fork, Named, NamedKind, StackRemoval,
        earlier::{FollowState, RestoreState, StackState},
        kind,
        project::{Held, Hold, LeftData},
    },
    spec::ServiceMode,
};

use super::{World, renaming};
use crate::{projects::migrate, testing};

impl World {
    fn record<K: NamedKind>(&mut self, body: K::Body) -> Named<K> {
        Named::new(self.id(), "shop", body)
    }

    /// Creates a service for each phase. `live` stands for no label.
    fn labelled_rename(&mut self, shop: &str, store: &str) {
        for (stack, other, phases) in [("shop", "store", shop), ("store", "shop", store)] {
            for (index, phase) in phases.split_whitespace().enumerate() {
                let mark = json!({"other": other, "phase": phase, "replicas": 1}).to_string();
                let is_live = phase == "live";
                self.service(&format!("{stack}_{index}"), is_live.into(), |spec| {
                    spec.labels
                        .extend((!is_live).then(|| (RENAME_LABEL.into(), mark)));
                });
            }
        }
    }

    fn convert(&mut self, stack: &str) {
        self.apply(migrate::project(&self.state, stack).unwrap());
    }
}

#[test]
fn each_state_of_a_rename_keeps_its_meaning_whichever_name_is_converted_first() {
    use shoal_types::object::project::RenamePhase::{Cancelling, Copied, Copying, Undoing};

    let both = |phase| [Some(renaming(phase)), Some(renaming(phase))];
    let renamed = |to: &str, data| {
        Some(Hold::Renamed {
            to: to.to_owned(),
            data,
        })
    };
    for (shop, store, expected) in [
        ("live live", "copying", both(Copying)),
        ("live replaced", "copying copying", both(Copying)),
        ("replaced", "copied copying", both(Copying)),
        ("replaced", "live copied", both(Copied)),
        (
            "replaced",
            "live",
            [renamed("store", LeftData::Earlier), None],
        ),
        ("live", "copying cancelled", both(Cancelling)),
        ("replaced", "cancelled", both(Cancelling)),
        ("replaced", "live replaced", both(Undoing)),
        ("live replaced", "replaced", both(Undoing)),
        ("live", "replaced", [None, renamed("shop", LeftData::Later)]),
        (
            "live",
            "cancelled",
            [None, renamed("shop", LeftData::Incomplete)],
        ),
        ("replaced", "", [Some(renaming(Copying)), None]),
        ("", "copying", both(Copying)),
    ] {
        for order in [["shop", "store"], ["store", "shop"]] {
            let mut world = World::new();
            world.labelled_rename(shop, store);
            let holds = |state: &State| ["shop", "store"].map(|name| state.hold_of(name));
            let remedies = world.remedies(0);
            assert_eq!(holds(&world.state), expected, "{shop}/{store}");

            for name in order {
                world.convert(name);
                assert_eq!(holds(&world.state), expected, "{shop}/{store} after {name}");
                assert_eq!(world.remedies(0), remedies, "{shop}/{store} after {name}");
            }
            assert!(shapes::pending(&world.state).is_empty());
        }
    }
}

#[test]
fn a_held_spec_gets_its_hidden_settings_back_and_keeps_the_marks_of_its_token() {
    let mut world = World::new();
    let mounts = json!([{"Type": "volume", "Source": "shop_data", "Target": "/data"}]);
    let id = world.service("shop_agent", 0, |spec| {
        let hidden = json!({
            "other": "store", "phase": "replaced", "finished": true, "mounts": mounts,
            "labels": {"shoal.route": "shop.example:80"},
            "ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080}],
        });
        spec.mode = ServiceMode::Global;
        spec.labels.insert(RENAME_LABEL.into(), hidden.to_string());
        spec.task.placement.constraints = vec!["node.id==project-renamed".into()];
        spec.extensions.confined = Some(Confined::default());
    });
    world.convert("shop");

    let service = world.state.service(&id).unwrap().clone();
    let spec = &service.spec;
    assert_eq!(service.extensions.held, Some(Held::Withdrawn));
    assert_eq!(spec.task.container.mounts[0].target.to_str(), Some("/data"));
    assert!(spec.task.placement.constraints.is_empty() && spec.extensions.confined.is_some());
    assert!(!shapes::has_hold(&spec.labels) && world.state.routes().next().is_none());

    world.start(id);
    assert_eq!(world.state.routes_of_host("shop.example").count(), 1);
    assert_eq!(world.state.service(&id).unwrap().ports()[0].published, 8080);
}

#[test]
fn a_service_that_was_scaled_up_despite_its_label_keeps_its_tasks() {
    for (replicas, expected, activity) in [(0, 0, "stopped"), (2, 2, "idle")] {
        let mut world = World::new();
        let id = world.service("shop_web", replicas, |spec| {
            spec.labels
                .insert(STOPPED_LABEL.into(), r#"{"replicas":3}"#.into());
        });
        let before = world.state.service(&id).unwrap().clone();
        world.convert("shop");

        let after = world.state.service(&id).unwrap();
        assert_eq!(
            (after.replicas(), world.activity("shop")),
            (Some(expected), activity)
        );
        assert_eq!(
            (&after.spec.task, after.spec_version),
            (&before.spec.task, before.spec_version)
        );
    }
}

#[test]
fn a_rollback_after_the_conversion_brings_no_label_back() {
    let mut world = World::new();
    let id = world.service("shop_web", 0, |spec| {
        spec.labels
            .insert(STOPPED_LABEL.into(), r#"{"replicas":3}"#.into());
    });
    let mut spec = Box::new(world.state.service(&id).unwrap().spec.clone());
    spec.labels.remove(STOPPED_LABEL);
    let version = world.state.service(&id).unwrap().meta.version;
    world.apply([Change::UpdateServiceSpec { id, version, spec }]);
    world.convert("shop");

    let previous = &world
        .state
        .service(&id)
        .unwrap()
        .previous
        .as_ref()
        .unwrap()
        .spec;
    assert_eq!(previous.mode, ServiceMode::Replicated { replicas: 3 });
    assert!(!shapes::has_hold(&previous.labels));
}

#[test]
fn the_records_of_a_project_read_the_same_before_and_after_their_conversion() {
    let mut world = World::new();
    let mut stack = world.record::<kind::StackRecord>(StackState {
        epoch: Some(0),
        expiry: Some(Expiry::default()),
        removal: Some(StackRemoval {
            pending: [(testing::node_id(1), String::new())].into(),
            ..StackRemoval::default()
        }),
    });
    stack.extensions.fork = Some(Box::new(Fork::default()));
    let data = File::new(r#"[{"source":"shop_old","alias":"shop_new"}]"#);
    let records: [AnyNamed; 5] = [
        stack.into(),
        world.record::<kind::Follow>(FollowState::default()).into(),
        world.record::<kind::Maintenance>(Default::default()).into(),
        world
            .record::<kind::ProjectRestore>(RestoreState::default())
            .into(),
        Config::new(world.id(), "shoal.data.shop", data).into(),
    ];
    world.apply(records.map(Change::create_named));

    let before = world.state.project("shop").unwrap().body.clone();
    assert!(before.origin.is_some() && before.expiry.is_some() && before.removal.is_some());
    assert!(before.source.is_some() && before.maintenance.is_some() && before.restore.is_some());
    assert_eq!(before.data[0].alias, "shop_new");

    let saved = migrate::backup(State::restore(Version(0), world.state.objects())).unwrap();
    world.wait(60);
    world.convert("shop");
    for state in [&world.state, &saved] {
        assert_eq!(
            state.get_by_name::<kind::Project>("shop").unwrap().body,
            before
        );
        assert!(shapes::pending(state).is_empty());
        assert!(
            state
                .nodes()
                .all(|node| node.extensions.missed_removals.is_empty())
        );
    }
}
