use std::time::Duration;

use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    Id, Timestamp, Version,
    format::FeatureLevel,
    object::{Cluster, Lease, LeaseState, NodeState, PurgeReport, VolumeCopy},
    spec::{Bind, Mount, MountKind, STACK_LABEL, ServiceMode, ServiceSpec},
};

use super::*;
use crate::{
    ControlError,
    projects::stack_record::{record, update},
    testing::{cluster_changes, node, node_id, service_id, service_spec},
};

const DAY: Duration = Duration::from_hours(24);

struct World(State);

impl World {
    fn new() -> Self {
        let mut world = Self(State::default());
        world.apply(cluster_changes());
        for number in [1, 2] {
            let mut node = Box::new(node(number));
            node.description.extensions.feature_level = FeatureLevel::CURRENT;
            world.apply(vec![Change::CreateNode(node)]);
        }
        world
    }

    fn preview() -> Self {
        let mut world = Self::new();
        world.deploy(Lifetime::Limited(DAY), None).unwrap();
        world.add_service();
        world
    }

    fn apply(&mut self, changes: Vec<Change>) {
        let (version, at) = (Version(self.0.version().0 + 1), Timestamp(1));
        self.0.apply(version, &Command { at, changes }).unwrap();
    }

    fn add_service(&mut self) {
        let mut spec = Box::new(service_spec("pr-1_web", ServiceMode::Global));
        spec.labels
            .insert(STACK_LABEL.to_owned(), "pr-1".to_owned());
        self.apply(vec![Change::CreateService {
            id: service_id(1),
            spec,
        }]);
    }

    fn add(&mut self, spec: ServiceSpec) {
        let (id, spec) = (service_id(2), Box::new(spec));
        self.apply(vec![Change::CreateService { id, spec }]);
    }

    fn add_volume(&mut self) {
        self.add_copy("pr-1_data", VolumeCopy::default());
    }

    fn add_copy(&mut self, name: &str, copy: VolumeCopy) {
        let id = node_id(2);
        let mut description = Box::new(self.0.node(&id).unwrap().description.clone());
        description.extensions.volumes.insert(name.to_owned(), copy);
        self.apply(vec![Change::SetNodeDescription { id, description }]);
    }

    fn deploy(&mut self, wanted: Lifetime, limit: Option<Duration>) -> Result<(), ControlError> {
        let request = LifetimeRequest { wanted, limit };
        self.apply(renew(&self.0, "pr-1", request, Timestamp(1))?);
        Ok(())
    }

    /// Returns whether the stack still has its service afterwards.
    fn wait(&mut self, idle: Duration) -> bool {
        let changes = record(&self.0, "pr-1").map(|own| run::plan(&self.0, own, idle));
        self.apply(changes.unwrap_or_default());
        inventory::has_services(&self.0, "pr-1")
    }

    fn answer(&mut self, number: u32) {
        let (stored, report) = (record(&self.0, "pr-1").unwrap(), PurgeReport::default());
        let changes = removal::answered(&self.0, stored, node_id(number), 1, &report);
        self.apply(changes);
    }
}

#[test]
fn an_existing_stack_never_gets_an_expiry() {
    for prepare in [World::add_service, World::add_volume] {
        let mut world = World::new();
        prepare(&mut world);

        assert!(world.deploy(Lifetime::Limited(DAY), None).is_err());
        assert!(world.deploy(Lifetime::Unchanged, Some(DAY)).is_err());
        assert!(check_remover(&world.0, "pr-1", Remover::PreviewToken).is_err());
        world.deploy(Lifetime::Unchanged, None).unwrap();
    }
}

#[test]
fn each_deployment_restarts_the_stored_countdown() {
    let mut world = World::preview();
    assert!(world.wait(DAY / 2));
    world.deploy(Lifetime::Unchanged, None).unwrap();
    assert!(world.wait(DAY / 2));
    assert!(!world.wait(DAY / 2));
}

#[test]
fn a_token_cannot_exceed_its_limit() {
    let mut world = World::preview();
    assert!(world.deploy(Lifetime::Unlimited, Some(DAY)).is_err());
    assert!(world.deploy(Lifetime::Limited(DAY * 2), Some(DAY)).is_err());
    assert!(expiry::before_service(&world.0, "pr-2", true).is_err());

    world.deploy(Lifetime::Unlimited, None).unwrap();
    assert!(world.wait(DAY * 9));
}

#[test]
fn a_later_stack_does_not_inherit_an_expiry() {
    for has_lease in [true, false] {
        let mut world = World::preview();
        world.apply(vec![Change::RemoveService { id: service_id(1) }]);
        if has_lease {
            world.deploy(Lifetime::Unchanged, None).unwrap();
        } else {
            world.apply(expiry::before_service(&world.0, "pr-1", false).unwrap());
        }

        world.add_service();
        assert!(world.wait(DAY * 9));
    }
}

#[test]
fn a_stack_does_not_expire_during_a_deployment() {
    let mut world = World::preview();
    world
        .deploy(Lifetime::Limited(Duration::from_secs(1)), None)
        .unwrap();
    let body = LeaseState {
        renewed_at: Some(Timestamp(1)),
        ..LeaseState::default()
    };
    world.apply(vec![Change::create_named(Lease::new(
        Id::from_random([2; 17]),
        "pr-1",
        body,
    ))]);

    assert!(world.wait(LeaseState::EXPIRY / 2));
    assert!(!world.wait(LeaseState::EXPIRY));
}

#[test]
fn restored_managers_suspend_an_expiry() {
    let mut world = World::preview();
    let mut cluster = Box::new(Cluster::clone(world.0.cluster().unwrap()));
    cluster.epoch += 1;
    world.apply(vec![Change::UpdateCluster {
        version: cluster.meta.version,
        cluster,
    }]);

    assert!(check_remover(&world.0, "pr-1", Remover::PreviewToken).is_err());
    world.deploy(Lifetime::Unchanged, None).unwrap();
    assert!(world.wait(DAY * 9));
    world.deploy(Lifetime::Limited(DAY), None).unwrap();
    assert!(!world.wait(DAY));
}

#[test]
fn a_down_node_reserves_the_name_only_for_volumes() {
    for has_volume in [true, false] {
        let mut world = World::preview();
        if has_volume {
            world.add_volume();
        }
        let mut status = node(2).status;
        status.state = NodeState::Down;
        world.apply(vec![Change::SetNodeStatus {
            id: node_id(2),
            status,
        }]);

        world.wait(DAY);
        world.wait(Duration::ZERO);
        assert!(check_free(&world.0, "pr-1").is_err());
        world.answer(1);
        assert_eq!(check_free(&world.0, "pr-1").is_err(), has_volume);

        if has_volume {
            world.answer(2);
            check_free(&world.0, "pr-1").unwrap();
        } else {
            world.add_service();
            assert!(world.wait(Duration::ZERO));
            assert!(record(&world.0, "pr-1").is_none());
        }
    }
}

/// Returns a service that mounts a host path, or a volume as `NAME [OPTION=VALUE...]`.
fn mounting(stack: &str, text: &str) -> ServiceSpec {
    let mut spec = service_spec(&format!("{stack}_db"), ServiceMode::Global);
    spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    spec.extensions.compose = true;

    let mut words = text.split(' ');
    let source = words.next().unwrap();
    let kind = if source.starts_with('/') {
        MountKind::Bind(Bind {
            source: source.into(),
            propagation: String::new(),
            non_recursive: false,
            create_mountpoint: false,
        })
    } else {
        let options = words.filter_map(|word| word.split_once('='));
        MountKind::Volume {
            name: source.to_owned(),
            no_copy: false,
            labels: spec.labels.clone(),
            driver_options: options
                .map(|(key, value)| (key.into(), value.into()))
                .collect(),
            subpath: String::new(),
        }
    };
    spec.task.container.mounts = vec![Mount {
        kind,
        target: "/data".into(),
        read_only: text.ends_with(" ro"),
    }];
    spec
}

#[test]
fn an_expiring_stack_cannot_write_to_the_data_of_another() {
    for (production, preview, is_allowed) in [
        ("data", "data", false),
        ("data", "data ro", true),
        ("data", "other", true),
        ("/srv/db", "/srv", false),
        ("/srv/{{.Task.Slot}}", "/srv/{{.Task.Slot}}", false),
        ("/srv", "/srv/db", false),
        ("/srv ro", "/srv/db", true),
        ("/srv/db", "/srv/db2", true),
        ("/run/docker.sock", "/run/docker.sock", true),
        ("/srv/db", "pr-1_db o=bind device=/srv/db", false),
        ("a device=nas:/x", "b o=addr=nas device=:/x", false),
        ("a device=tmpfs", "b device=tmpfs", true),
    ] {
        let mut world = World::preview();
        world.add(mounting("shop", production));

        let checked = check_separation(&world.0, &mounting("pr-1", preview));
        assert_eq!(checked.is_ok(), is_allowed, "{production}, {preview}");
        check_separation(&world.0, &mounting("blog", preview)).unwrap();
    }
}

#[test]
fn data_stays_separate_if_production_was_removed_or_comes_later() {
    let mut world = World::preview();
    world.add_copy(
        "old",
        VolumeCopy {
            has_task_data: true,
            ..VolumeCopy::default()
        },
    );
    assert!(check_separation(&world.0, &mounting("pr-1", "old")).is_err());

    world.add(mounting("pr-1", "data"));
    assert!(check_separation(&world.0, &mounting("shop", "data")).is_err());

    let mut world = World::preview();
    world.add(mounting("pr-1", "/srv"));
    assert!(check_separation(&world.0, &mounting("shop", "/srv/db")).is_err());
}

#[test]
fn the_options_of_an_existing_volume_cannot_change() {
    let accepts = |world: &World, text| {
        crate::check_volume_options(&world.0, &mounting("shop", text)).is_ok()
    };
    let mut world = World::new();
    let options_digest = VolumeCopy::digest_of(&[("device".into(), "/old".into())].into());
    world.add_copy(
        "data",
        VolumeCopy {
            has_options: true,
            options_digest,
            ..VolumeCopy::default()
        },
    );
    assert!(!accepts(&world, "data device=/new") && accepts(&world, "other device=/new"));

    // Release 0.4.0 accepted options without applying them.
    world.add(mounting("shop", "data device=/ignored"));
    assert!(accepts(&world, "data device=/ignored") && accepts(&world, "data device=/old"));
    assert!(!accepts(&world, "data device=/new") && !accepts(&world, "data"));
}

#[test]
fn elections_do_not_prolong_the_record_of_a_removal() {
    let mut world = World::new();
    let removal = shoal_types::object::StackRemoval {
        is_finished: true,
        ..Default::default()
    };
    world.apply(update(&world.0, "pr-1", |own| {
        (own.removal, own.epoch) = (Some(Box::new(removal)), Some(0));
    }));
    world.wait(Duration::from_mins(1));
    assert!(record(&world.0, "pr-1").is_some());

    let later = Command {
        at: Timestamp(1).after(DAY),
        changes: vec![Change::RemoveNode { id: node_id(2) }],
    };
    world
        .0
        .apply(Version(world.0.version().0 + 1), &later)
        .unwrap();
    world.wait(Duration::from_mins(1));
    assert!(record(&world.0, "pr-1").is_none());
}
