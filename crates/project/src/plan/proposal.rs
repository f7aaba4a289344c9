//! A planned operation, which a caller shows and then applies.

use shoal_compose::rehearse::Settings;
use shoal_types::object::project::Action;

use super::{hazards::view::View, summary::Summary};
use crate::model::{
    hazard::Hazard, history::Record, journal::Origin, options::Options, step::Plan, survey::Survey,
};

#[derive(Default)]
pub struct Proposal {
    /// The facts of the plan. It is not applied if a service has changed since.
    pub survey: Survey,
    pub action: Action,
    pub plan: Plan,
    pub hazards: Vec<Hazard>,
    /// The services to record and to undo, in the order of deployment.
    pub names: Vec<String>,
    pub origin: Origin,
    /// The record that a rollback restores.
    pub restored: Option<Record>,
    /// Set if the plan is tried on a copy first.
    pub rehearsal: Option<Settings>,
    /// Notes to show after the plan.
    pub remarks: Vec<String>,
    pub options: Options,
}

impl Proposal {
    pub fn summary(&self) -> Summary<'_> {
        Summary {
            plan: &self.plan,
            hazards: &self.hazards,
            storage: &self.survey.history.storage,
            networks: &self.survey.existing.networks,
            is_verbose: self.options.is_verbose,
        }
    }

    pub fn view(&self) -> View<'_> {
        View::of(&self.survey, &self.plan)
    }
}
