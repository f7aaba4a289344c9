//! The `createContainer` hooks of the OCI spec: host programs that complete a container's root, such as those of device
//! vendors.

use std::path::PathBuf;

use oci_spec::runtime::{Hook, Spec};
use serde::{Deserialize, Serialize};

use super::bundle;
use super::error::InvalidSpec;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookPlan {
    pub(crate) path: PathBuf,
    /// Includes the program's name.
    pub(crate) args: Vec<String>,
    pub(crate) env: Vec<(String, String)>,
    /// The timeout in seconds, after which the hook is killed and creation fails.
    pub(crate) timeout: Option<u32>,
}

/// Returns a spec's hooks. Hooks of other lifecycle stages are rejected by name.
pub(super) fn hooks(spec: &Spec) -> Result<Vec<HookPlan>, InvalidSpec> {
    let Some(hooks) = spec.hooks() else {
        return Ok(Vec::new());
    };
    let mut fields = bundle::all(hooks).map(|(field, _)| field);
    if let Some(field) = fields.find(|field| *field != "hooks.createContainer") {
        return Err(InvalidSpec::unsupported(field));
    }
    let hooks = hooks.create_container().iter().flatten();
    hooks.map(hook).collect()
}

fn hook(hook: &Hook) -> Result<HookPlan, InvalidSpec> {
    let path = hook.path().clone();
    let invalid = |why: &str| {
        let text = format!("{}: {why}", path.display());
        Err(InvalidSpec::invalid("hooks.createContainer", text))
    };
    if !path.is_absolute() {
        return invalid("the path must be absolute");
    }
    let timeout = match hook.timeout() {
        None => None,
        Some(seconds) => match u32::try_from(seconds) {
            Ok(seconds) if seconds > 0 => Some(seconds),
            _ => return invalid("the timeout must be at least a second"),
        },
    };
    let env = hook.env().iter().flatten();
    Ok(HookPlan {
        args: hook.args().clone().unwrap_or_default(),
        env: env
            .filter_map(|entry| entry.split_once('='))
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
        timeout,
        path,
    })
}
