//! When the leader takes a deployment over from its client.

use shoal_types::{
    object::{DeploymentState, Grant},
    unattended::{Job, Outcome as JobOutcome, settler_name},
};

use super::*;
use crate::projects::settle::plan::{ANSWER_TIME, Action as Step, PATIENCE, Planner, cancel};

struct Leader {
    world: World,
    planner: Planner,
    stopped: usize,
}

impl Leader {
    /// Returns a project with one recorded deployment, and the lease of a second that has written.
    fn new() -> (Self, LeaseId) {
        let mut leader = Self {
            world: World::new(),
            planner: Planner::default(),
            stopped: 0,
        };
        let first = leader.deploy("");
        let record = Outcome::Deployed(Some(Box::new(DeploymentState::default())));
        leader.ask(first, &LeaseRequest::Release(record, Report::default()));
        let lease = leader.deploy("");
        (leader, lease)
    }

    fn deploy(&mut self, token: &str) -> LeaseId {
        let (id, token) = (self.world.id(), token.to_owned());
        let request = Acquisition {
            stack: "shop".to_owned(),
            holder: Deployer {
                user: "ada".to_owned(),
                token,
            },
            grant: Some(Grant::ADMIN),
            ..Acquisition::default()
        };
        self.ask(id, &LeaseRequest::Acquire(request));

        let mut lease = self.world.state.get(id).unwrap().as_ref().clone();
        lease.body.has_written = true;
        self.world
            .apply([Change::update_named(lease.meta.version, lease.into())]);
        id
    }

    fn ask(&mut self, id: LeaseId, request: &LeaseRequest) {
        let changes = lease::decide(&self.world.state, id, request, self.world.now).unwrap();
        self.world.apply(changes);
    }

    fn cancel(&mut self) {
        let changes = cancel(
            &self.world.state,
            "shop",
            ("bob", &Grant::ADMIN),
            self.world.now,
        );
        self.world.apply(changes.unwrap());
    }

    /// Lets time pass until a job starts. The client sends `request` every second while it can.
    fn run(&mut self, seconds: u64, client: Option<(LeaseId, &LeaseRequest)>) -> Option<Job> {
        for _ in 0..=seconds {
            for _ in 0..2 {
                for step in self.planner.decide(&self.world.state, self.world.now) {
                    match step {
                        Step::Revoke(change) => self.world.apply([change]),
                        Step::Start(job, _) => return Some(*job),
                        Step::Stop(_) => self.stopped += 1,
                    }
                }
            }
            self.world.wait(1);
            let (state, now) = (&self.world.state, self.world.now);
            if let Some(Ok(changes)) =
                client.map(|(id, request)| lease::decide(state, id, request, now))
            {
                self.world.apply(changes);
            }
        }
        None
    }

    fn end(&mut self, outcome: JobOutcome) {
        let change = self
            .planner
            .ended(&self.world.state, "shop", outcome, self.world.now);
        self.world.apply(change);
    }
}

fn reason(job: Option<Job>) -> Option<String> {
    job.unwrap().abandoned.unwrap().cancellation
}

#[test]
fn a_silent_client_is_examined_once_and_may_still_return() {
    let (mut leader, lease) = Leader::new();
    assert_eq!(leader.run(60, Some((lease, &LeaseRequest::Renew))), None);
    assert_eq!(reason(leader.run(PATIENCE.as_secs(), None)), None);

    assert_eq!(leader.run(5, Some((lease, &LeaseRequest::Renew))), None);
    assert_eq!(leader.stopped, 1);

    assert!(leader.run(PATIENCE.as_secs(), None).is_some());
    leader.end(JobOutcome::Unchanged);
    assert_eq!(leader.run(100, None), None);

    leader.cancel();
    assert_eq!(reason(leader.run(0, None)).unwrap(), "was cancelled by bob");
}

#[test]
fn a_holder_that_ignores_a_cancellation_loses_its_lease() {
    let (mut leader, lease) = Leader::new();
    leader.cancel();
    let job = leader.run(ANSWER_TIME.as_secs(), Some((lease, &LeaseRequest::Renew)));

    assert_eq!(reason(job).unwrap(), "was cancelled by bob");
    let world = &leader.world;
    assert!(lease::decide(&world.state, lease, &LeaseRequest::Renew, world.now).is_err());
}

#[test]
fn a_holder_that_confirms_undoes_by_itself_until_it_leaves() {
    let (mut leader, lease) = Leader::new();
    leader.cancel();
    let undo = LeaseRequest::Undo("was cancelled by bob".to_owned());
    assert_eq!(leader.run(60, Some((lease, &undo))), None);

    leader.ask(
        lease,
        &LeaseRequest::Release(Outcome::Unfinished, Report::default()),
    );
    assert!(reason(leader.run(0, None)).is_some());
}

#[test]
fn a_new_leader_repeats_an_interrupted_undo_without_a_check() {
    let (mut leader, _) = Leader::new();
    let since = leader
        .run(PATIENCE.as_secs(), None)
        .unwrap()
        .abandoned
        .unwrap()
        .since;
    leader.deploy(&settler_name("shop"));
    assert_eq!((leader.run(5, None), leader.stopped), (None, 0));

    leader.planner = Planner::default();
    let job = leader
        .run(PATIENCE.as_secs(), None)
        .unwrap()
        .abandoned
        .unwrap();
    assert_eq!(
        (job.since, job.cancellation.as_deref()),
        (since, Some("was abandoned"))
    );
}
