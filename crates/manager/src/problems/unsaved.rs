//! Reports the written data that backups omit.

use shoal_types::coverage::Selector;

use super::{
    cluster::BRIEFLY,
    findings::{Findings, quoted},
    problem::ProblemKind,
};
use crate::coverage::unsaved::{self, Reason, Unsaved};

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    if !state.has_backups() {
        return;
    }

    for unsaved in unsaved::all(state) {
        let selector = unsaved.selector().to_string();
        let word = quoted(&selector);
        let message = format!(
            "is not backed up: {unsaved}. {}. To do without a backup: shoal backup exclude {word}",
            remedy(&unsaved, &word)
        );

        let finding = findings.add(
            ProblemKind::DataUnsaved,
            &selector,
            &message,
            "shoal backup ls".to_owned(),
        );
        finding.delay(BRIEFLY);
        // The message names the first owner, and only that stack's tokens may see it.
        if let Selector::Service(name) = &unsaved.owner
            && let Some(service) = state.service_named(name)
            && finding.problem.service.is_empty()
        {
            finding.affects(service);
        }
    }
}

fn remedy(unsaved: &Unsaved, word: &str) -> String {
    match (unsaved.reason, &unsaved.data, &unsaved.owner) {
        (Reason::HostPath, _, Selector::Service(_)) => format!(
            "If it is only read, mount it read-only. To save a directory: shoal backup include {word}"
        ),
        (Reason::NoHome, Some(Selector::Volume(name)), _) => format!(
            "To save one node's copy: shoal volume home {} NODE",
            quoted(name)
        ),
        (Reason::HostPath | Reason::NoHome, ..) => "Keep the data in a named volume".to_owned(),
        (Reason::File, ..) => "Mount it read-only, or mount its directory".to_owned(),
        (Reason::NotLocated, ..) => "Start the service once".to_owned(),
        (Reason::Plugin | Reason::Options, ..) => "Back up its storage by other means".to_owned(),
        (Reason::OutsideHome, ..) => {
            "Run its writers on the home, or give each one its own volume".to_owned()
        }
    }
}
