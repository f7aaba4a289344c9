//! Refuses the requests that would make the state larger than a manager can hold.

use shoal_raft_store::{Change, Command, Rejection, State};
use shoal_types::Version;

/// Applies `command` to a copy of the state, and checks the result against the cluster's limits.
pub(super) fn admit(state: &State, command: &Command) -> Result<(), Rejection> {
    if !command.changes.iter().any(may_raise_demand) {
        return Ok(());
    }

    let mut after = state.clone();
    match after.apply(Version(state.version().0 + 1), command) {
        Ok(_) => state.admit_demand(&after),
        // The store reports this rejection, from a state that may be newer.
        Err(_) => Ok(()),
    }
}

fn may_raise_demand(change: &Change) -> bool {
    matches!(
        change,
        Change::CreateService { .. }
            | Change::CreateServiceWith { .. }
            | Change::ImportService(_)
            | Change::UpdateServiceSpec { .. }
            | Change::RollbackService { .. }
            | Change::CreateNetwork(_)
            | Change::CreateSecret(_)
            | Change::CreateConfig(_)
            | Change::CreateNamed(_)
            | Change::UpdateSecretLabels { .. }
            | Change::UpdateConfigLabels { .. }
            | Change::UpdateNamed { .. }
    )
}

#[cfg(test)]
mod tests {
    use shoal_types::{
        ConfigId, Timestamp,
        object::{Config, File},
        spec::{ServiceMode, ServiceSpec},
    };

    use super::*;
    use crate::testing;

    /// The tasks that a manager of `testing`, with its 1 GiB, holds.
    const LIMIT: u64 = 131_072;

    fn command(changes: Vec<Change>) -> Command {
        let at = Timestamp::EPOCH;
        Command { at, changes }
    }

    fn state(mut changes: Vec<Change>) -> State {
        let mut large = testing::node(2);
        large.description.resources.memory_bytes = 64 << 30;
        let nodes = [testing::node(1), large].map(|node| Change::CreateNode(Box::new(node)));
        changes.splice(0..0, testing::cluster_changes().into_iter().chain(nodes));

        let mut state = State::default();
        state.apply(Version(1), &command(changes)).unwrap();
        state
    }

    fn spec(number: u32, replicas: u64) -> Box<ServiceSpec> {
        let mode = ServiceMode::Replicated { replicas };
        Box::new(testing::service_spec(&format!("s{number}"), mode))
    }

    fn create(number: u32, spec: Box<ServiceSpec>) -> Change {
        let id = testing::service_id(number);
        Change::CreateService { id, spec }
    }

    fn check(state: &State, change: Change) -> Result<(), String> {
        admit(state, &command(vec![change])).map_err(|rejection| rejection.to_string())
    }

    #[test]
    fn the_smallest_manager_limits_the_tasks_of_all_services_together() {
        let state = state(vec![create(1, spec(1, LIMIT - 10))]);

        assert_eq!(check(&state, create(2, spec(2, 10))), Ok(()));
        assert_eq!(
            check(&state, create(2, spec(2, 11))).unwrap_err(),
            "the cluster would have 131073 tasks, but its limit is 131072, because manager node-1 \
             has 1024 MiB of memory: lower the replicas of service s1, or add memory"
        );
    }

    #[test]
    fn an_overloaded_cluster_accepts_every_request_that_adds_no_task() {
        let state = state(vec![create(1, spec(1, 1_000_000)), create(2, spec(2, 3))]);
        let update = |number, spec| Change::UpdateServiceSpec {
            id: testing::service_id(number),
            version: Version(1),
            spec,
        };
        let mut release = spec(2, 3);
        release.task.container.env.push("RELEASE=2".to_owned());

        assert_eq!(check(&state, update(1, spec(1, 900_000))), Ok(()));
        assert_eq!(check(&state, update(2, release)), Ok(()));
        assert!(check(&state, update(2, spec(2, 4))).is_err());
    }

    #[test]
    fn files_and_the_large_specs_of_tasks_share_the_limit_of_bytes() {
        let config = |number: u8| {
            let (id, data) = (ConfigId::from_random([number; 17]), vec![0; 1000 << 10]);
            Change::create_named(Config::new(id, format!("c{number}"), File::new(data)))
        };
        let large = |replicas| {
            let mut spec = spec(1, replicas);
            spec.task.container.env.push("x".repeat(100 << 10));
            create(1, spec)
        };
        let mut state = state((0..130).map(config).collect());

        assert_eq!(check(&state, large(3)), Ok(()));
        assert!(check(&state, large(30)).unwrap_err().contains("128 MiB"));
        assert_eq!(check(&state, config(130)), Ok(()));
        state
            .apply(Version(2), &command(vec![config(130)]))
            .unwrap();
        assert!(check(&state, config(131)).unwrap_err().contains("128 MiB"));
    }
}
