//! Turns a project's maintenance page on and off.

use shoal_api_types::wire::MaintenanceSpec;

use crate::{
    error::{Error, Result},
    run::context::Context,
    text::printable,
};

/// `None` ends the maintenance. Fails unless every router has confirmed the change.
pub async fn set(cx: &Context, name: &str, spec: Option<MaintenanceSpec>) -> Result {
    let call = match &spec {
        Some(spec) => cx.start_maintenance(name, spec),
        None => cx.end_maintenance(name),
    };
    let changed = call.query("user", cx.caller.user()).await?;

    for warning in &changed.warnings {
        cx.note(format!("WARNING: {}", printable::one_line(warning)));
    }
    if !changed.unconfirmed.is_empty() {
        return Err(Error::message(format!(
            "the change is stored, but the routers on these nodes may still answer as before: {}\n\
             Check them with shoal node ls, and run this command again.",
            printable::one_line(&changed.unconfirmed.join(", "))
        )));
    }

    cx.line(match &spec {
        Some(spec) => format!("Maintenance is on for {name}. {}", effect(&spec.allow)),
        None if changed.was_on => format!("Maintenance is off for {name}."),
        None => format!("Maintenance was already off for {name}."),
    })?;
    for url in &changed.urls {
        cx.line(format!("  {}", printable::one_line(url)))?;
    }
    Ok(())
}

/// Describes the page's audience.
pub fn effect(allow: &[String]) -> String {
    if allow.is_empty() {
        return "All visitors get a 503 page.".to_owned();
    }
    format!("Visitors get a 503 page, except from {}.", allow.join(", "))
}
