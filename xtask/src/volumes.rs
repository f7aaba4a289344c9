//! Checks the structure of the code that guards users' data. It reads formatted source as text.

use anyhow::bail;

use crate::sources::{Sources, read};

const LIFECYCLE: &str = "types/src/object/lifecycle.rs";
/// The parts of a volume's record that only [`LIFECYCLE`] may assign.
const GUARDED: [&str; 5] = [
    ".home",
    ".epoch",
    ".first_epoch",
    ".last_epoch",
    "volume.body",
];
/// The files that assign the epoch of a stack or of the cluster, each with that expression.
const OTHER_EPOCHS: &[(&str, &str)] = &[
    ("", "cluster.epoch"),
    ("", "stack.epoch"),
    ("manager/src/projects/follow/manual.rs", "following.epoch"),
    ("manager/src/projects/follow/plan.rs", "own.epoch"),
    ("manager/src/projects/settle/plan.rs", "own.epoch"),
    ("manager/src/recovery/import.rs", "source.epoch"),
    ("manager/src/projects/stack_record.rs", "own.epoch"),
    ("manager/src/projects/stacks/run.rs", "own.epoch"),
    ("state/src/state/apply/project.rs", "after.body.epoch"),
    ("state/src/state/migrate/records.rs", "body.epoch"),
];

pub(crate) fn check() -> anyhow::Result<()> {
    let mut sources = Sources::new();
    for directory in ["manager/src", "state/src", "types/src/object"] {
        read(directory, &mut sources)?;
    }

    let wrong = assignments(&sources);
    if !wrong.is_empty() {
        bail!("volumes:\n  {}", wrong.join("\n  "));
    }
    Ok(())
}

/// Describes each change of a home or an epoch outside the life cycle.
fn assignments(sources: &Sources) -> Vec<String> {
    let mut wrong = Vec::new();
    for (path, code) in sources.iter().filter(|(path, _)| *path != LIFECYCLE) {
        for place in code.lines().flat_map(changed_places) {
            let is_other = |(file, other): &(&str, &str)| path.starts_with(file) && place == *other;
            if GUARDED.iter().any(|end| place.ends_with(end)) && !OTHER_EPOCHS.iter().any(is_other)
            {
                wrong.push(format!(
                    "{path} changes {place}; use a transition of {LIFECYCLE}"
                ));
            }
        }
    }
    wrong
}

/// Returns the expressions that a line assigns, empties or borrows mutably.
fn changed_places(line: &str) -> Vec<&str> {
    let words: Vec<_> = line
        .split([' ', '(', ')', ',', ';'])
        .filter(|word| !word.is_empty())
        .collect();
    let is_tuple = line.trim_start().starts_with('(');

    let mut places = Vec::new();
    for (index, word) in words.iter().enumerate() {
        match *word {
            "=" if is_tuple => places.extend(&words[..index]),
            "=" | "+=" | "-=" => places.extend(words[..index].last()),
            "&mut" => places.extend(words.get(index + 1)),
            _ => places.extend(
                word.strip_suffix(".take")
                    .or_else(|| word.strip_suffix(".replace")),
            ),
        }
    }
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_a_home_or_epoch_are_found() {
        for (code, count) in [
            ("(body.home, body.epoch) = (a, b);", 2),
            ("edit(|v| v.body.last_epoch += 1)", 1),
            ("v.body.home.take();", 1),
            ("let same = v.body.home == other.home;", 0),
        ] {
            let sources = Sources::from([("a.rs".to_owned(), code.to_owned())]);
            assert_eq!(assignments(&sources).len(), count, "{code}");
        }
    }
}
