//! Parses signal names (moby `signal.ParseSignal`), and finds out whether a process handles a signal.

use nix::sys::signal::Signal;

/// Parses a signal such as `SIGTERM`, `term`, `15` or `RTMIN+3`. Returns `None` if it is invalid.
pub fn number(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse::<i32>() {
        return (1..=64).contains(&number).then_some(number);
    }
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    // The C library reserves the first two real-time signals; see signal(7).
    if let Some(offset) = name.strip_prefix("RTMIN") {
        return offset_of(offset, '+').map(|n| 34 + n).filter(|n| *n <= 64);
    }
    if let Some(offset) = name.strip_prefix("RTMAX") {
        return offset_of(offset, '-').map(|n| 64 - n).filter(|n| *n >= 34);
    }
    format!("SIG{name}")
        .parse::<Signal>()
        .ok()
        .map(|signal| signal as i32)
}

/// Returns whether the process has a handler for `signal`, or blocks it to wait for it, as an init does.
pub(crate) fn is_handled(pid: u32, signal: i32) -> bool {
    let read = |file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    // During that wait, the kernel shows the signals as unblocked.
    let waits = || read("syscall").starts_with(&format!("{} ", nix::libc::SYS_rt_sigtimedwait));
    handles(&read("status"), signal) || waits()
}

fn handles(status: &str, signal: i32) -> bool {
    let masks = status.lines().filter_map(|line| {
        let mask = line
            .strip_prefix("SigCgt:")
            .or_else(|| line.strip_prefix("SigBlk:"))?;
        u64::from_str_radix(mask.trim(), 16).ok()
    });
    (1..=64).contains(&signal) && masks.fold(0, |all, mask| all | mask) >> (signal - 1) & 1 == 1
}

fn offset_of(text: &str, sign: char) -> Option<i32> {
    if text.is_empty() {
        Some(0)
    } else {
        text.strip_prefix(sign)?.parse().ok().filter(|n| *n >= 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caught_or_awaited_signal_is_handled_but_an_ignored_one_is_not() {
        let status =
            "SigBlk:\t0000000000000001\nSigIgn:\t0000000000000002\nSigCgt:\t0000000000004000\n";
        assert_eq!(
            [1, 2, 3, 15].map(|signal| handles(status, signal)),
            [true, false, false, true]
        );
    }

    #[test]
    fn signals_are_found_by_name_and_number() {
        for (text, expected) in [
            ("SIGTERM", Some(15)),
            ("term", Some(15)),
            ("9", Some(9)),
            ("SIGRTMIN+3", Some(37)),
            ("RTMAX-1", Some(63)),
            ("RTMIN", Some(34)),
            ("0", None),
            ("65", None),
            ("RTMIN+99", None),
            ("SIGNOPE", None),
            ("", None),
        ] {
            assert_eq!(number(text), expected, "{text}");
        }
    }
}
