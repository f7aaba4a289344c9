//! The real plan and state in virtual time, with models of the CA, DNS and routers.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_acme::{AcmeError, ChallengeKind, ErrorKind, Reach};
use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    ServiceId, Timestamp, Version,
    object::{
        AcmeAccount, AcmeChallenge, AcmeSettings, CertificateState, Cluster, Sensitive, kind,
    },
    spec::{Route, ServiceMode},
};

use super::ca::{Ca, LIFE, certified, validity};
use crate::{
    certify::{
        end_backoff, host_tls,
        plan::{Certifier, View},
        step::{Job, Outcome, Step},
    },
    testing,
};

/// Where a name points.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Dns {
    Routers,
    Missing,
    Elsewhere,
    /// The CA reaches the routers, but the leader does not.
    Nat,
    /// The leader reaches the routers, but the CA reaches only port 443.
    Firewall,
    /// The leader reaches the routers, but the CA does not.
    Private,
}

pub(super) struct World {
    pub(super) rng: StdRng,
    pub(super) now: Timestamp,
    pub(super) ca: Ca,
    pub(super) dns: BTreeMap<String, Dns>,
    /// The probability that the leader dies when a step ends, before its result is committed.
    pub(super) leader_deaths: f64,
    pub(super) state: State,
    /// The state that the routers serve, and the time at which they catch up.
    routers: (State, Option<Timestamp>),
    certifier: Certifier,
    /// The running jobs with the times of their ends.
    jobs: Vec<(Timestamp, Job)>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: StdRng::seed_from_u64(seed),
            now: Timestamp::from_unix(1_800_000_000, 0),
            ca: Ca::default(),
            dns: BTreeMap::new(),
            leader_deaths: 0.0,
            state: State::default(),
            routers: (State::default(), None),
            certifier: Certifier::default(),
            jobs: Vec::new(),
        };
        let mut changes = testing::cluster_changes();
        changes.push(Change::CreateNode(Box::new(testing::node(1))));
        world.commit(changes);
        world
    }

    pub(super) fn add_route(&mut self, host: &str, dns: Dns) {
        self.dns.insert(host.to_owned(), dns);
        let id = ServiceId::from_random(self.rng.random());
        let mut spec = Box::new(testing::service_spec(id.as_str(), ServiceMode::Global));
        spec.labels
            .insert("com.docker.stack.namespace".to_owned(), "sites".to_owned());
        spec.extensions.routes = vec![Route::parse("", &format!("{host}:80")).unwrap()];
        self.commit(vec![Change::CreateService { id, spec }]);
    }

    pub(super) fn remove_route(&mut self, host: &str) {
        let route = self.state.routes().find(|(_, route)| route.host == host);
        let id = route.unwrap().0.id;
        self.commit(vec![Change::RemoveService { id }]);
    }

    pub(super) fn update_settings(&mut self, edit: impl FnOnce(&mut AcmeSettings)) {
        let mut cluster = Box::new(Cluster::clone(self.state.cluster().unwrap()));
        edit(&mut cluster.extensions.router.acme);
        let version = cluster.meta.version;
        self.commit(vec![Change::UpdateCluster { version, cluster }]);
    }

    /// Requests a retry, as a deployment does. Returns whether the backoff ended.
    pub(super) fn retry(&mut self, host: &str) -> bool {
        let stored = self.state.get_by_name::<kind::Certificate>(host).unwrap();
        let Some(changed) = end_backoff(stored, self.now) else {
            return false;
        };
        self.commit(vec![Change::update_named(
            changed.meta.version,
            changed.into(),
        )]);
        true
    }

    pub(super) fn record(&self, host: &str) -> Option<&CertificateState> {
        let certificate = self.state.get_by_name::<kind::Certificate>(host);
        certificate.map(|certificate| &certificate.body)
    }

    pub(super) fn error(&self, host: &str) -> &str {
        self.record(host)
            .and_then(CertificateState::error)
            .unwrap_or_default()
    }

    pub(super) fn is_valid(&self, host: &str) -> bool {
        let issued = self.record(host).and_then(|record| record.issued.as_ref());
        issued.is_some_and(|issued| self.now < issued.not_after)
    }

    pub(super) fn change_leader(&mut self) {
        self.certifier = Certifier::default();
        self.jobs.clear();
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        let mut instant_plans = 0;
        while self.now < end {
            instant_plans += 1;
            assert!(instant_plans < 1000, "the plan loops without waiting");
            let view = View {
                state: &self.state,
                now: self.now,
                applied: self.routers.0.version(),
            };
            let plan = self.certifier.plan(&view, &mut self.rng);
            for job in plan.jobs {
                let name = &job.certificate.name;
                assert!(
                    self.jobs
                        .iter()
                        .all(|(_, other)| other.certificate.name != *name)
                );
                let end = self.soon();
                self.jobs.push((end, job));
            }
            if !plan.changes.is_empty() {
                self.commit(plan.changes);
                continue;
            }
            let ends = self.jobs.iter().map(|(end, _)| *end);
            let next = ends
                .chain(plan.wake_at)
                .chain(self.routers.1)
                .fold(end, Timestamp::min);
            if next > self.now {
                (self.now, instant_plans) = (next, 0);
            }
            if self.routers.1.is_some_and(|at| at <= self.now) {
                self.routers = (self.state.clone(), None);
            }
            if let Some(index) = self.jobs.iter().position(|(end, _)| *end <= self.now) {
                let (_, job) = self.jobs.remove(index);
                self.finish(&job);
            }
        }
    }

    fn finish(&mut self, job: &Job) {
        let result = self.execute(job);
        if self.rng.random_bool(self.leader_deaths) {
            return self.change_leader();
        }
        let change = self
            .certifier
            .finish(&self.state, job, result, self.now, &mut self.rng);
        if let Some(change) = change {
            self.commit(vec![change]);
        }
    }

    fn execute(&mut self, job: &Job) -> Result<Outcome, AcmeError> {
        let (host, now) = (&job.certificate.name, self.now);
        let (dns, settings) = (self.dns[host], &job.cluster.extensions.router.acme);
        Ok(match &job.step {
            Step::CreateRoot => Outcome::Root(certified("root")),
            Step::IssueLocal(_) => Outcome::Issued(certified("local"), validity(now, LIFE)),
            Step::Register(known) => {
                self.ca.check_up()?;
                let url = known.as_ref().map(|account| account.url.clone());
                Outcome::Account(AcmeAccount {
                    directory: settings.directory_url().to_owned(),
                    url: url.unwrap_or_else(|| now.0.to_string()),
                    email: settings.email.clone(),
                    eab_key_id: Some(settings.eab_key_id.clone()),
                    key: Sensitive::default(),
                })
            }
            Step::Probe => Outcome::Probed(match dns {
                Dns::Routers | Dns::Firewall | Dns::Private => Reach::Router,
                Dns::Missing => Reach::Unresolved { error: None },
                Dns::Elsewhere | Dns::Nat => Reach::Missed {
                    address: [192, 0, 2, 1].into(),
                    error: None,
                    only_https: false,
                },
            }),
            Step::Order { challenge, .. } => {
                let record = self.record(host).unwrap();
                assert_eq!(record.order, None, "{host} has two open orders");
                if let Some(failure) = &record.failure {
                    let is_limited =
                        failure.limited_by.as_deref() == Some(settings.directory_url());
                    assert!(
                        !is_limited || failure.retry_at <= now,
                        "Retry-After was ignored"
                    );
                }
                Outcome::Ordered(self.ca.order(host, *challenge, now)?)
            }
            Step::Complete(_, order) => {
                // The DNS provider does not manage this zone.
                if host.ends_with(".other.example")
                    && matches!(order.challenge, Some(AcmeChallenge::Dns { .. }))
                {
                    return Err(AcmeError::new(ErrorKind::DnsProvider, "no such zone"));
                }
                let served = host_tls(&self.routers.0, host, None).challenge;
                let (certified, validity) = self.ca.complete(&order.url, now, |kind| {
                    kind == ChallengeKind::Dns || {
                        assert_eq!(served, order.challenge, "a router lacks the challenge");
                        matches!(dns, Dns::Routers | Dns::Nat)
                            || (dns == Dns::Firewall && kind == ChallengeKind::TlsAlpn)
                    }
                })?;
                Outcome::Issued(certified, validity)
            }
            Step::CheckRenewal(_, chain) => Outcome::Window(Some(self.ca.window(chain, now)?)),
        })
    }

    fn soon(&mut self) -> Timestamp {
        self.now
            .after(Duration::from_millis(self.rng.random_range(1..2000)))
    }

    fn commit(&mut self, changes: Vec<Change>) {
        let (version, at) = (Version(self.state.version().0 + 1), self.now);
        self.state.apply(version, &Command { at, changes }).unwrap();
        let at = self.soon();
        self.routers.1.get_or_insert(at);
    }
}
