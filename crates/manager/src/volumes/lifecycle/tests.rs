use std::{env, fmt::Write, fs};

use super::*;

pub(crate) const ACTIVITIES: [Activity; 8] = [
    Activity::Idle,
    Activity::Released,
    Activity::Missing,
    Activity::Copying,
    Activity::Switching,
    Activity::Staging,
    Activity::Replacing,
    Activity::Promoting,
];
pub(crate) const ACTIONS: [Action; 10] = [
    Action::Move,
    Action::Restore,
    Action::Convert,
    Action::Snapshot,
    Action::Backup,
    Action::Failover,
    Action::Merge,
    Action::Home,
    Action::Release,
    Action::Remove,
];

fn table() -> String {
    let header = ACTIONS.map(|action| format!("{action:?}").to_lowercase());
    let mut text = format!(
        "| Activity | {} |\n|---|{}",
        header.join(" | "),
        "---|".repeat(ACTIONS.len())
    );

    for activity in ACTIVITIES {
        let cells = ACTIONS.map(|action| match rule(activity, action) {
            Rule::Yes => "yes",
            Rule::No => "no",
            Rule::IfLost => "if lost",
            Rule::IfStalled => "if stalled",
        });
        write!(text, "\n| {activity:?} | {} |", cells.join(" | ")).unwrap();
    }
    text
}

#[test]
fn the_architecture_shows_the_current_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ARCHITECTURE.md");
    let page = fs::read_to_string(path).unwrap();
    let shown = page
        .split("\n\n")
        .find(|block| block.starts_with("| Activity |"))
        .unwrap();

    if env::var_os("SHOAL_UPDATE_DOCS").is_some() {
        fs::write(path, page.replace(shown, &table())).unwrap();
    } else {
        assert_eq!(shown, table(), "run this test with SHOAL_UPDATE_DOCS=1");
    }
}
