use shoal_raft_store::Change;
use shoal_types::object::{Lease, LeaseId, LeaseState};

use super::world::World;

#[test]
fn an_expired_lease_is_a_problem_only_if_its_holder_has_written() {
    let mut world = World::new(0, |_| {});
    let id = LeaseId::from_random([1; 17]);
    let body = LeaseState {
        renewed_at: Some(world.now),
        ..LeaseState::default()
    };
    world.apply(Change::create_named(Lease::new(id, "shop", body)));
    world.wait(30);
    world.assert_healthy();

    world.apply(Change::UseLease { id, creates: None });
    world.wait(19);
    assert!(world.keys().is_empty());
    world.wait(1);
    assert_eq!(world.keys(), ["deployment_unfinished/shop"]);
    assert_eq!(world.problems()[0].stack, "shop");
}
