use jiff::Timestamp;
use proptest::prelude::*;
use serde_json::json;
use shoal_api_types::wire::{Overview, OverviewTable};
use shoal_project::text::tabs;

use super::{
    keys::{Key, decode},
    model::{Action, Model},
    render::render,
    rows::Target,
};
use crate::json::typed;

const HOSTILE: &str = "a\x1b[2J\n日本語の名前はとても長いです日本語の名前はとても長いです";

fn overview(services: &[&str], total: u64) -> Overview {
    let service = |name: &&str| json!({"ID": name, "Name": name, "Image": "shop:1", "Condition": "healthy", "RunningTasks": 2, "DesiredTasks": 2});
    typed(json!({
        "Total": total,
        "Services": services.iter().map(service).collect::<Vec<_>>(),
        "Stacks": [{"Name": HOSTILE}],
        "Nodes": [{"ID": "n", "Hostname": HOSTILE}],
        "Tasks": [{"ID": "t", "Name": "web.1", "State": "running", "ContainerID": "c", "Error": HOSTILE}],
        "Problems": [{"Object": "db", "Service": "db", "Severity": "critical", "Message": HOSTILE}],
    }))
}

fn press(model: &mut Model, keys: &str) -> Option<Action> {
    let keys = decode(keys.as_bytes()).into_iter();
    keys.fold(None, |_, key| model.press(key))
}

#[test]
fn escape_sequences_are_told_from_the_escape_key() {
    let keys = decode("\x1b[A\x1bOB\x1b[6~\x1b[1;5Qé\x1b".as_bytes());
    assert_eq!(
        keys,
        [
            Key::Up,
            Key::Down,
            Key::PageDown,
            Key::Char('é'),
            Key::Escape
        ]
    );
}

#[test]
fn keys_open_tasks_logs_and_a_shell_and_return() {
    let mut model = Model::new(80, 24);
    model.receive(overview(&["api", "web"], 2));
    assert_eq!(
        render(&model, Timestamp::UNIX_EPOCH)[6].text,
        "web      healthy  2/2    -    -       shop:1"
    );
    press(&mut model, "j\r");
    assert_eq!(
        (model.query().tables[0], &*model.query().service),
        (OverviewTable::Tasks, "web")
    );
    assert_eq!(press(&mut model, "s"), None, "the tasks have not arrived");

    model.receive(overview(&[], 1));
    let task = Target::Task {
        id: "t".to_owned(),
        container: "c".to_owned(),
    };
    assert_eq!(press(&mut model, "s"), Some(Action::Shell(task.clone())));
    assert_eq!(press(&mut model, "l"), Some(Action::FollowLogs(task)));
    let logs = model.logs.as_mut().unwrap();
    logs.push("a=b,com.docker.swarm.task.id=0123456789 \x1b[32mok\x1b[0m\x1b[2J\n");
    assert_eq!(
        render(&model, Timestamp::UNIX_EPOCH)[1].text,
        "012345 | ok\\x1b[2J"
    );

    press(&mut model, "\x1b\x1b");
    assert_eq!(
        (model.list.table, model.list.cursor),
        (OverviewTable::Services, 1)
    );
    assert_eq!(press(&mut model, "/q"), None);
    assert_eq!(model.query().search, "q");
    assert_eq!(press(&mut model, "\rq"), Some(Action::Quit));
}

#[test]
fn the_cursor_follows_its_row_and_requests_the_next_page() {
    let mut model = Model::new(80, 10);
    model.receive(overview(&["api", "web"], 5));
    model.receive(overview(&["web", "api"], 5));
    assert_eq!(
        press(&mut model, "s"),
        Some(Action::Shell(Target::Service("api".to_owned())))
    );
    press(&mut model, "G");
    assert_eq!((model.query().offset, model.query().limit), (4, 2));
    model.receive(overview(&[], 1));
    assert_eq!(model.query().offset, 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_screen_fits_its_terminal_and_moves_no_cursor(
        width in 1..120_usize,
        height in 1..40_usize,
        keys in "[1-5jkgGtlso/ \r\t\x1b]{0,12}",
    ) {
        let mut model = Model::new(width, height);
        for key in decode(keys.as_bytes()) {
            model.receive(overview(&[HOSTILE, "web"], 50));
            model.press(key);
            if let Some(logs) = &mut model.logs {
                logs.push(HOSTILE);
            }
            let lines = render(&model, Timestamp::UNIX_EPOCH);
            prop_assert_eq!(lines.len(), height);
            for line in lines {
                prop_assert!(tabs::width(&line.text) <= width && !line.text.contains(char::is_control));
            }
        }
    }
}
