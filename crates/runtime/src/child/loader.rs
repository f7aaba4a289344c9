//! Explains why an existing file cannot be executed. The kernel's errors mislead: ENOENT can refer to the interpreter.

use std::fs::File;
use std::io::Read as _;

/// Enough bytes for the first line of a script, or for a program's headers with the name of its
/// loader.
const HEAD: u64 = 4096;
const ELF: &[u8] = b"\x7fELF";
const PT_INTERP: usize = 3;

/// `errno` is that of execve(2).
pub(super) fn explain_failure(path: &str, errno: i32) -> Option<String> {
    // These errors imply a regular file. Opening a FIFO would block.
    if !matches!(errno, libc::ENOENT | libc::ENOEXEC) {
        return None;
    }
    let mut head = Vec::new();
    let file = File::open(path).ok()?;
    file.take(HEAD).read_to_end(&mut head).ok()?;
    explain(&head, errno)
}

fn explain(head: &[u8], errno: i32) -> Option<String> {
    match errno {
        libc::ENOENT if head.starts_with(ELF) => Some(format!(
            "it needs the dynamic loader {:?}, which is not in the image: link it statically, or use the image it was built for",
            String::from_utf8_lossy(loader(head)?)
        )),
        libc::ENOENT => {
            let line = head
                .strip_prefix(b"#!")?
                .split(|byte| *byte == b'\n')
                .next()?;
            let mut words = line.split(|byte| b" \t".contains(byte));
            let name = String::from_utf8_lossy(words.find(|word| !word.is_empty())?);
            Some(if name.ends_with('\r') {
                "it has Windows line endings (CRLF): save it with LF".to_owned()
            } else {
                format!("its first line names the interpreter {name:?}, which is not in the image")
            })
        }
        libc::ENOEXEC if head.starts_with(ELF) => {
            let (built_for, here) = (architecture(number(head, 18, 2)?), std::env::consts::ARCH);
            (built_for != here)
                .then(|| format!("it is built for {built_for}, but this node is {here}"))
        }
        libc::ENOEXEC if head.starts_with("\u{feff}#!".as_bytes()) => {
            Some("it begins with a byte-order mark: save it without one".to_owned())
        }
        libc::ENOEXEC if !head.starts_with(b"#!") && !head.contains(&0) => {
            Some("a script needs a first line such as #!/bin/sh".to_owned())
        }
        _ => None,
    }
}

fn architecture(machine: usize) -> &'static str {
    match machine {
        3 => "x86",
        40 => "arm",
        62 => "x86_64",
        183 => "aarch64",
        243 => "riscv64",
        _ => "another architecture",
    }
}

/// Reads a little-endian number. All supported CPUs are little-endian.
fn number(bytes: &[u8], at: usize, length: usize) -> Option<usize> {
    let digits = bytes.get(at..)?.get(..length)?.iter().rev();
    Some(digits.fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

/// The name in the header `PT_INTERP` (elf(5)).
fn loader(head: &[u8]) -> Option<&[u8]> {
    let (word, table, sizes) = match head.get(4)? {
        1 => (4, 28, 42),
        _ => (8, 32, 54),
    };
    let (size, count) = (number(head, sizes, 2)?, number(head, sizes + 2, 2)?);
    let headers = head.get(number(head, table, word)?..)?.chunks(size.max(1));
    let mut headers = headers.take(count);
    let header = headers.find(|header| number(header, 0, 4) == Some(PT_INTERP))?;
    let name = head.get(number(header, word, word)?..)?;
    name.split(|byte| *byte == 0).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(machine: u8) -> Vec<u8> {
        let mut head = vec![0; 176];
        head[..5].copy_from_slice(b"\x7fELF\x02");
        for (at, byte) in [
            (18, machine),
            (32, 64),
            (54, 56),
            (56, 2),
            (120, 3),
            (128, 176),
        ] {
            head[at] = byte;
        }
        head.extend(b"/lib/ld.so\0");
        head
    }

    #[test]
    fn the_runtime_explains_why_a_program_cannot_be_executed() {
        for (head, errno, expected) in [
            (&b"#!/bin/sh\r\necho\r\n"[..], libc::ENOENT, "CRLF"),
            (b"#! /bin/bash -e\r\n", libc::ENOENT, "\"/bin/bash\""),
            (b"echo\n", libc::ENOEXEC, "#!/bin/sh"),
            (b"\xef\xbb\xbf#!/bin/sh\n", libc::ENOEXEC, "byte-order mark"),
            (&program(62), libc::ENOENT, "\"/lib/ld.so\""),
            (&program(243), libc::ENOEXEC, "built for riscv64"),
        ] {
            let said = explain(head, errno).unwrap_or_default();
            assert!(said.contains(expected), "{expected}: {said}");
        }
        assert_eq!(explain(b"#!/bin/sh\n", libc::EACCES), None);
    }

    #[test]
    fn a_malformed_executable_gets_no_misleading_error_hint() {
        for length in 0..176 {
            assert_eq!(explain(&program(62)[..length], libc::ENOENT), None);
        }
        let mut far = program(62);
        far[32..40].fill(0xff);
        assert_eq!(explain(&far, libc::ENOENT), None);
    }
}
