//! The leader's forecast for the groups and the data of a deployment.

use shoal_api_types::wire::DeploymentVerdict;

use crate::{
    error::Result,
    model::existing::Existing,
    run::{dry_run, outside::Deployment},
};

/// Asks the cluster where the groups of a deployment would run.
#[derive(Clone, Copy)]
pub struct Forecaster<'a> {
    /// The verdicts of the deployment's dry run.
    pub answers: &'a dry_run::Answers,
    pub prunes: bool,
}

impl Forecaster<'_> {
    /// Returns `None` if the services do not fit in one request.
    pub async fn ask(
        self,
        deployment: &Deployment<'_>,
        existing: &Existing,
    ) -> Result<Option<DeploymentVerdict>> {
        let request = dry_run::services(
            &deployment.desired,
            existing,
            &deployment.stack,
            self.prunes,
        );
        if let Some(verdict) = self.answers.about(&request) {
            return Ok(Some(verdict.clone()));
        }

        match deployment.cx.check_deployment(&request).await {
            Err(error) if error.status() == Some(413) => Ok(None),
            verdict => Ok(Some(verdict?)),
        }
    }
}
