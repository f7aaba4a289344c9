//! Finds the hazards that lie in a project's files rather than in a change. A deployment records
//! them, so each needs consent only once.

use std::path::Path;

use shoal_api_types::client::DataKind;
use shoal_compose::selection::relative;

use super::decide::Prepared;
use crate::model::{
    files::Files,
    hazard::{Hazard, Kind},
};

pub(crate) fn find(prepared: &Prepared, files: &Files, directory: &Path) -> Vec<Hazard> {
    let mut hazards = Vec::new();
    let mut add = |subject: &str, text: String| {
        hazards.push(Hazard::new(Kind::Secret, subject, "", &text));
    };

    for path in &prepared.doubts.copied {
        let path = relative(path, directory);
        let text = format!(
            "a build copies {path}, so anyone who gets the image may read its secrets. Add \
             {path} to .dockerignore"
        );
        add(&path, text);
    }

    if prepared.doubts.has_unreplaced_secrets {
        let text = "--env-file does not replace env_file: .env, so the services would get the \
                    secrets in .env. To replace it, define the environment under x-environments, \
                    and pass --env";
        add("env_file", text.to_owned());
    }

    // The command that should have written a new key may have failed.
    let (existing, secrets) = (&prepared.survey.existing, &prepared.desired.secrets);
    for secret in secrets
        .iter()
        .filter(|secret| files.empty.contains(&secret.name))
    {
        let name = &secret.name;
        if let Some(path) = files.data.get(name)
            && existing.data(DataKind::Secret, name).is_some()
            && prepared.survey.history.fork.is_none()
        {
            let outcome = if secret.data.is_empty() {
                "keep its earlier value"
            } else {
                "be blank"
            };
            let text = format!("{path} is empty, so the secret {name} would {outcome}");
            add(name, text);
        }
    }
    hazards
}
