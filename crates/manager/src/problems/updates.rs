//! New images that are only announced, and image updates that cannot happen.

use shoal_types::{
    image::{digest_of, tag_of},
    object::CandidateStage,
};

use super::{
    ProblemKind,
    findings::{Findings, quoted},
};
use crate::projects::{follow, updates};

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    for (stack, following) in follow::all(state) {
        let watch = &following.images;
        let mut add = |kind, object: &str, message: &str, command: &str| {
            let command = format!("shoal {command} -p {}", quoted(stack));
            let finding = findings.add(kind, &format!("{stack}/{object}"), message, command);
            stack.clone_into(&mut finding.problem.stack);
        };

        if let Some(error) = &watch.error {
            add(
                ProblemKind::UpdatesStalled,
                "images",
                error,
                "project outdated",
            );
        }
        for new in watch.candidates.values() {
            let tag = tag_of(&new.image);
            if new.stage == CandidateStage::Announced {
                let digest = digest_of(&new.image).unwrap_or_default();
                let object = format!("images@{:.12}", digest.trim_start_matches("sha256:"));
                let message = format!("{tag} has a new image, {digest}");
                add(
                    ProblemKind::UpdateAvailable,
                    &object,
                    &message,
                    "deploy --update-images",
                );
            } else if updates::is_starved(watch, new) {
                let message = "is not updated, because the tag moves before its images reach the min-age of x-updates. Lower that age, use a slower tag, or update manually";
                add(
                    ProblemKind::UpdatesStalled,
                    tag,
                    message,
                    "deploy --update-images",
                );
            }
        }
    }
}
