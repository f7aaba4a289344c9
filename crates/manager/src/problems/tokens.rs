//! Access tokens that are about to expire.

use std::time::Duration;

use shoal_types::object::{TokenState, kind};

use super::{
    ProblemKind,
    findings::{Findings, quoted},
};

/// A token with a shorter lifetime was made for one occasion, and is meant to expire.
const LONG_LIVED: Duration = Duration::from_hours(6 * 24);

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    for token in state.list::<kind::Token>() {
        let Some(end) = token.body.expires_at else {
            continue;
        };
        let lifetime = end.since(token.meta.created_at);
        let notice = TokenState::EXPIRY_NOTICE.min(lifetime / 4);
        let start = token.meta.created_at.after(lifetime.saturating_sub(notice));
        // The problem outlasts the token, so that no alert calls it resolved just as CI stops.
        if lifetime < LONG_LIVED
            || findings.is_before(start)
            || !findings.is_before(end.after(notice))
        {
            continue;
        }

        let is_replaced = state.list::<kind::Token>().any(|other| {
            other.meta.created_at >= start
                && other.body.grant == token.body.grant
                && other
                    .body
                    .expires_at
                    .is_none_or(|later| later > end.after(notice))
        });
        if is_replaced {
            continue;
        }

        let verb = if findings.is_before(end) {
            "expires"
        } else {
            "expired"
        };
        let time = jiff::Timestamp::from_nanosecond(end.0.into()).unwrap_or_default();
        let message = format!(
            "{verb} at {time:.0}. If it is still in use, give its users a new token. Then remove it"
        );
        let command = format!("shoal token rm {}", quoted(&token.name));
        findings
            .add(ProblemKind::TokenExpiring, &token.name, &message, command)
            .since(start);
    }
}
