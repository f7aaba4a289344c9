//! `COPY --chmod`: an octal mode, or a symbolic one as in chmod(1).

const ALL: u32 = 0o7777;
const EXECUTE: u32 = 0o111;

/// Applies `text` to a file's mode. Returns `None` if `text` is malformed.
pub(crate) fn chmod(text: &str, original: u32, is_directory: bool) -> Option<u32> {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        let mode = u32::from_str_radix(text, 8).ok();
        return mode.filter(|mode| *mode <= ALL);
    }
    let operators = ['+', '-', '='];
    let mut mode = original;
    for clause in text.split(',') {
        let (who, actions) = clause.split_at(clause.find(operators)?);
        let who = classes(who)?;
        let operands = actions.split(operators).skip(1);
        for (operator, letters) in actions.matches(operators).zip(operands) {
            let is_executable = is_directory || original & EXECUTE != 0;
            let bits = who & permissions(letters, mode, is_executable)?;
            mode = match operator {
                "+" => mode | bits,
                "-" => mode & !bits,
                _ => mode & !who | bits,
            };
        }
    }
    Some(mode)
}

/// The bits that `u`, `g` and `o` stand for. No umask applies.
fn classes(letters: &str) -> Option<u32> {
    let none = if letters.is_empty() { ALL } else { 0 };
    letters.chars().try_fold(none, |bits, letter| match letter {
        'u' => Some(bits | 0o4700),
        'g' => Some(bits | 0o2070),
        'o' => Some(bits | 0o1007),
        'a' => Some(ALL),
        _ => None,
    })
}

fn permissions(letters: &str, mode: u32, is_executable: bool) -> Option<u32> {
    letters.chars().try_fold(0, |bits, letter| {
        let more = match letter {
            'r' => 0o444,
            'w' => 0o222,
            'X' if !is_executable => 0,
            'x' | 'X' => EXECUTE,
            's' => 0o6000,
            't' => 0o1000,
            'u' => (mode >> 6 & 7) * 0o111,
            'g' => (mode >> 3 & 7) * 0o111,
            'o' => (mode & 7) * 0o111,
            _ => return None,
        };
        Some(bits | more)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_change_as_by_chmod() {
        for (text, before, after) in [
            ("0640", 0o755, 0o640),
            ("+x", 0o644, 0o755),
            ("u=rwX,go=rX", 0o600, 0o644),
            ("u=rwX,go=rX", 0o700, 0o755),
            ("g=u,o=", 0o644, 0o660),
            ("u+s-w", 0o755, 0o4555),
        ] {
            assert_eq!(chmod(text, before, false), Some(after), "{text}");
        }
        assert_eq!(chmod("a+X,+t", 0o666, true), Some(0o1777));
        for text in ["", "abc", "u", "u+z", "888", "17777", "+x,", "+7"] {
            assert_eq!(chmod(text, 0, false), None, "{text}");
        }
    }
}
