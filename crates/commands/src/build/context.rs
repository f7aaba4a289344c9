//! Locates the Dockerfile and the context of a build.

use std::{
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
};

use shoal_buildkit::{client::Archive, protocol::POLICY_SUFFIX};
use shoal_project::platform;

use super::files::MemoryFiles;
use crate::{
    error::{CliError, Result},
    input_files,
};

const DOCKERFILE: &str = "Dockerfile";

pub(super) struct Sources {
    pub(super) context: Context,
    /// The name of the Dockerfile, in `local_files` or else in the context.
    pub(super) dockerfile: String,
    /// The Dockerfile and the `.dockerignore` that is named after it, unless the daemon finds them in the context.
    pub(super) local_files: Option<MemoryFiles>,
}

pub(super) enum Context {
    Directory(PathBuf),
    /// An archive on standard input, with the bytes that were already read.
    Archive(Vec<u8>),
    /// A URL that the daemon fetches.
    Remote(String),
    Nothing,
}

impl Sources {
    /// `path` and `file` are as the user typed them.
    pub(super) fn find(path: &str, file: Option<&Path>) -> Result<Self> {
        let is_file_piped = file == Some(Path::new("-"));
        if path == "-" && is_file_piped {
            let text = "standard input cannot be both the context and the Dockerfile";
            return Err(CliError::message(text));
        }
        let context = if path == "-" {
            let head = read_stdin(Some(512))?;
            if !begins_an_archive(&head) {
                let text = [head, read_stdin(None)?].concat();
                return Ok(Self::piped(Context::Nothing, text));
            }
            Context::Archive(head)
        } else if shoal_image_name::dockerfile::is_remote(path) {
            Context::Remote(path.to_owned())
        } else if Path::new(path).is_dir() {
            Context::Directory(path.into())
        } else if Path::new(path).exists() {
            let text = format!(
                "path {path:?} is not a directory: pass the Dockerfile with --file, and a directory such as . as the last argument"
            );
            return Err(CliError::message(text));
        } else {
            let text = format!("path {path:?} not found: it must be a directory");
            return Err(CliError::message(text));
        };
        if is_file_piped {
            return Ok(Self::piped(context, read_stdin(None)?));
        }
        let Context::Directory(root) = &context else {
            let name = file.and_then(Path::to_str).unwrap_or(DOCKERFILE);
            return Ok(Self {
                context,
                dockerfile: name.to_owned(),
                local_files: None,
            });
        };
        let path = file.map_or_else(|| default_dockerfile(root), Path::to_owned);
        let (dockerfile, files) = read_dockerfile(&path)?;
        Ok(Self {
            context,
            dockerfile,
            local_files: Some(files),
        })
    }

    /// Uses `text` as the Dockerfile. `path` is a directory or a URL.
    pub(super) fn inline(path: &str, text: String) -> Self {
        let context = if shoal_image_name::dockerfile::is_remote(path) {
            Context::Remote(path.to_owned())
        } else {
            Context::Directory(path.into())
        };
        Self::piped(context, text.into_bytes())
    }

    fn piped(context: Context, text: Vec<u8>) -> Self {
        Self {
            context,
            dockerfile: DOCKERFILE.to_owned(),
            local_files: Some(MemoryFiles([(DOCKERFILE.to_owned(), text)].into())),
        }
    }
}

/// Whether `head` is the start of a tar archive, or of data that is compressed with gzip, zstd, bzip2 or xz.
fn begins_an_archive(head: &[u8]) -> bool {
    let is_compressed = matches!(
        head,
        [0x1f, 0x8b, ..]
            | [0x28, 0xb5, 0x2f, 0xfd, ..]
            | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]
            | [b'B', b'Z', b'h', ..]
            | [0xfd, b'7', b'z', b'X', b'Z', 0, ..]
    );
    let mut archive = tar::Archive::new(head);
    let first = archive.entries().map(|entries| entries.raw(true).next());
    is_compressed || matches!(first, Ok(Some(Ok(_))))
}

fn default_dockerfile(root: &Path) -> PathBuf {
    let [usual, lowercase] = [DOCKERFILE, "dockerfile"].map(|name| root.join(name));
    if !usual.exists() && lowercase.exists() {
        lowercase
    } else {
        usual
    }
}

/// Reads the Dockerfile and its ignore file once, because the Dockerfile may be a pipe.
fn read_dockerfile(path: &Path) -> Result<(String, MemoryFiles)> {
    let text = input_files::read_bytes(path).map_err(|error| {
        let containerfile = path.with_file_name("Containerfile");
        let other = if containerfile.is_file() {
            format!(" {}", containerfile.display())
        } else {
            String::new()
        };
        CliError::message(format!(
            "failed to read the Dockerfile: {error}; name another one with --file{other}"
        ))
    })?;
    let name = path.file_name().and_then(|name| name.to_str());
    let name = name.unwrap_or(DOCKERFILE).to_owned();
    let mut files = MemoryFiles([(name.clone(), text)].into());
    let list = format!("{name}.dockerignore");
    files.read(&list, &path.with_file_name(&list))?;

    // The daemon only warns about a policy, so it needs no content.
    let policy = format!("{name}{POLICY_SUFFIX}");
    if path.with_file_name(&policy).is_file() {
        files.0.insert(policy, Vec::new());
    }
    Ok((name, files))
}

/// Reads `count` bytes, or everything.
fn read_stdin(count: Option<u64>) -> Result<Vec<u8>> {
    let read = input_files::bounded(io::stdin().take(count.unwrap_or(u64::MAX)));
    read.map_err(CliError::file("failed to read standard input"))
}

/// Returns a stream of `head` followed by the rest of standard input.
pub(super) fn whole_stdin(head: Vec<u8>) -> Result<Archive> {
    let pair = io::pipe().and_then(|(ours, theirs)| Ok((platform::async_reader(ours)?, theirs)));
    let (ours, mut theirs) = pair.map_err(CliError::file("failed to send the build context"))?;
    std::thread::spawn(move || {
        let sent = theirs.write_all(&head);
        // After an error, the daemon reports a truncated archive.
        let _ = sent.and_then(|()| io::copy(&mut io::stdin(), &mut theirs));
    });
    Ok(Box::new(ours))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archives_are_distinguished_from_dockerfiles() {
        let mut header = tar::Header::new_ustar();
        header.set_size(0);
        header.set_cksum();
        assert!(begins_an_archive(header.as_bytes()) && begins_an_archive(b"\x1f\x8b\x08"));
        for text in [String::new(), "FROM a\n".repeat(100)] {
            assert!(!begins_an_archive(text.as_bytes()));
        }
    }
}
