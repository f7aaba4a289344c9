//! Parses `/proc/PID/mountinfo` (proc_pid_mountinfo(5)).
//!
//! procfs-core is not used, because it fails on paths that are not UTF-8 and decodes no escapes.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

pub(crate) struct Mount<'a> {
    /// The mounted file or directory, relative to its own filesystem.
    pub(crate) root: PathBuf,
    pub(crate) target: PathBuf,
    /// The type of the filesystem.
    pub(crate) kind: &'a [u8],
    /// The options of the filesystem, separated by commas.
    pub(crate) options: &'a [u8],
}

pub(crate) fn parse(mountinfo: &[u8]) -> impl Iterator<Item = Mount<'_>> {
    mountinfo.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(|byte| *byte == b' ').skip(3);
        let (root, target) = (unescaped(fields.next()?), unescaped(fields.next()?));
        // A hyphen ends the optional fields.
        fields.find(|field| *field == b"-")?;
        let (kind, options) = (fields.next()?, fields.nth(1)?);
        Some(Mount {
            root,
            target,
            kind,
            options,
        })
    })
}

/// Decodes the kernel's octal escapes in a path, such as those of spaces.
fn unescaped(field: &[u8]) -> PathBuf {
    let mut path = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&byte, after)) = rest.split_first() {
        let digits = after.get(..3).filter(|_| byte == b'\\');
        let code = digits.and_then(|digits| std::str::from_utf8(digits).ok());
        let code = code.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        path.push(code.unwrap_or(byte));
        rest = if code.is_some() { &after[3..] } else { after };
    }
    PathBuf::from(OsString::from_vec(path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    fn mount_points_are_parsed_from_the_kernel_format() {
        let text = b"36 35 98:0 /mnt1 /a\\040b/c rw,noatime master:1 - ext3 /dev/root rw\n\
                     37 35 98:0 / /\\134x rw - tmpfs none rw\n\
                     38 35 98:0 / /caf\xe9 rw - tmpfs  rw\n";
        let found: Vec<PathBuf> = parse(text).map(|mount| mount.target).collect();
        let found: Vec<_> = found
            .iter()
            .map(|path| path.as_os_str().as_bytes())
            .collect();
        assert_eq!(found, [&b"/a b/c"[..], b"/\\x", b"/caf\xe9"]);
    }
}
