//! Adds the selected environment to the commands that messages recommend. Without it, a user who
//! copies `shoal deploy --rollback` after a failure in staging would roll back production.

use std::sync::OnceLock;

static FLAGS: OnceLock<String> = OnceLock::new();

pub(crate) fn set_flags(flags: String) {
    let _ = FLAGS.set(flags);
}

pub(crate) fn complete(text: &str) -> String {
    let mut text = text.to_owned();
    if let Some(flags) = FLAGS.get() {
        for command in ["shoal deploy", "shoal project"] {
            text = text.replace(command, &format!("{command} {flags}"));
        }
    }
    text
}
