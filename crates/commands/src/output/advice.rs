//! Adds the selected environment to the commands that messages recommend. Without it, a user who
//! copies `shoal deploy --rollback` after a failure in staging would roll back production.

use std::sync::OnceLock;

static FLAGS: OnceLock<String> = OnceLock::new();

/// Each flag has a space before it.
pub(crate) fn set_flags(flags: String) {
    let _ = FLAGS.set(flags);
}

pub(crate) fn complete(text: &str) -> String {
    insert(text, FLAGS.get().map_or("", String::as_str))
}

fn insert(text: &str, flags: &str) -> String {
    let lines = text.split_inclusive('\n').map(|line| {
        let mut line = line.to_owned();
        // A task's output is quoted, and some commands already select their project.
        if !line.starts_with("  | ") && !line.contains(" -p ") {
            for command in ["shoal deploy", "shoal project"] {
                line = line.replace(command, &format!("{command}{flags}"));
            }
        }
        line
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_recommended_commands_get_the_flags() {
        assert_eq!(
            super::insert("  | shoal deploy\nRun shoal deploy --rollback", " --env a"),
            "  | shoal deploy\nRun shoal deploy --env a --rollback"
        );
    }
}
