//! Changes stored variables, and updates the services that use them as one deployment.

use shoal_api_types::wire::{Variable, VariableUpdate};

use crate::{
    engine::{
        error::Result,
        model::{history::History, journal::Origin, stack::Stack, step::Step, variables::Update},
        plan::{
            hazards::{self, view::View},
            safety::Safety,
            summary::Summary,
            variables::change::{Current, cause, effective},
        },
        run::{submit::Submitter, survey, transaction::Transaction},
    },
    opts::consent,
    output,
    session::Session,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Flags {
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    safety: Safety,
    #[command(flatten)]
    confirmation: consent::Confirmation,
    /// Update no service until the next deployment
    #[arg(long)]
    pub(crate) stage: bool,
}

impl Current {
    pub(crate) async fn read(session: &Session, stack: &Stack<'_>) -> Result<Self> {
        let api = &session.api;
        let (now, history) =
            tokio::try_join!(survey::snapshot(api, stack), History::read(api, stack))?;
        Ok(Self { now, history })
    }

    /// Stores `apply`. With `is_staged`, the services get it from their next deployment.
    pub(crate) async fn change(
        &self,
        session: &Session,
        stack: &Stack<'_>,
        before: &[Variable],
        apply: VariableUpdate,
        flags: &Flags,
    ) -> Result {
        let (is_staged, quiet, mut safety) = (flags.stage, flags.quiet, flags.safety.clone());
        let api = &session.api;
        let mut after = api.check_variables(stack.0, &apply).await?;
        for new in after
            .iter_mut()
            .filter(|new| before.iter().all(|old| old.id != new.id))
        {
            new.id.clear();
        }

        let update = effective(&apply, before, &after);
        if self.services().is_empty() || self.is_half_deployed() {
            api.update_variables(stack.0, &apply).await?;
            update.lines().iter().try_for_each(output::line)?;
            if stack.0.ends_with('*') {
                output::note(format!(
                    "Each preview that matches {} gets the change with its next deployment",
                    stack.0
                ));
                return Ok(());
            }

            let state = if self.services().is_empty() {
                "is not deployed"
            } else {
                "has an unfinished deployment"
            };
            output::note(format!(
                "{} {state}, so no service was updated. The next shoal deploy uses the stored variables",
                stack.0
            ));
            return Ok(());
        }

        let (mut plan, names) =
            self.plan(stack, if is_staged { &[] } else { &apply.changes }, &after)?;
        plan.notes
            .extend(is_staged.then(|| "The services change with the next shoal deploy".to_owned()));
        if update.apply.changes.is_empty() && plan.steps.is_empty() {
            // An administrator approves a token's value by repeating it.
            api.update_variables(stack.0, &apply).await?;
            plan.notes.iter().for_each(output::note);
            return output::line(format!("No changes to {}", stack.0));
        }

        let mut origin = Origin::caused_by(cause(&apply));
        plan.steps.insert(
            0,
            Step::Variables(Box::new(Update {
                apply,
                undo: update.undo,
            })),
        );
        let notes = std::mem::take(&mut plan.notes);
        let mut view = View::new(self.services(), &plan, &self.history);
        (view.variables, view.changes) = (&after, &update.apply.changes);
        let hazards = hazards::find(&view);
        let summary = Summary {
            plan: &plan,
            hazards: &hazards,
            storage: &self.history.storage,
            networks: &[],
            is_verbose: false,
        };
        output::line(format!(
            "Plan for {} on {}:\n  {}\n",
            stack.0,
            api.endpoint(),
            summary.lines().join("\n  ")
        ))?;
        notes.iter().for_each(output::note);

        safety.check(&hazards)?;
        if !flags.confirmation.yes {
            safety.ask(&hazards)?;
        }
        origin.data = safety.entries(&hazards, &self.history.storage);

        let transaction = Transaction {
            submitter: Submitter {
                session,
                api,
                resolve_image: "never",
                with_registry_auth: false,
                confined: "",
            },
            stack,
            plan: &plan,
            planned: self.services(),
            history: &self.history,
            restored: None,
            names,
            origin,
            quiet,
        };
        Box::pin(transaction.run(None)).await
    }
}
