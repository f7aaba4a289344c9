//! Reads the Dockerfile and the `.dockerignore` of a context.

use std::io;

use shoal_engine::{Tree, image::pattern::Ignored};

use crate::{
    error::BuildError,
    limits::{DOCKERFILE_MAX, IGNORE_FILE_MAX},
};

pub const IGNORE_FILE: &str = ".dockerignore";

/// Reads the Dockerfile `name`. The default name is also found in lower case.
pub fn read_dockerfile(files: &Tree, name: &str) -> Result<Option<String>, BuildError> {
    match read_text(files, name, DOCKERFILE_MAX)? {
        None if name == "Dockerfile" => read_text(files, "dockerfile", DOCKERFILE_MAX),
        text => Ok(text),
    }
}

/// Reads the ignore file `name`.
pub fn read_ignored(files: &Tree, name: &str) -> Result<Option<Ignored>, BuildError> {
    let text = read_text(files, name, IGNORE_FILE_MAX)?;
    let ignored = text.map(|text| Ignored::parse(&text)).transpose();
    ignored.map_err(|error| BuildError::request(format!("error reading {name}: {error}")))
}

/// Reads the ignore file that is named after a Dockerfile, or else the context's.
pub fn read_ignored_for(files: &Tree, dockerfile: &str) -> Result<Ignored, BuildError> {
    match read_ignored(files, &format!("{dockerfile}{IGNORE_FILE}"))? {
        Some(own) => Ok(own),
        None => Ok(read_ignored(files, IGNORE_FILE)?.unwrap_or_default()),
    }
}

fn read_text(files: &Tree, name: &str, limit: u64) -> Result<Option<String>, BuildError> {
    let failed = |error| BuildError::request(format!("failed to read {name}: {error}"));
    let bytes = files.read(name.as_bytes(), limit + 1);
    let bytes = bytes.map_err(failed)?;
    let text = bytes.map(|bytes| decode(&bytes, limit));
    text.transpose().map_err(failed)
}

fn decode(bytes: &[u8], limit: u64) -> io::Result<String> {
    match bytes {
        _ if bytes.len() as u64 > limit => Err(io::Error::other(format!(
            "it exceeds the limit of {} MiB",
            limit >> 20
        ))),
        // Only a byte order mark.
        [0xff, 0xfe] | [0xfe, 0xff] => Ok(String::new()),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [_, 0, _, 0, ..] | [0, _, 0, _, ..] => Err(
            io::Error::other("it is encoded in UTF-16; save it as UTF-8"),
        ),
        _ => Ok(String::from_utf8_lossy(bytes).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_utf8_and_never_cut_short() {
        assert_eq!(decode(b"FROM a", 6).unwrap(), "FROM a");
        assert!(
            decode(b"FROM ab", 6)
                .unwrap_err()
                .to_string()
                .contains("limit")
        );
        for bytes in [&b"\xff\xfeF\0"[..], b"\xfe\xff\0F", b"F\0R\0", b"\0F\0R"] {
            assert!(decode(bytes, 9).unwrap_err().to_string().contains("UTF-16"));
        }
    }
}
