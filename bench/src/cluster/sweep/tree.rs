//! The program's commands, as `shoal manual` lists them.

use std::collections::BTreeSet;

use super::{
    step::{Step, Target},
    steps::OMITTED,
};

/// Returns the commands without subcommands, except for other names of the same command.
pub(super) fn leaves(manual: &str) -> BTreeSet<&str> {
    let sections = manual.split("\n## shoal ").skip(1);
    let sections: Vec<_> = sections.filter_map(|text| text.split_once('\n')).collect();
    let is_group = |name: &str| {
        let prefix = format!("{name} ");
        sections.iter().any(|(other, _)| other.starts_with(&prefix))
    };

    sections
        .iter()
        .filter(|(name, text)| !is_group(name) && !text.trim_start().starts_with("Same as "))
        .map(|(name, _)| *name)
        .collect()
}

/// Returns the commands that have neither a step nor a reason to be omitted.
pub(super) fn uncovered<'a>(leaves: &BTreeSet<&'a str>, steps: &[Step]) -> Vec<&'a str> {
    let covered: BTreeSet<&str> = covered(steps).collect();
    let leaves = leaves.iter().copied();
    leaves.filter(|name| !covered.contains(name)).collect()
}

fn covered(steps: &[Step]) -> impl Iterator<Item = &'static str> {
    let run = steps.iter().filter_map(|step| match step.target {
        Target::Command(name) => Some(name),
        Target::Page(_) | Target::Stream(_) => None,
    });
    run.chain(OMITTED.iter().map(|(name, _)| *name))
}

#[cfg(test)]
mod tests {
    use super::{
        super::{step::command, steps},
        *,
    };

    const REFERENCE: &str = include_str!("../../../../docs/reference.md");
    const LOCATIONS: &str = include_str!("../../../../crates/web/src/location.rs");

    /// Returns the path of each variant of the web page's `View`.
    fn views() -> BTreeSet<String> {
        let (_, rest) = LOCATIONS.split_once("enum View {").unwrap();
        let variants = rest.split_once('}').unwrap().0.split_terminator(",\n");
        let path = |variant: &str| match variant.split_once("serialize = \"") {
            Some((_, rest)) => rest.split_once('"').unwrap().0.to_owned(),
            None => variant.split_whitespace().last().unwrap().to_lowercase(),
        };
        variants.map(path).collect()
    }

    #[test]
    fn a_new_command_is_uncovered_but_its_group_and_its_other_name_are_not() {
        let manual = "# Commands\n\n## shoal\n\n## shoal pod\n\nManage pods\n\n\
            ## shoal pod ls\n\nList\n\n## shoal pod rm\n\nRemove\n\n\
            ## shoal pods\n\nSame as `shoal pod ls`.\n";
        let steps = [command("pod ls", "")];
        assert_eq!(uncovered(&leaves(manual), &steps), ["pod rm"]);
    }

    #[test]
    fn each_command_of_the_reference_has_a_step_or_a_reason() {
        let steps = steps::all();
        let (leaves, covered) = (leaves(REFERENCE), covered(&steps).collect());
        let differences: Vec<_> = leaves.symmetric_difference(&covered).collect();
        assert!(
            differences.is_empty(),
            "update sweep/steps: {differences:?}"
        );
    }

    #[test]
    fn no_omitted_command_has_a_step() {
        let steps = steps::all();
        for (name, _) in OMITTED {
            let has_step = steps
                .iter()
                .any(|step| step.target == Target::Command(name));
            assert!(!has_step, "{name}");
        }
    }

    #[test]
    fn each_view_of_the_web_page_has_a_step() {
        let pages = steps::all()
            .into_iter()
            .filter_map(|step| match step.target {
                Target::Page(path) => Some(path.to_owned()),
                Target::Command(_) | Target::Stream(_) => None,
            });
        assert_eq!(pages.collect::<BTreeSet<_>>(), views());
    }
}
