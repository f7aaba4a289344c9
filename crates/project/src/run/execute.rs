//! The loop that performs the steps of a plan.

use std::collections::BTreeSet;

use crate::{
    error::{Error, Result},
    model::step::{Plan, Step},
};

/// Performs steps on a cluster.
#[expect(async_fn_in_trait, reason = "operations run on one thread")]
pub trait Effects {
    /// Returns `false` if the step's service has failed, but other services should continue.
    async fn perform(&mut self, step: &Step) -> Result<bool>;

    /// Reports that `service` is left out, because `dependency` has failed.
    fn skip(&self, _service: &str, _dependency: &str) {}
}

impl Plan {
    /// Performs the steps in order, except those of failed services. Stops at the first error.
    pub async fn execute(&self, effects: &mut impl Effects) -> Result {
        let mut failed = BTreeSet::new();
        for step in &self.steps {
            let has_succeeded = match step {
                _ if failed.contains(&step.service()) => continue,
                Step::Require {
                    service,
                    dependency,
                } if failed.contains(&Some(dependency.as_str())) => {
                    effects.skip(service, dependency);
                    false
                }
                _ => Box::pin(effects.perform(step)).await?,
            };
            if !has_succeeded {
                failed.insert(step.service());
            }
        }

        if failed.is_empty() {
            Ok(())
        } else {
            Err(Error::Reported)
        }
    }
}
