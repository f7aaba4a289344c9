//! Changes stored variables, and updates the services that use them as one deployment.

use shoal_api_types::wire::VariableUpdate;
use shoal_types::object::project::Action;

use crate::{
    error::Result,
    model::{journal::Origin, options::Options, step::Step, survey::Survey, variables::Update},
    plan::{
        hazards::view::View,
        proposal::Proposal,
        variables::change::{Current, cause, effective},
    },
    run::{context::Context, hazards},
};

/// Plans to store `apply`. With `is_staged`, the services get it from their next deployment.
///
/// Returns `None` if no service is affected, and the values have been stored at once.
/// `before_store` then gets their description, and can prevent that.
pub async fn plan(
    cx: &Context,
    survey: Survey,
    apply: VariableUpdate,
    is_staged: bool,
    options: Options,
    before_store: &dyn Fn(Vec<String>) -> Result,
) -> Result<Option<Proposal>> {
    let (stack, before) = (&survey.stack(), survey.stored());
    let current = Current {
        now: survey.snapshot(),
        history: survey.history.clone(),
    };
    let is_stopped = !survey.existing.stopped.is_empty();
    if !(is_staged && is_stopped) {
        survey.check(Action::Variables)?;
    }

    let mut after = cx.check_variables(stack.0, &apply).await?;
    for new in after
        .iter_mut()
        .filter(|new| before.iter().all(|old| old.id != new.id))
    {
        new.id.clear();
    }

    let update = effective(&apply, before, &after);
    if current.services().is_empty() || is_stopped || current.is_half_deployed() {
        before_store(update.lines())?;
        cx.update_variables(stack.0, &apply).await?;
        update.lines().iter().try_for_each(|line| cx.line(line))?;
        if stack.0.ends_with('*') {
            cx.note(format!(
                "Each preview that matches {} gets the change with its next deployment",
                stack.0
            ));
            return Ok(None);
        }

        let state = if current.services().is_empty() {
            "is not deployed"
        } else if is_stopped {
            "is stopped"
        } else {
            "has an unfinished deployment"
        };
        cx.note(format!(
                "{} {state}, so no service was updated. The next shoal deploy uses the stored variables",
                stack.0
            ));
        return Ok(None);
    }

    let (mut plan, names) =
        current.plan(stack, if is_staged { &[] } else { &apply.changes }, &after)?;
    plan.notes
        .extend(is_staged.then(|| "The services change with the next shoal deploy".to_owned()));
    if update.apply.changes.is_empty() && plan.steps.is_empty() {
        // An administrator approves a token's value by repeating it.
        before_store(update.lines())?;
        cx.update_variables(stack.0, &apply).await?;
        cx.notes(&plan.notes);
        return cx.line(format!("No changes to {}", stack.0)).map(|()| None);
    }

    let origin = Origin::caused_by(cause(&apply));
    plan.steps.insert(
        0,
        Step::Variables(Box::new(Update {
            apply,
            undo: update.undo,
        })),
    );
    let remarks = std::mem::take(&mut plan.notes);
    let mut view = View::of(&survey, &plan);
    (view.variables, view.changes) = (&after, &update.apply.changes);
    let hazards = hazards::of(cx, stack, view).await?;

    Ok(Some(Proposal {
        survey,
        action: Action::Variables,
        plan,
        hazards,
        names,
        origin,
        remarks,
        options,
        ..Proposal::default()
    }))
}
