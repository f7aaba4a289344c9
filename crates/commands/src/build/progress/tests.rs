use proptest::prelude::*;
use shoal_buildkit::messages::{Timestamp, Vertex, VertexLog};
use shoal_project::text::tabs;

use super::{screen::frame, *};

fn step(name: &str, end: Option<&str>) -> StatusResponse {
    let vertex = Vertex {
        digest: name.to_owned(),
        name: name.to_owned(),
        started: Some(Timestamp::default()),
        completed: end.map(|_| Timestamp::default()),
        cached: end == Some("cached"),
        error: end.filter(|end| *end != "cached").unwrap_or("").to_owned(),
    };
    StatusResponse {
        vertexes: vec![vertex],
        ..StatusResponse::default()
    }
}

fn said(name: &str, text: &str) -> StatusResponse {
    let log = VertexLog {
        vertex: name.to_owned(),
        text: text.to_owned().into(),
        ..VertexLog::default()
    };
    StatusResponse {
        logs: vec![log],
        ..StatusResponse::default()
    }
}

/// One message a second; the steps, and their plain text.
fn after(messages: Vec<StatusResponse>) -> (Steps, String) {
    let (mut steps, mut plain, mut text) = (Steps::default(), Plain::default(), String::new());
    for (second, message) in (0..).zip(messages) {
        let changes = steps.take(message, Duration::from_secs(second));
        text.push_str(&plain.text(&steps, &changes));
    }
    (steps, text)
}

#[test]
fn steps_side_by_side_are_named_at_each_turn_and_a_failure_repeats_its_output() {
    let (steps, text) = after(vec![
        step("a", Some("cached")),
        step("b", None),
        step("c", None),
        said("b", "1%\r\x1b[1;31mha"),
        said("b", "lf\x1b[0m\r\nbell\x07"),
        step("b", Some("exit code: 3")),
        step("c", Some("context canceled")),
    ]);
    assert_eq!(
        text,
        "#1 a\n#1 CACHED\n\n#2 b\n\n#3 c\n\n#2 b\n#2 half\n#2 bell\\x07\n#2 ERROR: exit code: 3\n\n#3 c\n#3 CANCELED\n"
    );
    assert_eq!(steps.summary(), "------\n > b:\nhalf\nbell\\x07\n------\n");
}

#[test]
fn a_low_terminal_shows_what_runs() {
    let (steps, _) = after(vec![
        step("first", Some("")),
        step("second", Some("cached")),
        step("a step with a long name", None),
        said("a step with a long name", "1\n2\n3\n"),
    ]);
    let at = |rows| frame(&steps, Duration::from_secs(5), (25, rows), None);
    assert_eq!(
        at(7),
        [
            "[+] Building 5.0s (2/3)",
            " => CACHED second   0.0s",
            " => a step with a … 3.0s",
            " => => # 1",
            " => => # 2",
            " => => # 3",
        ]
    );
    assert_eq!(at(4)[1..], [" => a step with a … 3.0s", " => => # 3"]);
}

proptest! {
    #[test]
    fn a_picture_neither_wraps_nor_scrolls(
        all in prop::collection::vec((".{1,30}", "(.|\n|\t|\x1b\\[){0,60}", any::<bool>()), 0..12),
        columns in 2..100_usize,
        rows in 2..30_usize,
    ) {
        let messages = all.iter().flat_map(|(name, output, ends)| {
            [step(name, None), said(name, output), step(name, ends.then_some(""))]
        });
        let (steps, _) = after(messages.collect());
        let lines = frame(&steps, Duration::from_secs(100), (columns, rows), None);
        prop_assert!(lines.len() < rows);
        for line in lines {
            prop_assert!(tabs::width(&line) < columns && !line.contains(char::is_control), "{line:?}");
        }
    }
}
