//! Checks that the code has one current model: one supported release before this one, causes as
//! types, and libraries without a command line. It reads formatted source as text.

use std::{fs, path::Path};

use anyhow::bail;

use crate::sources::{Sources, read};

/// Text that only certain files may contain.
struct Rule {
    texts: &'static [&'static str],
    /// The start of the paths that the rule applies to.
    scope: &'static str,
    exceptions: &'static [&'static str],
    advice: &'static str,
}

const RULES: &[Rule] = &[
    Rule {
        texts: &[" 0.1.0", " 0.2.0", " 0.3.0", " 0.4.0", " 0.5.0", " 0.6.0"],
        scope: "",
        exceptions: &["image/src/index.rs"],
        advice: "only readers of stored data may name a release before shoal_types::release::FLOOR",
    },
    Rule {
        texts: &["FeatureLevel("],
        scope: "",
        exceptions: &[
            "types/src/format.rs",
            "state/src/command.rs",
            "state/src/state/",
        ],
        advice: "use a constant of FeatureLevel, which has none below the floor",
    },
    Rule {
        texts: &["CliError", "ExitCode"],
        scope: "project/",
        exceptions: &[],
        advice: "exit statuses belong in commands/src/error.rs",
    },
    Rule {
        texts: &[" safe: bool", " is_safe: bool"],
        scope: "project/",
        exceptions: &[],
        advice: "the safe behaviour is the only one",
    },
    Rule {
        texts: &[
            "err.contains(",
            "err.ends_with(",
            "err.starts_with(",
            "error.contains(",
            "error.ends_with(",
            "error.starts_with(",
            "cause.contains(",
            "cause.starts_with(",
            "message.contains(",
            "message.starts_with(",
            "to_string().contains(",
        ],
        scope: "",
        exceptions: &[
            // The frozen texts of stored causes.
            "types/src/cause.rs",
            // The errors of Docker, BuildKit and OCI runtimes.
            "api-types/src/wire/docker_phrases.rs",
            "commands/src/build/progress/steps.rs",
            "commands/src/migrate/source/cutover.rs",
            "commands/src/migrate/trial.rs",
            "runtime/src/child/external_runtime.rs",
            // Those of OpenSSH and firewalld, and the standard library's panics.
            "commands/src/remote/ssh.rs",
            "machine/src/login.rs",
            "network/src/host/firewalld.rs",
            "daemon/src/panics.rs",
            // Those of forges.
            "forge/src/",
            // These look for an ID or a character, not for a wording.
            "commands/src/suggest.rs",
            "engine-api/src/server/routes/maintenance.rs",
            "engine/src/task_logs/pattern.rs",
        ],
        advice: "give the cause a type, so that rewording a message changes no decision",
    },
    Rule {
        texts: &["\"shoal-stack."],
        scope: "",
        exceptions: &["types/src/labels.rs", "state/src/state/migrate/"],
        advice: "define the label in shoal_types::labels",
    },
    Rule {
        texts: &["node.id==project-", "node.id==migration-"],
        scope: "",
        exceptions: &["state/src/state/migrate/"],
        advice: "a hold never changes a spec: see shoal_types::object::project::Hold",
    },
    Rule {
        texts: &[
            "::StackRecord",
            "ind::ProjectRestore",
            "Named::ProjectRestore",
            "ind::Follow>",
            "Named::Follow",
            "ind::Maintenance>",
            "Named::Maintenance",
            "earlier::{Follow",
            "earlier::{Restore",
            "earlier::{Stack",
            "\"shoal.data.",
        ],
        scope: "",
        exceptions: &["types/src/object/named.rs", "state/src/state/migrate/"],
        advice: "only the migration knows the records that Project has replaced",
    },
    Rule {
        texts: &["shoal_api_types", "HOLD_LABELS"],
        scope: "manager/",
        exceptions: &["manager/src/projects/migrate.rs"],
        advice: "only the migration reads the API's format of a spec",
    },
    Rule {
        texts: &["TZif", "TimeZone::tzif"],
        scope: "",
        exceptions: &[],
        advice: "look the zone up with jiff",
    },
];

pub(crate) fn check() -> anyhow::Result<()> {
    let mut sources = Sources::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates"))? {
        read(
            &format!("{}/src", entry?.file_name().display()),
            &mut sources,
        )?;
    }

    let wrong = violations(&sources);
    if !wrong.is_empty() {
        bail!("model:\n  {}", wrong.join("\n  "));
    }
    Ok(())
}

fn violations(sources: &Sources) -> Vec<String> {
    let mut wrong = Vec::new();
    for (path, code) in sources
        .iter()
        .filter(|(path, _)| Path::new(path).extension().is_some_and(|own| own == "rs"))
    {
        for rule in RULES {
            let is_exempt = rule.exceptions.iter().any(|own| path.starts_with(own));
            if path.starts_with(rule.scope)
                && !is_exempt
                && let Some(text) = rule.texts.iter().find(|text| code.contains(**text))
            {
                wrong.push(format!("{path} contains {text:?}; {}", rule.advice));
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_applies_only_in_its_scope_and_outside_its_exceptions() {
        for (path, code, count) in [
            ("project/src/a.rs", "fn f() -> ExitCode", 1),
            ("commands/src/a.rs", "fn f() -> ExitCode", 0),
            ("manager/src/a.rs", "status.err.contains(A)", 1),
            ("types/src/cause.rs", "status.err.contains(A)", 0),
        ] {
            let sources = Sources::from([(path.to_owned(), code.to_owned())]);
            assert_eq!(violations(&sources).len(), count, "{path}");
        }
    }
}
