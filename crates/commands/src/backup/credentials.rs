//! The environment variables with a target's credentials.

use shoal_types::wire::backup::{Location, Target};

use crate::config::variable;

/// Applies the variables that are set. Returns their names, if this kind of target has any.
pub(crate) fn from_environment(target: &mut Target) -> Option<String> {
    let set = |field: &mut String, name: &str| {
        if let Some(value) = variable(name) {
            *field = value;
        }
    };
    let (user, secret) = match target.location().ok()? {
        Location::S3 => {
            set(&mut target.region, "AWS_REGION");
            set(&mut target.region, "AWS_DEFAULT_REGION");
            ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
        }
        Location::Rest => ("RESTIC_REST_USERNAME", "RESTIC_REST_PASSWORD"),
        Location::Sftp { .. } | Location::Directory(_) => return None,
    };

    set(&mut target.user, user);
    set(&mut target.secret.0, secret);
    Some(format!("{user} and {secret}"))
}
