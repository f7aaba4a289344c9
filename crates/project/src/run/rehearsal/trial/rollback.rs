//! Rolls the fork back, and examines the old version in the same way as the new one.

use futures_util::FutureExt as _;
use shoal_api_types::wire::ErrorCode;
use shoal_compose::rehearse::Settings;

use super::state::Trial;
use crate::{
    model::{existing::Snapshot, internals::REHEARSE_LABEL},
    plan::hazards::view::View,
    run::rehearsal::{
        examine::Routes,
        readiness::{Baseline, Readiness},
        steps,
        verdict::{Phase, Setback},
    },
};

impl Trial<'_> {
    /// Returns the text of the result.
    pub(crate) async fn roll_back(
        &self,
        before: &Snapshot,
        after: &Snapshot,
        baseline: &Baseline,
        routes: &Routes,
    ) -> Result<String, Setback> {
        let (names, label) = (self.production.names.iter(), Phase::Rollback.label());
        if self.production.history.unfinished.is_some() {
            return Ok(format!(
                "{label}: not tried, because an unfinished deployment may already have replaced the old version"
            ));
        }

        let names: Vec<_> = names.map(|name| self.fork.rename(name)).collect();
        let view = View::new(
            self.production.planned,
            self.production.plan,
            self.production.history,
        );
        let applications = view.after.iter().filter(|spec| !view.is_store(spec));
        let applications: Vec<_> = applications
            .map(|spec| self.fork.rename(&spec.name))
            .collect();

        let undo = steps::rollback(before, after, &names, &applications);
        if undo.steps.is_empty()
            && undo.notes.is_empty()
            && self.settings.check.is_empty()
            && self.current_check().is_none()
        {
            return Ok(format!(
                "{label}: not tried, because the update replaces no running service"
            ));
        }

        let is_allowed = self.execute(&undo).map(|result| match result {
            Err(error) if error.code() == Some(ErrorCode::Forbidden) => Ok(false),
            result => result.map(|()| true),
        });
        if !self
            .phase(Phase::Rollback, None, is_allowed.boxed_local())
            .await?
        {
            return Ok(format!(
                "{label}: not tried, because only the old version needs an --allow exception that this deployment lacks"
            ));
        }

        let mut watch = Readiness::new(self.settings.monitor)
            .expecting(self.expected.clone())
            .after(after, baseline);
        let settle = self.settle(&mut watch, routes).boxed_local();
        let (now, ..) = self.phase(Phase::Rollback, None, settle).await?;

        let own = self.current_check();
        let (settings, phase) = own
            .as_ref()
            .map_or((self.settings, Phase::BorrowedCheck), |own| {
                (own, Phase::OldCheck)
            });
        let has_check = !settings.check.is_empty();
        if has_check {
            let check = self.check(&now, settings, "x-rollback").boxed_local();
            self.phase(phase, None, check).await?;

            let again = self.settle(&mut watch, routes).boxed_local();
            self.phase(Phase::Rollback, None, again).await?;
        }

        if !undo.notes.is_empty() {
            let notes = self.shown(&undo.notes.join("\n  "));
            return Ok(format!("{label}: works only in part\n  {notes}"));
        }
        let result = if has_check && own.is_none() {
            "passes the new version's check on the new data"
        } else if has_check || watch.untested.is_empty() {
            "works on the new data"
        } else {
            "was only seen to keep running on the new data"
        };
        Ok(format!("{label}: the old version {result}"))
    }

    /// Returns the settings of the deployed release, if they have a check.
    fn current_check(&self) -> Option<Settings> {
        let services = self.production.planned.iter();
        services
            .filter_map(|old| serde_json::from_str(old.spec.labels.get(REHEARSE_LABEL)?).ok())
            .find(|settings: &Settings| !settings.check.is_empty())
    }
}
