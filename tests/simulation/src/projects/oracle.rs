//! Checks that the application works: every desired task is running, and sees every acknowledged
//! write. If it does not, `shoal status` must name the affected volume or service.
//!
//! The checks inspect the simulated kernels and disks directly, because the managers' records could
//! be wrong.

use std::time::Duration;

use shoal_manager::{ProblemKind, for_simulation::lasting_problems};
use shoal_types::spec::Availability;

use crate::{kernel::Phase, world::World};

/// How long a cluster without faults may take to repair itself.
const REPAIR: Duration = Duration::from_secs(90);
/// The number of consecutive seconds for which the application must work.
const STABLE: u32 = 4;

/// Something that a user of the application would notice.
struct Symptom {
    invariant: &'static str,
    /// The affected volume, service or node. `shoal status` must name it.
    object: String,
    detail: String,
}

impl World {
    /// Waits until the application works. If `may_report` is set, a failure is also acceptable,
    /// provided that `shoal status` reports it.
    pub(super) fn expect_working_application(&mut self, may_report: bool) {
        let (deadline, mut stable) = (self.now.after(REPAIR), 0);
        while self.violation.is_none() && stable < STABLE && self.now < deadline {
            self.wait(Duration::from_secs(1));
            let works = self.leader().is_some() && self.symptoms().is_empty();
            stable = if works { stable + 1 } else { 0 };
        }

        // `VolumeUnconfirmed` is not an acceptable explanation here. All nodes are online, so the
        // managers can check every copy.
        self.judge(self.symptoms(), |kind| {
            may_report && kind != ProblemKind::VolumeUnconfirmed
        });
    }

    /// Checks that tasks see all acknowledged writes. It is called whenever a container starts. A
    /// restored manager may not know about a newer copy of a volume yet, so missing writes are
    /// allowed after a restore if `shoal status` reports the volume.
    pub(crate) fn check_writes_are_visible(&mut self) {
        let was_restored = self.was_restored();
        self.judge(self.missing_writes(), |_| was_restored);
    }

    fn judge(&mut self, symptoms: Vec<Symptom>, accepts: impl Fn(ProblemKind) -> bool) {
        if symptoms.is_empty() {
            return;
        }

        let problems = lasting_problems(self.witness.state(), self.now);
        for symptom in symptoms {
            let accepted = problems.iter().filter(|problem| accepts(problem.kind));
            let mut names = accepted.flat_map(|p| [&p.object, &p.service]);
            if !names.any(|name| *name == symptom.object) {
                let detail = format!("{}; status lists {problems:?}", symptom.detail);
                self.violate(symptom.invariant, detail);
            }
        }
    }

    fn symptoms(&self) -> Vec<Symptom> {
        let mut symptoms = self.missing_writes();
        symptoms.extend(self.missing_replicas());
        symptoms.extend(self.unfinished_drains());
        symptoms
    }

    fn missing_writes(&self) -> Vec<Symptom> {
        let mut symptoms = Vec::new();
        for (host, machine) in self.hosts.iter().enumerate() {
            let programs = machine.kernel.containers.iter();
            for (task, program) in programs.filter(|(_, p)| p.phase == Phase::Running) {
                let stale = program
                    .volumes
                    .iter()
                    .filter(|name| !self.has_all_writes(host, name));
                symptoms.extend(stale.map(|name| Symptom {
                    invariant: "every task sees every write",
                    object: name.clone(),
                    detail: format!("{task} on host {host} misses writes to {name}"),
                }));
            }
        }
        symptoms
    }

    fn missing_replicas(&self) -> impl Iterator<Item = Symptom> {
        self.witness.state().services().filter_map(|service| {
            let programs = self
                .hosts
                .iter()
                .flat_map(|host| host.kernel.containers.values());
            let running = programs.filter(|p| p.service == service.id && p.phase == Phase::Running);
            let (running, desired) = (running.count() as u64, service.replicas()?);
            let name = &service.spec.name;
            (running != desired).then(|| Symptom {
                invariant: "every desired task runs",
                object: name.clone(),
                detail: format!("{name} runs {running} of {desired} replicas"),
            })
        })
    }

    fn unfinished_drains(&self) -> impl Iterator<Item = Symptom> {
        self.hosts.iter().filter_map(|host| {
            let node = self.witness.state().node(&host.node)?;
            let is_busy = host
                .kernel
                .containers
                .values()
                .any(|p| p.phase == Phase::Running);
            let name = &node.description.hostname;
            (is_busy && node.spec.availability == Availability::Drain).then(|| Symptom {
                invariant: "every drain ends",
                object: name.clone(),
                detail: format!("{name} still runs tasks"),
            })
        })
    }
}
