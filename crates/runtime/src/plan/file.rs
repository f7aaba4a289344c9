//! Secrets and configs: files that exist only in the container.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::error::InvalidSpec;

/// A read-only file in a container, on a tmpfs that no other process sees. It is never written to disk, is not swapped if the
/// kernel supports `noswap` (Linux 6.4), and is removed with the container. It hides a file of the same path in the image or
/// in a mount.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// Omits the content, which may be a secret.
#[debug("ContainerFile({target:?}, {uid}:{gid}, {mode:o}, {} bytes)", data.len())]
pub struct ContainerFile {
    /// Absolute path in the container.
    pub target: String,
    /// The file's owner.
    pub uid: u32,
    /// The file's group.
    pub gid: u32,
    /// Permission bits, at most 07777.
    pub mode: u32,
    /// The content.
    #[serde(serialize_with = "encode", deserialize_with = "decode")]
    pub data: Vec<u8>,
}

pub(super) fn check(file: &ContainerFile) -> Result<(), InvalidSpec> {
    let invalid = |why| InvalidSpec::invalid("files", format!("{}: {why}", file.target));
    let named = file.target.trim_end_matches('/').rsplit('/').next();
    if !file.target.starts_with('/') || named.is_none_or(|name| matches!(name, "" | "." | "..")) {
        return Err(invalid("the target must be the absolute path of a file"));
    }
    if file.target.contains('\0') {
        return Err(invalid("contains a NUL character"));
    }
    if file.mode > 0o7777 {
        return Err(invalid("the mode must be at most 07777"));
    }
    // The kernel treats the largest ID as "leave unchanged".
    if file.uid == u32::MAX || file.gid == u32::MAX {
        return Err(invalid("4294967295 is not a valid user or group ID"));
    }
    Ok(())
}

fn encode<S: Serializer>(data: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(data))
}

fn decode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
    STANDARD.decode(text.as_bytes()).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(target: &str) -> ContainerFile {
        ContainerFile {
            target: target.to_owned(),
            uid: 1,
            gid: 2,
            mode: 0o440,
            data: b"do not show me".to_vec(),
        }
    }

    #[test]
    fn debug_formatting_does_not_reveal_the_content_of_a_secret_file() {
        let text = format!("{:?}", file("/run/secrets/a"));
        assert!(
            text.contains("14 bytes") && !text.contains("100, 111"),
            "{text}"
        );
    }

    #[test]
    fn the_runtime_validates_files_before_injecting_them_into_a_container() {
        assert!(check(&file("/a/b")).is_ok());
        for target in ["", "a", "/", "/a/..", "/a/.", "/a\0b"] {
            assert!(check(&file(target)).is_err(), "{target:?}");
        }
        let loose = ContainerFile {
            mode: 0o10_000,
            ..file("/a")
        };
        assert!(check(&loose).is_err());
        let nobody = ContainerFile {
            uid: u32::MAX,
            ..file("/a")
        };
        assert!(check(&nobody).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_file_contents_survive_json_serialization(data: Vec<u8>) {
            let sent = ContainerFile { data, ..file("/a") };
            let bytes = serde_json::to_vec(&sent).unwrap();
            prop_assert_eq!(serde_json::from_slice::<ContainerFile>(&bytes).unwrap(), sent);
        }
    }
}
