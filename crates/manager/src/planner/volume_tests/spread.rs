//! Replicas stay spread, unless their data binds them to a node.

use shoal_types::spec::ServiceSpec;

use super::*;

fn web(replicas: u64) -> ServiceSpec {
    let mut web = spec("web", replicas, Follow, &[]);
    web.extensions.compose = true;
    web.update.order = UpdateOrder::StartFirst;
    web
}

/// Returns the number of running replicas on each node.
fn counts(world: &World) -> [usize; 3] {
    let running = world.running("web");
    [1, 2, 3].map(|node| running.iter().filter(|other| **other == node).count())
}

/// Puts node 1 into one zone and the other nodes into a second, and spreads `spec` over them.
fn prefer_zones(world: &mut World, spec: &mut ServiceSpec) {
    for (node, zone) in [(1, "a"), (2, "b"), (3, "b")] {
        world.describe(node, |d| {
            d.engine_labels = [("zone".to_owned(), zone.to_owned())].into()
        });
    }
    spec.task.placement.spread = vec!["engine.labels.zone".to_owned()];
}

#[test]
fn updates_keep_one_replica_on_each_node() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        for (parallelism, limit, has_zones) in [
            (1, 0, false),
            (2, 0, false),
            (0, 0, false),
            (1, 2, false),
            (1, 0, true),
            (2, 3, true),
        ] {
            let (mut world, mut web) = (World::current(), web(3));
            (web.update.order, web.update.parallelism) = (order, parallelism);
            web.task.placement.max_replicas_per_node = limit;
            if has_zones {
                prefer_zones(&mut world, &mut web);
            }
            world.create(web);

            let mut others = spec("others", 4, Any, &[]);
            others.task.placement.constraints = on_node(3);
            world.create(others);

            for _ in 0..3 {
                world.update("web", |spec| spec.task.force_update += 1);
                assert_eq!(
                    counts(&world),
                    [1, 1, 1],
                    "{order:?} {parallelism} {limit} {has_zones}"
                );
            }
        }
    }
}
