use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

fn input(terminal: &mut Terminal, json: &str) -> String {
    terminal.input(serde_json::from_str(json).unwrap())
}

/// Returns the first row after `output`, without a cursor.
fn row(output: &str) -> String {
    let mut terminal = Terminal::new([2, 60]);
    terminal.output(format!("\x1b[?25l{output}").as_bytes());
    terminal.update().unwrap().rows.remove(0).1
}

#[test]
fn output_stays_text() {
    assert_eq!(
        row("<b>&\x1b]0;<title>\x07\x1b[1;31m\"<i>\x1b[m é界"),
        "&lt;b&gt;&amp;<span class=\"f1 bold\">&quot;&lt;i&gt;</span> é界"
    );
}

#[test]
fn colors_become_the_classes_of_the_standard_palette() {
    for (attributes, classes) in [
        ("7", "fd bd"),
        ("7;32", "fd b2"),
        ("38;5;196", "f9"),
        ("48;5;232", "b0"),
        ("38;2;0;120;128", "f6"),
    ] {
        let expected = format!("<span class=\"{classes}\">x</span>");
        assert_eq!(row(&format!("\x1b[{attributes}mx")), expected);
    }
}

#[test]
fn only_changed_rows_are_sent() {
    let mut terminal = Terminal::new([5, 20]);
    terminal.output(b"one\r\ntwo");
    assert_eq!(terminal.update().unwrap().rows.len(), 5);
    assert!(terminal.update().is_none());
    terminal.output(b"!");
    let row = "two!<span class=\"cursor\"> </span>".to_owned();
    assert_eq!(terminal.update().unwrap().rows, [(1, row)]);
    input(&mut terminal, r#"{"resize":[3,20]}"#);
    assert_eq!(terminal.update().unwrap().height, 3);
}

#[test]
fn typing_leaves_the_scrollback() {
    let mut terminal = Terminal::new([2, 20]);
    terminal.output(b"1\r\n2\r\n3\r\n4");
    input(&mut terminal, r#"{"scroll":100}"#);
    assert_eq!(terminal.update().unwrap().rows[0].1, "1");
    assert_eq!(input(&mut terminal, r#"{"text":"é"}"#), "é");
    assert_eq!(terminal.update().unwrap().rows[0].1, "3");
}

#[test]
fn keys_are_encoded_as_by_xterm() {
    let mut terminal = Terminal::new([2, 20]);
    for (key, bytes) in [
        (r#""name":"Enter""#, "\r"),
        (r#""name":"c","control":true"#, "\x03"),
        (r#""name":"b","alt":true"#, "\x1bb"),
        (r#""name":"ArrowUp""#, "\x1b[A"),
        (r#""name":"ArrowLeft","control":true"#, "\x1b[1;5D"),
        (r#""name":"Delete""#, "\x1b[3~"),
        (r#""name":"Tab","shift":true"#, "\x1b[Z"),
        (r#""name":"@","control":true"#, ""),
        (r#""name":"CapsLock""#, ""),
    ] {
        assert_eq!(
            input(&mut terminal, &format!(r#"{{"key":{{{key}}}}}"#)),
            bytes
        );
    }
    terminal.output(b"\x1b[?1h");
    assert_eq!(
        input(&mut terminal, r#"{"key":{"name":"ArrowUp"}}"#),
        "\x1bOA"
    );
}

#[test]
fn pasted_text_cannot_end_a_bracketed_paste() {
    let mut terminal = Terminal::new([2, 20]);
    let paste = r#"{"paste":"a\r\n\u001b[201~\u0000b\n"}"#;
    assert_eq!(input(&mut terminal, paste), "a\r[201~b\r");
    terminal.output(b"\x1b[?2004h");
    assert_eq!(input(&mut terminal, paste), "\x1b[200~a\r[201~b\r\x1b[201~");
}

#[test]
fn the_cursor_position_is_reported_and_only_the_first_pid_counts() {
    let mut terminal = Terminal::new([5, 20]);
    let output = b"\x1b]7770;42\x07\r\nab\x1b[6n\x1b]7770;1\x07";
    assert_eq!(terminal.output(output), "\x1b[2;3R");
    assert_eq!(terminal.shell_pid(), Some(42));
}

#[test]
fn sizes_are_limited() {
    assert_eq!(Terminal::new([0, u16::MAX]).size(), [2, MAX_COLUMNS]);
}

#[test]
fn random_output_produces_no_markup_except_spans() {
    let pieces = "\x1b[ \x1b] \x1b ; ? 1 7 38;5; 250 1049 m h l H @ L P J r b \x07 \r \n \x08 < > \" 界 \u{301} x";
    let pieces: Vec<_> = pieces.split(' ').collect();
    let mut random = StdRng::seed_from_u64(72);
    let mut terminal = Terminal::new([4, 8]);
    for _ in 0..3000 {
        for _ in 0..8 {
            terminal.output(pieces[random.random_range(0..pieces.len())].as_bytes());
        }
        terminal.input(if random.random() {
            Input::Resize([random.random_range(0..6), random.random_range(0..12)])
        } else {
            Input::Scroll(random.random_range(-3..4))
        });
        for (_, row) in terminal.update().into_iter().flat_map(|update| update.rows) {
            let spans = row.matches("<span class=\"").count();
            assert_eq!(row.matches('<').count(), 2 * spans, "{row}");
            assert_eq!(row.matches('"').count(), 2 * spans, "{row}");
        }
    }
}
