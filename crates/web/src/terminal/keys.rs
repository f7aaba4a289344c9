//! Translates key presses and pasted text into the bytes that an xterm sends.

use serde::Deserialize;

/// A key press. `name` is the `key` of the browser's keyboard event.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Key {
    pub(crate) name: String,
    pub(crate) control: bool,
    pub(crate) alt: bool,
    pub(crate) shift: bool,
}

impl Key {
    /// Returns an empty string for a key that sends nothing.
    pub(super) fn encode(&self, application_cursor: bool) -> String {
        let modifiers =
            1 + u8::from(self.shift) + 2 * u8::from(self.alt) + 4 * u8::from(self.control);
        let letter = |letter: char, is_application: bool| match modifiers {
            1 if is_application => format!("\x1bO{letter}"),
            1 => format!("\x1b[{letter}"),
            _ => format!("\x1b[1;{modifiers}{letter}"),
        };
        let number = |number: u8| match modifiers {
            1 => format!("\x1b[{number}~"),
            _ => format!("\x1b[{number};{modifiers}~"),
        };
        match self.name.as_str() {
            "ArrowUp" => letter('A', application_cursor),
            "ArrowDown" => letter('B', application_cursor),
            "ArrowRight" => letter('C', application_cursor),
            "ArrowLeft" => letter('D', application_cursor),
            "End" => letter('F', application_cursor),
            "Home" => letter('H', application_cursor),
            "F1" => letter('P', true),
            "F2" => letter('Q', true),
            "F3" => letter('R', true),
            "F4" => letter('S', true),
            "Insert" => number(2),
            "Delete" => number(3),
            "PageUp" => number(5),
            "PageDown" => number(6),
            "F5" => number(15),
            "F6" => number(17),
            "F7" => number(18),
            "F8" => number(19),
            "F9" => number(20),
            "F10" => number(21),
            "Tab" if self.shift => "\x1b[Z".to_owned(),
            _ => match self.character() {
                Some(character) if self.alt => format!("\x1b{character}"),
                Some(character) => character.to_string(),
                None => String::new(),
            },
        }
    }

    fn character(&self) -> Option<char> {
        match (self.name.as_str(), self.name.as_bytes()) {
            ("Enter", _) => Some('\r'),
            ("Tab", _) => Some('\t'),
            ("Escape", _) => Some('\x1b'),
            ("Backspace", _) => Some('\x7f'),
            (_, &[byte @ (b'A'..=b'_' | b'a'..=b'z')]) if self.control => {
                Some(char::from(byte & 0x1f))
            }
            (_, &[byte @ b' '..=b'~']) if !self.control => Some(char::from(byte)),
            _ => None,
        }
    }
}

/// Converts line endings and removes other control characters except tabs, so that pasted text cannot end a bracketed paste.
pub(super) fn plain(text: &str) -> String {
    let mut text = text.replace("\r\n", "\r").replace('\n', "\r");
    text.retain(|c| !c.is_control() || matches!(c, '\r' | '\t'));
    text
}
