//! `--output`: exports the result of a build to files instead of the node's image store.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read, Write},
    path::{Component, Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use shoal_buildkit::client::Receiver;
use tar::EntryType;
use tokio::{
    io::{AsyncReadExt, DuplexStream},
    runtime::Handle,
};

use crate::error::{CliError, Result, usage};

/// The only field that the daemon interprets.
const REWRITE: &str = "rewrite-timestamp";

/// Returns the fields of `--output` that are sent to the daemon.
pub(super) fn attributes(text: &str) -> impl Iterator<Item = (String, String)> {
    let fields = text.split(',').filter_map(|field| field.split_once('='));
    let passed = fields.filter(|(key, _)| key.trim() == REWRITE);
    passed.map(|(_, value)| (REWRITE.to_owned(), value.to_owned()))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Output {
    /// An image of the node.
    Image,
    Directory(PathBuf),
    /// The name of the exporter, and the file or `None` for standard output.
    Archive(String, Option<PathBuf>),
}

impl Output {
    /// `DIRECTORY`, `-` or `type=KIND,dest=PATH`.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let invalid = |problem: &str| usage(format!("invalid output {text:?}: {problem}"));
        if text == "-" {
            return Self::archive("tar", "-", invalid);
        }
        if !text.contains('=') {
            return Ok(Self::Directory(text.into()));
        }
        let (mut kind, mut dest) = ("", "");
        for field in text.split(',') {
            let (key, value) = field.split_once('=').unwrap_or((field, ""));
            match key.trim() {
                "type" => kind = value,
                "dest" => dest = value,
                REWRITE => {}
                other => return Err(invalid(&format!("{other} is not supported by shoal yet"))),
            }
        }
        match (kind, dest) {
            ("image" | "docker", "") => Ok(Self::Image),
            ("local", "") => Err(invalid("dest=DIRECTORY is missing")),
            ("local", dest) => Ok(Self::Directory(dest.into())),
            ("tar" | "oci" | "docker", dest) => Self::archive(kind, dest, invalid),
            ("registry", _) => Err(invalid("use --push")),
            ("", _) => Err(invalid("type is required")),
            (kind, _) => Err(invalid(&format!(
                "unknown type {kind}: expected image, local, tar, oci or docker"
            ))),
        }
    }

    fn archive(kind: &str, dest: &str, invalid: impl Fn(&str) -> CliError) -> Result<Self> {
        let file = match dest {
            "" | "-" if io::stdout().is_terminal() => {
                return Err(invalid(
                    "dest=FILE is required: an archive is not written to a terminal",
                ));
            }
            "" | "-" => None,
            dest if Path::new(dest).is_dir() => {
                return Err(invalid(&format!(
                    "{dest} is a directory, but dest must be a file"
                )));
            }
            dest => Some(dest.into()),
        };
        Ok(Self::Archive(kind.to_owned(), file))
    }

    /// Returns the name of BuildKit's exporter.
    pub(super) fn exporter(&self) -> &str {
        match self {
            Self::Image => "moby",
            Self::Directory(_) => "tar",
            Self::Archive(kind, _) => kind,
        }
    }

    /// Sets `is_pipe_closed` if the reader of standard output has exited.
    pub(super) fn receiver(&self, is_pipe_closed: Arc<AtomicBool>) -> Option<Receiver> {
        let write: Box<dyn FnOnce(BlockingReader) -> io::Result<()> + Send> = match self.clone() {
            Self::Image => return None,
            Self::Directory(directory) => Box::new(move |archive| unpack(archive, &directory)),
            Self::Archive(_, Some(path)) => Box::new(move |mut archive| {
                let file = File::create(&path).map_err(|error| with_path(&path, &error));
                copy(&mut archive, &mut file?)
            }),
            Self::Archive(_, None) => Box::new(move |mut archive| {
                copy(&mut archive, &mut io::stdout().lock()).inspect_err(|error| {
                    let is_closed = error.kind() == io::ErrorKind::BrokenPipe;
                    is_pipe_closed.store(is_closed, Ordering::Relaxed);
                })
            }),
        };
        Some(Box::new(|archive: DuplexStream| {
            Box::pin(async move {
                let archive = BlockingReader(archive, Handle::current());
                let writing = tokio::task::spawn_blocking(move || write(archive));
                writing.await.map_err(io::Error::other)?
            })
        }))
    }
}

/// Reads an async stream on a blocking thread.
struct BlockingReader(DuplexStream, Handle);

impl Read for BlockingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.block_on(self.0.read(buffer))
    }
}

/// Like `io::copy`, with a larger buffer.
fn copy(archive: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
    io::copy(&mut io::BufReader::with_capacity(128 << 10, archive), to)?;
    to.flush()
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    let text = format!("--output {}: {error}", path.display());
    io::Error::new(error.kind(), text)
}

/// Unpacks an archive. The files are owned by the current user.
fn unpack(archive: impl Read, directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory).map_err(|error| with_path(directory, &error))?;
    let mut archive = tar::Archive::new(archive);
    archive.set_preserve_permissions(true);
    let mut directories = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        match entry.header().entry_type() {
            // Directories get their permissions after their files are written.
            EntryType::Directory => directories.push(entry),
            EntryType::Regular | EntryType::Symlink => {
                entry.unpack_in(directory)?;
            }
            EntryType::Link => unpack_hard_link(&mut entry, directory)?,
            // Only root can create devices, so they are skipped.
            _ => {}
        }
    }
    for mut entry in directories.into_iter().rev() {
        entry.unpack_in(directory)?;
    }
    Ok(())
}

/// Creates a hard link, replacing the file of an earlier export.
fn unpack_hard_link(entry: &mut tar::Entry<'_, impl Read>, directory: &Path) -> io::Result<()> {
    match entry.unpack_in(directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let path = entry.path()?.into_owned();
            let names = path.components();
            let names: PathBuf = names
                .filter(|name| matches!(name, Component::Normal(_)))
                .collect();
            if !directory
                .join(&names)
                .parent()
                .is_some_and(|parent| is_inside(parent, directory))
            {
                return Err(error);
            }
            std::fs::remove_file(directory.join(names))?;
            entry.unpack_in(directory).map(drop)
        }
        result => result.map(drop),
    }
}

fn is_inside(path: &Path, directory: &Path) -> bool {
    match (path.canonicalize(), directory.canonicalize()) {
        (Ok(path), Ok(directory)) => path.starts_with(directory),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_are_dockers() {
        let parse = |text: &str| Output::parse(text).unwrap();
        let directory = Output::Directory("out".into());
        assert_eq!(parse("out"), directory);
        assert_eq!(parse("type=local,dest=out"), directory);
        assert_eq!(parse("type=docker"), Output::Image);
        let file = Output::Archive("oci".to_owned(), Some("a.tar".into()));
        assert_eq!(parse("type=oci,dest=a.tar"), file);
        assert_eq!(file.exporter(), "oci");
        for (text, expected) in [
            ("type=local", "dest=DIRECTORY is missing"),
            ("type=registry", "--push"),
            ("type=x", "unknown type x"),
            ("dest=x", "type is required"),
            ("type=tar,dest=/", "is a directory"),
            ("type=tar,dest=a,tar=false", "not supported by shoal yet"),
        ] {
            let error = Output::parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn files_are_unpacked_into_closed_directories() {
        let mut archive = tar::Builder::new(Vec::new());
        let mut add = |path: &str, kind: EntryType, mode: u32, text: &str| {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(mode);
            header.set_size(text.len() as u64);
            archive
                .append_data(&mut header, path, text.as_bytes())
                .unwrap();
        };
        add("a/", EntryType::Directory, 0o555, "");
        add("a/b", EntryType::Regular, 0o600, "text");
        add("null", EntryType::Char, 0o666, "");
        let archive = archive.into_inner().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let dest = directory.path().join("new/out");
        unpack(&archive[..], &dest).unwrap();
        assert_eq!(std::fs::read(dest.join("a/b")).unwrap(), b"text");
        assert!(!dest.join("null").exists());
    }
}
