//! Decides the next step for each certificate. This module does no IO.

mod finish;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rand::{Rng, RngExt};
use shoal_acme::{ANY_HOST, ChallengeKind, Reach};
use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, Timestamp, Version,
    object::{
        AcmeAccount, Certificate, CertificateState, Cluster, Kind, NodeState, is_local_host, kind,
    },
};

use super::{
    previews,
    schedule::{self, HOUR, Pause},
    step::{Job, Step},
    wildcard,
};

/// The number of concurrent steps, separately for local and other names.
const MAX_JOBS: usize = 16;
/// The longest time that a slow router delays a probe or a validation.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct View<'a> {
    pub(super) state: &'a State,
    pub(super) now: Timestamp,
    /// The newest version that all live routers have applied.
    pub(super) applied: Version,
}

#[derive(Default)]
pub(super) struct Plan {
    /// These changes must be committed before the next plan.
    pub(super) changes: Vec<Change>,
    /// The result of each job must be passed to [`Certifier::finish`].
    pub(super) jobs: Vec<Job>,
    pub(super) wake_at: Option<Timestamp>,
    /// Whether a newer [`View::applied`] would change the plan.
    pub(super) awaits_routers: bool,
}

/// The leader's memory. A new leader starts without it, which only repeats checks.
#[derive(Default)]
pub(super) struct Certifier {
    hosts: BTreeMap<String, Host>,
    shared: Shared,
}

#[derive(Default)]
struct Host {
    is_busy: bool,
    /// The start of the last step. Hosts take turns in this order.
    started_at: Timestamp,
    pause: Pause,
    /// The stored end of the backoff in the last plan. A change ends the pause.
    retry_at: Option<Timestamp>,
    /// The result of a probe that has not been acted on.
    reach: Option<Reach>,
    /// The version that the routers must apply before the next step, and the deadline.
    awaited: Option<(Version, Timestamp)>,
    check_renewal_at: Option<Timestamp>,
}

#[derive(Default)]
struct Shared {
    /// The cluster's version in the last plan. A new version ends all pauses.
    version: Version,
    is_changing_keys: bool,
    /// The error of the last registration, and the pause after it.
    account_error: String,
    account_pause: Pause,
    /// The URL of an account that the CA does not know.
    unknown_account: String,
    /// No order starts before this time, because a refusal may apply to all names.
    throttled_until: Timestamp,
}

enum Next {
    /// Waits until this time, or until a job ends.
    Wait(Option<Timestamp>),
    AwaitRouters(Timestamp),
    Update(CertificateState),
    Run(Step),
}

impl Certifier {
    pub(super) fn plan(&mut self, view: &View<'_>, rng: &mut impl Rng) -> Plan {
        let mut plan = Plan::default();
        let Some(cluster) = view.state.cluster() else {
            return plan;
        };
        self.note_version(cluster.meta.version);
        let managed = managed_hosts(view.state);
        let surplus = previews::surplus(view.state, &managed);
        let mut wanted = managed.clone();
        self.hosts
            .retain(|name, host| host.is_busy || wanted.contains(name.as_str()));
        let mut ready = Vec::new();
        for certificate in view.state.list::<kind::Certificate>() {
            let name = &certificate.name;
            let is_wanted = wanted.remove(name.as_str());
            if self.hosts.get(name).is_some_and(|host| host.is_busy) {
                continue;
            }
            let keep_until = schedule::keep_until(&certificate.body);
            let next = if is_wanted {
                let decision = Decision {
                    view,
                    cluster,
                    name,
                    managed: &managed,
                    body: &certificate.body,
                    prefers_dns: certificate.extensions.prefers_dns,
                    host: self.hosts.entry(name.clone()).or_default(),
                    shared: &self.shared,
                };
                decision.next(rng)
            } else if view.now < keep_until && !surplus.contains(name.as_str()) {
                Next::Wait(Some(keep_until))
            } else {
                let id = certificate.id.erase();
                plan.changes
                    .push(Change::remove_named(Kind::Certificate, id));
                continue;
            };
            plan.awaits_routers |= matches!(next, Next::AwaitRouters(_));
            match next {
                Next::Wait(None) => {}
                Next::Wait(Some(at)) | Next::AwaitRouters(at) => {
                    plan.wake_at = Some(plan.wake_at.map_or(at, |other| other.min(at)));
                }
                Next::Update(body) => plan.changes.push(update(certificate, body)),
                Next::Run(step) => ready.push(Job {
                    certificate: certificate.clone(),
                    cluster: cluster.clone(),
                    step,
                }),
            }
        }
        for name in wanted {
            let id = Id::from_random(rng.random());
            let new = Certificate::new(id, name, CertificateState::default());
            plan.changes.push(Change::create_named(new));
        }
        // A drill must not use production's ACME account or change its DNS records.
        ready.retain(|job| !view.state.is_drill() || is_local_host(&job.certificate.name));
        plan.jobs = self.start(ready, view.now);
        plan
    }

    fn note_version(&mut self, version: Version) {
        if std::mem::replace(&mut self.shared.version, version) != version {
            self.shared.account_pause = Pause::default();
            for host in self.hosts.values_mut() {
                host.pause = Pause::default();
            }
        }
    }

    /// Selects the jobs that may start, and marks their hosts as busy.
    fn start(&mut self, ready: Vec<Job>, now: Timestamp) -> Vec<Job> {
        let mut running = [0; 2];
        for (name, _) in self.hosts.iter().filter(|(_, host)| host.is_busy) {
            running[usize::from(is_local_host(name))] += 1;
        }
        let mut turns = BTreeMap::new();
        for (index, job) in ready.into_iter().enumerate() {
            let started_at = self
                .hosts
                .get(&job.certificate.name)
                .map(|host| host.started_at);
            turns.insert((started_at, index), job);
        }
        let mut jobs = Vec::new();
        for job in turns.into_values() {
            let name = &job.certificate.name;
            let running = &mut running[usize::from(is_local_host(name))];
            if *running == MAX_JOBS || (job.step.changes_keys() && self.shared.is_changing_keys) {
                continue;
            }
            *running += 1;
            self.shared.is_changing_keys |= job.step.changes_keys();
            let host = self.hosts.entry(name.clone()).or_default();
            (host.is_busy, host.started_at, host.awaited) = (true, now, None);
            if !job.step.changes_keys() {
                host.reach = None;
            }
            jobs.push(job);
        }
        jobs
    }
}

/// Returns the hosts of HTTPS routes, except the catch-all and those with an own certificate.
fn managed_hosts(state: &State) -> BTreeSet<&str> {
    let routes = || state.https_routes();
    let mut hosts: BTreeSet<&str> = routes().map(|route| &*route.host).collect();
    for route in routes().filter(|route| route.cert.is_some()) {
        hosts.remove(&*route.host);
    }
    hosts.remove(ANY_HOST);
    hosts
}

fn update(certificate: &Certificate, body: CertificateState) -> Change {
    let updated = Certificate {
        body,
        ..Certificate::clone(certificate)
    };
    Change::update_named(certificate.meta.version, updated.into())
}

/// The inputs of the decision for one host.
struct Decision<'a> {
    view: &'a View<'a>,
    cluster: &'a Cluster,
    name: &'a str,
    managed: &'a BTreeSet<&'a str>,
    body: &'a CertificateState,
    prefers_dns: bool,
    host: &'a mut Host,
    shared: &'a Shared,
}

impl<'a> Decision<'a> {
    fn next(mut self, rng: &mut impl Rng) -> Next {
        let (now, body) = (self.view.now, self.body);
        let retry_at = body.failure.as_ref().map(|failure| failure.retry_at);
        if std::mem::replace(&mut self.host.retry_at, retry_at) != retry_at {
            self.host.pause = Pause::default();
        }
        if now < self.host.pause.until {
            return Next::Wait(Some(self.host.pause.until));
        }
        if let Some(order) = &body.order {
            return match self
                .account()
                .filter(|account| account.url == order.account)
            {
                Some(account) => self.after_routers(Step::Complete(account.clone(), order.clone())),
                None => Next::Update(CertificateState {
                    order: None,
                    ..body.clone()
                }),
            };
        }
        let is_local = is_local_host(self.name);
        let directory = (!is_local).then(|| self.cluster.extensions.router.acme.directory_url());
        let issued = body.issued.as_ref();
        let current = issued.filter(|i| i.directory.as_deref() == directory && now < i.renew_at);
        let Some(issued) = current else {
            return match &self.cluster.extensions.router_keys.local_ca {
                _ if !is_local => self.use_wildcard().unwrap_or_else(|| self.order()),
                Some(root) => Next::Run(Step::IssueLocal(root.clone())),
                None => Next::Run(Step::CreateRoot),
            };
        };
        if !body.obstacle.is_empty() {
            // The obstacle concerned another CA, whose certificate is no longer needed.
            return self.blocked(String::new(), issued.renew_at);
        }
        let Some(account) = self.account().filter(|_| !is_local) else {
            return Next::Wait(Some(issued.renew_at));
        };
        // A new leader spreads its first checks over an hour.
        let first = || now.after(Duration::from_secs(rng.random_range(0..HOUR.as_secs())));
        let check_at = *self.host.check_renewal_at.get_or_insert_with(first);
        if now < check_at {
            return Next::Wait(Some(check_at.min(issued.renew_at)));
        }
        Next::Run(Step::CheckRenewal(
            account.clone(),
            issued.certified.chain.clone(),
        ))
    }

    /// Returns the next step if a wildcard makes an order for this host unnecessary.
    fn use_wildcard(&self) -> Option<Next> {
        let View { state, now, .. } = *self.view;
        let above = wildcard::above(state, self.name)
            .filter(|above| self.managed.contains(above.name.as_str()))?;
        let until = wildcard::covers_until(state, above, self.name, now)?;

        // Once the wildcard serves the host, the host's old certificate and errors are obsolete.
        let is_served = wildcard::issued_certificate(state, self.name)
            .is_some_and(|served| Some(served) == above.body.issued.as_ref());
        if is_served && *self.body != CertificateState::default() {
            return Some(Next::Update(CertificateState::default()));
        }
        Some(Next::Wait(Some(until)))
    }

    /// Returns the next step toward a new order.
    fn order(&mut self) -> Next {
        let (now, failure) = (self.view.now, self.body.failure.as_ref());
        let blocked_until =
            |is_reachable| schedule::blocked_until(failure, self.cluster, is_reachable);
        let (if_reachable, otherwise) = (blocked_until(true), blocked_until(false));
        if now < if_reachable {
            self.host.reach = None;
            return self.blocked(String::new(), if_reachable);
        }

        let has_provider = !self.cluster.extensions.router.acme.dns.is_empty();
        if self.name.starts_with('*') {
            if !has_provider {
                let obstacle = "a wildcard certificate needs a DNS provider: set one with \
                                \"shoal router update --acme-dns\", or add cert=SECRET to the route";
                return self.blocked(obstacle.to_owned(), now.after(HOUR));
            }
            return self.with_account(ChallengeKind::Dns, true);
        }
        let Some(reach) = &self.host.reach else {
            return self.after_routers(Step::Probe);
        };
        // NAT or a CDN can make the probe fail although the CA would succeed, so a name that resolves is still tried.
        let is_reachable = *reach == Reach::Router;
        if has_provider && (is_reachable || now >= otherwise) {
            let challenge = schedule::challenge_with_provider(failure, reach, self.prefers_dns);
            return self.with_account(challenge, is_reachable);
        }
        if is_reachable || (matches!(reach, Reach::Missed { .. }) && now >= otherwise) {
            let challenge = schedule::challenge(failure, reach);
            return self.with_account(challenge, is_reachable);
        }
        let mut obstacle = explain(self.view.state, self.name, reach);
        if let Some(failure) = failure {
            obstacle = format!("{obstacle}; in the last order, {}", failure.message);
        }
        self.host.reach = None;
        self.host.pause.start(now, Pause::PROBE, Duration::ZERO);
        self.blocked(obstacle, self.host.pause.until)
    }

    /// Returns the step that creates an order, or the step that first provides the account.
    fn with_account(&mut self, challenge: ChallengeKind, was_reachable: bool) -> Next {
        let (now, shared) = (self.view.now, self.shared);
        let email = &self.cluster.extensions.router.acme.email;
        match self.account().cloned() {
            _ if now < shared.throttled_until => Next::Wait(Some(shared.throttled_until)),
            Some(account) if account.email == *email => Next::Run(Step::Order {
                account,
                challenge,
                was_reachable,
            }),
            account if now >= shared.account_pause.until => Next::Run(Step::Register(account)),
            _ => {
                // The probe is repeated after the pause.
                self.host.reach = None;
                self.host.pause.until = shared.account_pause.until;
                self.blocked(shared.account_error.clone(), shared.account_pause.until)
            }
        }
    }

    /// Returns the account at the configured CA, unless other EAB credentials have been set.
    fn account(&self) -> Option<&'a AcmeAccount> {
        let extensions = &self.cluster.extensions;
        let eab_key_id = &extensions.router.acme.eab_key_id;
        extensions.router_keys.account.as_ref().filter(|account| {
            account.directory == extensions.router.acme.directory_url()
                && account.url != self.shared.unknown_account
                && (eab_key_id.is_empty()
                    || account
                        .eab_key_id
                        .as_ref()
                        .is_none_or(|id| id == eab_key_id))
        })
    }

    /// Returns `step` once all live routers serve the host's current challenge.
    fn after_routers(&mut self, step: Step) -> Next {
        let View {
            state,
            now,
            applied,
        } = *self.view;
        if self.name.starts_with('*') {
            return Next::Run(step);
        }
        if state
            .router_nodes()
            .all(|node| node.status.state == NodeState::Down)
        {
            let obstacle = "no available node runs the router: check \"shoal router inspect\"";
            return self.blocked(obstacle.to_owned(), now.after(ROUTER_TIMEOUT));
        }
        let first = (state.version(), now.after(ROUTER_TIMEOUT));
        let (version, deadline) = *self.host.awaited.get_or_insert(first);
        if applied < version && now < deadline {
            return Next::AwaitRouters(deadline);
        }
        Next::Run(step)
    }

    /// Records `obstacle` if it is new, and otherwise waits.
    fn blocked(&self, obstacle: String, until: Timestamp) -> Next {
        if obstacle == self.body.obstacle {
            return Next::Wait(Some(until));
        }
        Next::Update(CertificateState {
            obstacle,
            ..self.body.clone()
        })
    }
}

/// Describes where `name` points, and how to correct it.
fn explain(state: &State, name: &str, reach: &Reach) -> String {
    let routers = state.router_nodes().map(|node| node.status.addr.as_str());
    let mut shown: Vec<&str> = routers.filter(|addr| !addr.is_empty()).collect();
    shown.sort_unstable();
    let advice = match shown[..shown.len().min(5)].join(", ") {
        list if list.is_empty() => "point its DNS record at this node".to_owned(),
        list => {
            format!("point its DNS records at the router nodes ({list}, or their public addresses)")
        }
    };
    match reach {
        Reach::Router => String::new(),
        Reach::Unresolved { error: None } => format!("{name} does not resolve: {advice}"),
        Reach::Unresolved { error: Some(error) } => {
            format!("{name} does not resolve ({error}): {advice}")
        }
        Reach::Missed {
            address,
            error: None,
            ..
        } => {
            format!(
                "{name} points to {address}, where another server answers on port 80: {advice}. \
                 If that server is a CDN or a load balancer, let it forward \
                 /.well-known/acme-challenge/ without verifying the router's certificate, or set \
                 a DNS provider with \"shoal router update --acme-dns\""
            )
        }
        Reach::Missed {
            address,
            error: Some(error),
            ..
        } => {
            let problem =
                format!("{name} points to {address}, where port 80 is unreachable ({error})");
            if shown.contains(&&*address.to_string()) {
                format!("{problem}: open ports 80 and 443 of that node in the firewall")
            } else {
                format!("{problem}: {advice}, and open ports 80 and 443")
            }
        }
    }
}

/// Returns the number of changes in the first plan of a new leader.
pub(crate) fn count_changes(state: &State, now: Timestamp) -> usize {
    let view = View {
        state,
        now,
        applied: state.version(),
    };
    Certifier::default()
        .plan(&view, &mut rand::rng())
        .changes
        .len()
}
