//! Decides from repeated checks whether a change has cost a project something that it did.

use std::collections::BTreeSet;

use shoal_api_types::wire::{ChecksRequest, LostFact, Recipe, ServiceChecks};
use shoal_types::behavior::LossKind;

use super::{recipe::Settings, safety::Safety};
use crate::{
    model::hazard::{Hazard, Kind, is_unmounted},
    text::{printable::one_line, shell::quote_if_needed},
};

/// The result of the checks so far.
#[derive(Debug, Default)]
pub struct Evidence {
    /// The losses that two checks in a row have found after the grace period.
    pub lost: Vec<LostFact>,
    pub services: Vec<ServiceChecks>,
    suspected: BTreeSet<String>,
    earlier: BTreeSet<String>,
}

impl Evidence {
    /// `earlier` has the IDs of the losses from before the change.
    pub(crate) fn after(earlier: BTreeSet<String>) -> Self {
        Self {
            earlier,
            ..Self::default()
        }
    }

    /// Adds a check, and returns whether no further one is needed.
    pub(crate) fn add(&mut self, mut losses: Vec<LostFact>, is_last: bool) -> bool {
        losses.retain(|own| match own.kind {
            // A plan shows the routes that it removes.
            LossKind::Route => false,
            LossKind::Task => !self.earlier.contains(&own.id),
            // An undo would interrupt a long import.
            LossKind::FirstStart => !(is_last && own.is_pending),
            _ => true,
        });

        let is_certain =
            |own: &&LostFact| is_last || (!own.is_pending && self.suspected.contains(&own.id));
        self.lost = losses.iter().filter(is_certain).cloned().collect();
        self.suspected = losses
            .iter()
            .filter(|own| !own.is_pending)
            .map(|own| own.id.clone())
            .collect();
        self.lost.len() == losses.len() || !self.caused().is_empty()
    }

    /// Returns the losses that an undo could repair.
    pub(crate) fn caused(&self) -> Vec<LostFact> {
        self.lost
            .iter()
            .filter(|own| !self.earlier.contains(&own.id))
            .cloned()
            .collect()
    }
}

/// Updates the IDs of the losses that precede a change. `is_complete` means that `found` has all.
pub(crate) fn note_earlier(earlier: &mut BTreeSet<String>, found: &[LostFact], is_complete: bool) {
    earlier.retain(|id| !is_complete || found.iter().any(|own| own.id == *id));

    // Repeating a deployment does not excuse a partly initialized database.
    let certain = found.iter().filter(|own| {
        own.kind == LossKind::Task || (own.kind != LossKind::FirstStart && !own.is_pending)
    });
    earlier.extend(certain.map(|own| own.id.clone()));
}

/// Tells the leader what a plan intends. Data that a hazard has announced is no further loss.
pub(crate) fn request(
    consent: &Safety,
    hazards: &[Hazard],
    recipe: Option<&Recipe>,
) -> ChecksRequest {
    let accepted = consent
        .accept
        .iter()
        .filter(|id| id.starts_with(&Kind::Lost.id("")))
        .cloned();
    let detached = hazards.iter().filter_map(|own| {
        Some(Kind::Lost.id(&format!(
            "{}:{}",
            own.service,
            own.detached.as_ref()?.target
        )))
    });

    // Several services may share a replaced host path, so the leader finds their losses itself. It
    // also remembers the databases outside volumes, even one that a plan did not have to ask about.
    let paths = consent
        .accept
        .iter()
        .filter(|id| is_unmounted(id) || hazards.iter().any(|own| own.id == **id))
        .filter(|id| id.starts_with(&Kind::Detach.id("")) && id.contains(":/"))
        .cloned();

    let services = recipe.into_iter().flat_map(|recipe| &recipe.services);
    let depends_on = services.filter_map(|(name, own)| {
        Some((
            name.clone(),
            Settings::of(own)?.servers.into_keys().collect(),
        ))
    });
    ChecksRequest {
        accept: accepted.chain(detached).chain(paths).collect(),
        depends_on: depends_on.collect(),
        ..ChecksRequest::default()
    }
}

pub fn line(loss: &LostFact) -> String {
    one_line(&format!("{} {}", loss.service, loss.message)).into_owned()
}

pub(crate) fn flags(lost: &[LostFact]) -> String {
    let flags: BTreeSet<_> = lost
        .iter()
        .map(|own| format!("--accept {}", quote_if_needed(&one_line(&own.id))))
        .collect();
    Vec::from_iter(flags).join(" ")
}

/// Describes the losses that a project is left with.
pub fn remaining(stack: &str, lost: &[LostFact], way_back: Option<&str>) -> String {
    let usual = match lost.first().map(|loss| loss.kind) {
        Some(LossKind::FirstStart | LossKind::Task) => {
            "See the state of the services and nodes with: shoal status".to_owned()
        }
        // The newest deployment may have come after the one that is the cause.
        _ => format!(
            "If a deployment is the cause, find the last good one with shoal project -p {stack} history, and run: shoal deploy -p {stack} --rollback NUMBER"
        ),
    };
    let way_back = way_back.unwrap_or(&usual);

    let lines: Vec<_> = lost.iter().map(line).collect();
    format!(
        "{stack} does not do all that it did before:\n  {}\n\
         See the services' output with: shoal project -p {stack} logs --tail 50\n\
         {way_back}\n\
         If you intend this: shoal project -p {stack} check {}",
        lines.join("\n  "),
        flags(lost)
    )
}

/// Describes a change whose result is unknown, because the nodes of `services` have not answered.
pub(crate) fn unseen(stack: &str, services: &[String]) -> String {
    format!(
        "{stack} was changed without evidence that it works, because a node did not answer for {}.\n\
         When shoal status shows that node as ready, run: shoal project -p {stack} check",
        services.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(is_pending: bool) -> Vec<LostFact> {
        vec![LostFact {
            id: "lost:web:80".to_owned(),
            is_pending,
            ..LostFact::default()
        }]
    }

    #[test]
    fn a_loss_needs_two_checks_after_its_grace_period() {
        let mut evidence = Evidence::default();
        for is_pending in [true, true, false, true, false] {
            assert!(!evidence.add(page(is_pending), false));
        }
        assert!(evidence.add(page(false), false));
        assert_eq!(evidence.caused(), page(false));
    }

    #[test]
    fn a_change_is_not_undone_for_an_earlier_loss() {
        let mut earlier = BTreeSet::new();
        note_earlier(&mut earlier, &page(false), true);
        let mut evidence = Evidence::after(earlier);

        assert!(evidence.add(page(false), true));
        assert_eq!((evidence.lost.len(), evidence.caused().len()), (1, 0));
    }
}
