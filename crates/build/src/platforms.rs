//! The target platforms of a build, and the platforms whose programs this node can run.
//!
//! Foreign programs run through an emulator that the administrator has registered with the kernel's `binfmt_misc`. Shoal reads
//! the registrations and never changes them.

use std::{fs, path::Path};

use shoal_engine::image::{ParsePlatformError, Platform};

use crate::limits::{LimitError, PLATFORMS_MAX, check_count};

const BINFMT_MISC: &str = "/proc/sys/fs/binfmt_misc";

/// The ELF class (1 for 32 bits), byte order (1 for little-endian) and machine number of each platform.
const ELF_PLATFORMS: [(&str, u8, u8, u16); 10] = [
    ("linux/amd64", 2, 1, 62),
    ("linux/386", 1, 1, 3),
    ("linux/arm64", 2, 1, 183),
    ("linux/arm/v7", 1, 1, 40),
    ("linux/riscv64", 2, 1, 243),
    ("linux/ppc64le", 2, 1, 21),
    ("linux/ppc64", 2, 2, 21),
    ("linux/s390x", 2, 2, 22),
    ("linux/mips64le", 2, 1, 8),
    ("linux/loong64", 2, 1, 258),
];

#[derive(Debug, thiserror::Error)]
pub(crate) enum PlatformError {
    #[error("{0}: shoal builds images for linux only")]
    NotLinux(String),
    #[error(transparent)]
    Parse(#[from] ParsePlatformError),
    #[error(transparent)]
    Limit(#[from] LimitError),
}

/// The platforms whose programs a node can run.
#[derive(Debug, Clone)]
pub struct Machine {
    pub native: Platform,
    pub emulated: Vec<Platform>,
}

impl Machine {
    /// Describes this node.
    pub fn detect() -> Self {
        let native = Platform::host();
        let mut emulated = emulated(Path::new(BINFMT_MISC));
        emulated.retain(|platform| !platform.fits(&native));
        Self { native, emulated }
    }

    pub(crate) fn runs(&self, platform: &Platform) -> bool {
        // An emulator supports all variants of its architecture.
        let emulates = |emulated: &Platform| emulated.architecture == platform.architecture;
        platform.runs_on(&self.native) || self.emulated.iter().any(emulates)
    }
}

/// Parses a comma-separated list, and removes duplicates. An empty list selects `native`.
pub(crate) fn parse_list(text: &str, native: &Platform) -> Result<Vec<Platform>, PlatformError> {
    if text.is_empty() {
        return Ok(vec![native.clone()]);
    }
    let mut platforms = Vec::new();
    for word in text.split(',') {
        let platform = parse(word.trim())?;
        if !platforms.contains(&platform) {
            platforms.push(platform);
        }
        check_count(platforms.len(), PLATFORMS_MAX, "platforms")?;
    }
    Ok(platforms)
}

pub(crate) fn parse(text: &str) -> Result<Platform, PlatformError> {
    let platform: Platform = text.parse()?;
    if platform.os != "linux" {
        return Err(PlatformError::NotLinux(platform.to_string()));
    }
    Ok(platform)
}

/// Returns the platforms that have an emulator in the `binfmt_misc` file system at `directory`.
fn emulated(directory: &Path) -> Vec<Platform> {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    if read(&directory.join("status")).trim() != "enabled" {
        return Vec::new();
    }
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let handlers: Vec<String> = files.map(|file| read(&file.path())).collect();
    let handled = ELF_PLATFORMS.iter().filter(|(_, class, order, machine)| {
        let header = elf_header(*class, *order, *machine);
        handlers
            .iter()
            .any(|text| handles(text, &header) == Some(true))
    });
    handled.filter_map(|(name, ..)| name.parse().ok()).collect()
}

/// Returns the first bytes of an executable.
fn elf_header(class: u8, order: u8, machine: u16) -> Vec<u8> {
    const EXECUTABLE: u16 = 2;
    let mut header = vec![0x7f, b'E', b'L', b'F', class, order, 1];
    header.resize(16, 0);
    for field in [EXECUTABLE, machine] {
        header.extend(if order == 1 {
            field.to_le_bytes()
        } else {
            field.to_be_bytes()
        });
    }
    header
}

/// Whether a handler runs files that begin with `header` inside containers. That needs the flag `F`, with which the kernel keeps
/// the emulator open. Returns `None` if the text does not describe a handler that matches by content.
fn handles(handler: &str, header: &[u8]) -> Option<bool> {
    let field = |name: &str| handler.lines().find_map(|line| line.strip_prefix(name));
    let magic = hex::decode(field("magic ")?).ok()?;
    let mask = hex::decode(field("mask ").unwrap_or_default()).ok()?;
    let mask = mask.into_iter().chain(std::iter::repeat(0xff));
    let mut bytes = header.iter().zip(magic).zip(mask);
    let is_match = bytes.all(|((byte, magic), mask)| (byte ^ magic) & mask == 0);
    let is_usable = handler.starts_with("enabled") && field("flags:")?.contains('F');
    Some(is_match && is_usable && field("offset ")? == "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(platforms: &[Platform]) -> Vec<String> {
        platforms.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_enabled_emulators_that_work_in_containers_count() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        let handler = |name: &str, state: &str, flags: &str, start: &str, end: &str| {
            let text = format!(
                "{state}\ninterpreter /emulator\nflags: {flags}\noffset 0\nmagic 7f454c46{start}01000000000000000000{end}\n\
                 mask ffffffffffffff00fffffffffffffffffefeffff\n"
            );
            write(name, &text);
        };
        handler("aarch64", "enabled", "POF", "0201", "0200b700");
        handler("s390x", "enabled", "F", "0202", "00020016");
        handler("riscv64", "disabled", "F", "0201", "0200f300");
        handler("arm", "enabled", "OC", "0101", "02002800");
        write(
            "jar",
            "enabled\ninterpreter /java\nflags: F\nextension .jar\n",
        );
        write("status", "enabled\n");
        assert_eq!(
            names(&emulated(directory.path())),
            ["linux/arm64", "linux/s390x"]
        );
        write("status", "disabled\n");
        assert_eq!(emulated(directory.path()), []);
    }

    #[test]
    fn a_list_names_each_platform_once() {
        let native = "linux/riscv64".parse().unwrap();
        let list = |text: &str| parse_list(text, &native);
        assert_eq!(names(&list("").unwrap()), ["linux/riscv64"]);
        let both = list("arm64,linux/amd64, linux/aarch64").unwrap();
        assert_eq!(names(&both), ["linux/arm64", "linux/amd64"]);
        let many: Vec<_> = (1..=17).map(|n| format!("linux/arm/v{n}")).collect();
        for (text, expected) in [
            ("linux/amd64,windows/amd64", "for linux only"),
            ("linux/amd64,", "invalid platform"),
            (
                many.join(",").as_str(),
                "too many platforms: the limit is 16",
            ),
        ] {
            let error = list(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
