//! Parses and matches platforms by the rules of `containerd/platforms`.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The platform that an image runs on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform {
    #[serde(default)]
    pub architecture: String,
    #[serde(default)]
    pub os: String,
    #[serde(
        rename = "os.version",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    pub os_version: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

/// Names that are parsed as an operating system when they appear alone.
const SYSTEMS: [&str; 6] = ["linux", "windows", "darwin", "macos", "freebsd", "wasi"];

/// Normalised names that are parsed as an architecture when they appear alone.
const ARCHITECTURES: [&str; 15] = [
    "386", "amd64", "arm", "arm64", "loong64", "mips", "mips64", "mips64le", "mipsle", "ppc64",
    "ppc64le", "riscv64", "s390x", "sparc64", "wasm",
];

/// The text is not a valid platform.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParsePlatformError {
    #[error("invalid platform {0:?}: expected os[/arch[/variant]], such as linux/amd64")]
    Form(String),
    /// This is Docker's message, followed by a hint.
    #[error(
        "{0:?}: unknown operating system or architecture: invalid argument; use a platform such as linux/amd64 or linux/arm64"
    )]
    Word(String),
}

impl Platform {
    /// Returns the platform of this machine.
    pub fn host() -> Self {
        let (architecture, variant) = host_architecture();
        Self {
            architecture: architecture.to_owned(),
            os: "linux".to_owned(),
            os_version: None,
            variant: variant.map(str::to_owned),
        }
    }

    /// Returns the platform with aliases replaced by the names that Go uses, such as `amd64` for `x86_64`.
    fn normalised(&self) -> Self {
        let (architecture, variant) = (
            self.architecture.to_ascii_lowercase(),
            self.variant.as_deref().unwrap_or("").to_ascii_lowercase(),
        );
        let variant = if variant.starts_with(|c: char| c.is_ascii_digit()) {
            format!("v{variant}")
        } else {
            variant
        };
        let (architecture, variant) = match (architecture.as_str(), variant.as_str()) {
            ("x86_64" | "x86-64" | "amd64", "v1") => ("amd64", ""),
            ("x86_64" | "x86-64", variant) => ("amd64", variant),
            ("i386" | "i486" | "i586" | "i686", _) => ("386", ""),
            ("aarch64" | "arm64", "v8" | "") => ("arm64", ""),
            ("aarch64", variant) => ("arm64", variant),
            ("armhf" | "armv7l", _) | ("arm", "") => ("arm", "v7"),
            ("armel" | "armv6l", _) => ("arm", "v6"),
            (architecture, variant) => (architecture, variant),
        };
        let os = self.os.to_ascii_lowercase();
        Self {
            architecture: architecture.to_owned(),
            os: if os == "macos" {
                "darwin".to_owned()
            } else {
                os
            },
            os_version: self.os_version.clone(),
            variant: (!variant.is_empty()).then(|| variant.to_owned()),
        }
    }

    /// Whether an image for `self` satisfies a request for `wanted`.
    pub fn fits(&self, wanted: &Self) -> bool {
        self.rank(wanted) >= Some(50)
    }

    /// Whether programs for `self` run on `machine`, including through backward compatibility.
    pub fn runs_on(&self, machine: &Self) -> bool {
        self.rank(machine).is_some()
    }

    /// Ranks an image for `self` against `wanted`, or returns `None` if it cannot run there.
    /// Baseline builds rank above those for newer CPUs, because they are the most tested, and
    /// 32-bit builds rank last.
    pub(crate) fn rank(&self, wanted: &Self) -> Option<u32> {
        let (image, wanted) = (self.normalised(), wanted.normalised());
        if image.os != wanted.os {
            return None;
        }
        let (has, asked) = (image.variant.as_deref(), wanted.variant.as_deref());
        if image.architecture == wanted.architecture && has == asked {
            return Some(100);
        }
        let generation = |variant: Option<&str>| -> Option<u32> {
            variant.map_or(Some(0), |text| text.strip_prefix('v')?.parse().ok())
        };
        match (wanted.architecture.as_str(), image.architecture.as_str()) {
            ("amd64", "amd64") => {
                let (has, asked) = (generation(has)?, generation(asked)?);
                let is_older = has <= asked;
                (is_older || asked == 0 && amd64_supports(has))
                    .then_some(50 + has * u32::from(is_older))
            }
            ("amd64", "386") => Some(1),
            // 64-bit ARM also runs 32-bit ARM programs.
            ("arm64", "arm") => generation(has).filter(|has| *has <= 8),
            ("arm", "arm") => generation(has).filter(|has| Some(*has) <= generation(asked)),
            ("arm64", "arm64") => {
                (asked.is_some() && generation(has) <= generation(asked)).then_some(50)
            }
            (a, b) if a == b && (has.is_none() || asked.is_none()) => Some(50),
            _ => None,
        }
    }
}

/// A single word is parsed as an architecture or an operating system, as in `--platform arm64`.
impl FromStr for Platform {
    type Err = ParsePlatformError;

    fn from_str(text: &str) -> Result<Self, ParsePlatformError> {
        let is_word = |word: &str| {
            let fits = |b: u8| b.is_ascii_alphanumeric() || b"_-.".contains(&b);
            word.starts_with(|c: char| c.is_ascii_alphanumeric()) && word.bytes().all(fits)
        };
        let words: Vec<&str> = text.split('/').collect();
        if words.len() > 3 || !words.iter().all(|word| is_word(word)) {
            return Err(ParsePlatformError::Form(text.to_owned()));
        }
        let host = Self::host();
        let of = |os: &str, architecture: &str, variant: Option<&&str>| Self {
            architecture: architecture.to_owned(),
            os: os.to_owned(),
            os_version: None,
            variant: variant.map(|&variant| variant.to_owned()),
        };
        let found = match words.as_slice() {
            [os] if SYSTEMS.contains(&os.to_ascii_lowercase().as_str()) => Self {
                os: (*os).to_owned(),
                ..host
            },
            [architecture] => {
                let found = of("linux", architecture, None);
                if !ARCHITECTURES.contains(&&*found.normalised().architecture) {
                    return Err(ParsePlatformError::Word(text.to_owned()));
                }
                found
            }
            [os, architecture, rest @ ..] => of(os, architecture, rest.first()),
            [] => return Err(ParsePlatformError::Form(text.to_owned())),
        };
        Ok(found.normalised())
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match &self.variant {
            Some(variant) => write!(f, "/{variant}"),
            None => Ok(()),
        }
    }
}

#[cfg(target_arch = "x86_64")]
fn amd64_supports(generation: u32) -> bool {
    match generation {
        0 | 1 => true,
        2 => std::arch::is_x86_feature_detected!("sse4.2"),
        3 => std::arch::is_x86_feature_detected!("avx2"),
        4 => std::arch::is_x86_feature_detected!("avx512f"),
        _ => false,
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn amd64_supports(generation: u32) -> bool {
    generation < 2
}

/// Returns this machine's architecture and variant, with Go's names.
pub(crate) fn host_architecture() -> (&'static str, Option<&'static str>) {
    match std::env::consts::ARCH {
        "x86_64" => ("amd64", None),
        "aarch64" => ("arm64", Some("v8")),
        "arm" => ("arm", Some("v7")),
        "x86" => ("386", None),
        "powerpc64" => ("ppc64le", None),
        other => (other, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platform_aliases_are_parsed() {
        let read = |text: &str| {
            text.parse::<Platform>()
                .map(|platform| platform.to_string())
        };
        for (text, want) in [
            ("linux/x86_64", "linux/amd64"),
            ("Linux/AMD64", "linux/amd64"),
            ("linux/aarch64", "linux/arm64"),
            ("arm64", "linux/arm64"),
            ("linux/arm64/v8", "linux/arm64"),
            ("linux/armhf", "linux/arm/v7"),
            ("linux/arm/6", "linux/arm/v6"),
            ("i386", "linux/386"),
            ("windows/amd64", "windows/amd64"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(want), "{text}");
        }
        let host = Platform::host().normalised().to_string();
        assert_eq!(read("linux"), Ok(host));
        for text in [
            "",
            "/",
            "linux/",
            "a/b/c/d",
            "linux/am d64",
            "linux/../x",
            "foo",
        ] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_image_with_the_closest_platform_is_preferred() {
        let rank = |image: &str, wanted: &str| {
            let (image, wanted): (Platform, Platform) =
                (image.parse().unwrap(), wanted.parse().unwrap());
            image.rank(&wanted)
        };
        assert!(rank("linux/amd64", "linux/amd64") > rank("linux/386", "linux/amd64"));
        assert!(rank("linux/386", "linux/amd64").is_some());
        assert_eq!(rank("linux/amd64", "linux/386"), None);
        assert_eq!(rank("windows/amd64", "linux/amd64"), None);
        assert!(rank("linux/arm64", "linux/arm64/v8") > rank("linux/arm/v7", "linux/arm64"));
        assert!(rank("linux/arm/v7", "linux/arm64") > rank("linux/arm/v6", "linux/arm64"));
        assert!(rank("linux/arm/v6", "linux/arm/v7").is_some());
        assert_eq!(rank("linux/arm/v7", "linux/arm/v6"), None);
        assert!(rank("linux/amd64/v2", "linux/amd64/v3") > rank("linux/amd64", "linux/amd64/v3"));
        assert_eq!(rank("linux/amd64/v3", "linux/amd64/v2"), None);
        assert!(rank("linux/ppc64le", "linux/ppc64le/power9").is_some());
    }
}
