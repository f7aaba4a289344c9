//! Restarts, scales, stops or starts a project.

use crate::{
    error::Result,
    model::{options::Options, survey::Survey},
    plan::{adjust::Adjustment, proposal::Proposal},
    run::{context::Context, hazards},
};

pub async fn plan(
    cx: &Context,
    survey: Survey,
    adjustment: &Adjustment,
    options: Options,
) -> Result<Proposal> {
    let mut plan = adjustment.plan(&survey)?;
    let mut proposal = Proposal {
        action: adjustment.action(),
        remarks: std::mem::take(&mut plan.notes),
        survey,
        plan,
        options,
        ..Proposal::default()
    };

    // The survey shows stopped services as they would run, but a stop starts none of them.
    proposal.hazards = match adjustment {
        Adjustment::Stop => hazards::of_stop(cx, &proposal.survey).await?,
        _ => hazards::of(cx, &proposal.survey.stack(), proposal.view()).await?,
    };
    Ok(proposal)
}
