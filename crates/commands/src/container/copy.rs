//! `shoal cp`: copies files between the local machine and a container, as a streamed tar archive.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use shoal_api_types::{
    client::{ByteStream, Client},
    wire::PathStat,
};
use shoal_project::text::human;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    sync::oneshot,
};
use tokio_util::io::StreamReader;

use super::{find, relay::Output};
use crate::{
    error::{CliError, Result, lower_os},
    output, platform,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    /// Archive mode (copy all uid/gid information)
    #[arg(short, long)]
    archive: bool,
    /// Follow SRC_PATH if it is a symbolic link
    #[arg(short = 'L', long)]
    follow_link: bool,
    /// Suppress progress output (the default without a terminal)
    #[arg(short, long, value_name = "bool")]
    quiet: Option<bool>,
    #[arg(value_name = "SOURCE")]
    source: String,
    #[arg(value_name = "DESTINATION")]
    destination: String,
}

pub(super) async fn cp(session: &Session, args: &CopyArgs) -> Result {
    let (source, destination) = (args.source.as_str(), args.destination.as_str());
    let message = match (split(source), split(destination)) {
        _ if source.is_empty() => "source can not be empty",
        _ if destination.is_empty() => "destination can not be empty",
        (Some(_), Some(_)) => "copying between containers is not supported",
        (None, None) => "must specify at least one container source",
        (Some((container, path)), None) => {
            return receive(session, args, container, path).await;
        }
        (None, Some((container, path))) => {
            return send(session, args, container, path).await;
        }
    };
    Err(CliError::message(message))
}

/// Splits `CONTAINER:PATH`. A path that begins with `/` or `.` is local even if it contains a colon.
fn split(text: &str) -> Option<(&str, &str)> {
    let pair = text.split_once(':');
    pair.filter(|_| !text.starts_with(['/', '.']) && !Path::new(text).is_absolute())
}

/// The type of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileKind {
    Directory,
    Other,
}

/// The directory to extract an archive into, and an optional new name for its content.
#[derive(Debug, PartialEq, Eq)]
struct Destination {
    directory: String,
    name: Option<String>,
}

impl Destination {
    /// Like `cp -a`, copies into an existing directory, or else to the destination's name.
    fn resolve(destination: &str, existing: Option<FileKind>, source: FileKind) -> Result<Self> {
        let is_directory = destination.ends_with('/') || destination.ends_with("/.");
        let message = match (existing, source) {
            (Some(FileKind::Directory), _) => {
                return Ok(Self {
                    directory: destination.to_owned(),
                    name: None,
                });
            }
            (Some(FileKind::Other), FileKind::Directory) => {
                "cannot copy directory: the destination is a file"
            }
            (_, FileKind::Other) if is_directory => {
                "no such directory: create it first, or give a file name as the destination"
            }
            _ => {
                let (directory, name) = parent(destination);
                return Ok(Self {
                    directory,
                    name: Some(name),
                });
            }
        };
        Err(CliError::message(message))
    }
}

/// Splits a path into its directory and its last component.
fn parent(path: &str) -> (String, String) {
    let path = path.trim_end_matches("/.").trim_end_matches('/');
    match path.rsplit_once('/') {
        Some(("", name)) => ("/".to_owned(), name.to_owned()),
        Some((directory, name)) => (directory.to_owned(), name.to_owned()),
        None => (".".to_owned(), path.to_owned()),
    }
}

/// A path in a container, as the daemon describes it.
struct Stat {
    kind: FileKind,
    /// The absolute target, if the path is a symbolic link.
    link: Option<String>,
}

impl Stat {
    /// Bits of Go's `FileMode`.
    const DIRECTORY: u32 = 1 << 31;
    const LINK: u32 = 1 << 27;

    fn new(stat: PathStat, path: &str) -> Self {
        let (is_directory, target) = (stat.mode & Self::DIRECTORY != 0, stat.link_target);
        let is_link = stat.mode & Self::LINK != 0 && !target.is_empty();
        Self {
            kind: if is_directory {
                FileKind::Directory
            } else {
                FileKind::Other
            },
            link: is_link.then(|| {
                if target.starts_with('/') {
                    target
                } else {
                    format!("{}/{target}", parent(path).0)
                }
            }),
        }
    }

    /// Returns `None` if the path does not exist.
    async fn ask(api: &Client, container: &str, path: &str) -> Result<Option<Self>> {
        match api.stat_path(container, path).await {
            Err(error) if error.is_not_found() => Ok(None),
            stat => Ok(stat?.map(|stat| Self::new(stat, path))),
        }
    }
}

fn is_quiet(args: &CopyArgs) -> bool {
    args.quiet.unwrap_or_else(|| !output::is_terminal())
}

fn note_size(size: u64, to: &str) {
    let size = human::size(size, 3);
    output::note(format!("Successfully copied {size} to {to}"));
}

async fn receive(session: &Session, args: &CopyArgs, container: &str, path: &str) -> Result {
    let api = &session.api;
    let to = args.destination.as_str();
    let existing = if to == "-" { None } else { local(to)? };
    let container = find::inspect(api, container).await?.id;
    let mut source = path.to_owned();
    let mut own_name = None;
    if args.follow_link
        && let Some(stat) = Stat::ask(api, &container, path).await?
        && let Some(target) = stat.link
    {
        own_name = Some(parent(path).1);
        source = target;
    }
    let (stat, archive) = api.download_path(&container, &source).await?;
    if to == "-" {
        return Output::new(false)?.copy(archive).await;
    }
    let kind = stat.map_or(FileKind::Other, |stat| Stat::new(stat, &source).kind);
    let resolved = Destination::resolve(to, existing, kind)?;
    let directory = PathBuf::from(resolved.directory);
    let size = match resolved.name.or(own_name) {
        None => unpack(archive, &directory).await?,
        Some(name) => {
            let is_bare = source.ends_with("/.") || matches!(source.as_str(), "" | "." | "/");
            unpack_as(archive, &directory, &name, is_bare).await?
        }
    };
    if !is_quiet(args) {
        note_size(size, to);
    }
    Ok(())
}

/// Returns the type of the local destination, or `None` if it does not exist.
fn local(path: &str) -> Result<Option<FileKind>> {
    let (directory, _) = parent(path);
    if !Path::new(&directory).exists() {
        return Err(CliError::message(format!(
            "invalid output path: directory {directory:?} does not exist"
        )));
    }
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => Ok(Some(FileKind::Directory)),
        Ok(found) if found.is_file() => Ok(Some(FileKind::Other)),
        Ok(_) => Err(CliError::message(format!(
            "invalid output path: {path:?} must be a directory or a regular file"
        ))),
        Err(_) => Ok(None),
    }
}

/// Extracts an archive into a temporary directory and renames its content to `name`, so that a file is replaced atomically.
/// `is_bare` means that the archive has the entries of a directory without the directory itself.
async fn unpack_as(body: ByteStream, directory: &Path, name: &str, is_bare: bool) -> Result<u64> {
    let staging = directory.join(format!(".shoal-cp-{}", std::process::id()));
    fs::create_dir(&staging).map_err(CliError::path(&staging))?;
    let unpacked = unpack(body, &staging).await.and_then(|size| {
        let resolved = directory.join(name);
        let content = fs::read_dir(&staging)
            .map_err(CliError::path(&staging))?
            .flatten()
            .next();
        let from = match content {
            Some(content) if !is_bare => content.path(),
            _ => staging.clone(),
        };
        fs::rename(from, &resolved).map_err(CliError::path(&resolved))?;
        Ok(size)
    });
    // The temporary directory itself may have been renamed.
    let _ = fs::remove_dir_all(&staging);
    unpacked
}

/// Extracts an archive while it is received, and returns its size.
async fn unpack(mut body: ByteStream, directory: &Path) -> Result<u64> {
    let failed = || CliError::file(format!("copy to {}", directory.display()));
    let (reader, writer) = io::pipe().map_err(failed())?;
    let mut writer = platform::async_writer(writer).map_err(failed())?;
    let into = directory.to_owned();
    let unpacking = tokio::task::spawn_blocking(move || extract(reader, &into));
    let mut size = 0;
    while let Some(chunk) = body.try_next().await? {
        size += chunk.len() as u64;
        // The extraction has failed, and reports the reason below.
        if writer.write_all(&chunk).await.is_err() {
            break;
        }
    }
    drop(writer);
    let unpacked = unpacking.await.map_err(io::Error::other);
    unpacked.flatten().map_err(failed())?;
    Ok(size)
}

/// The files are owned by the current user. Nothing is written outside `directory`, whatever the archive contains.
fn extract(mut archive: impl io::Read, directory: &Path) -> io::Result<()> {
    let mut entries = tar::Archive::new(&mut archive);
    entries.set_preserve_permissions(true);
    let mut directories = Vec::new();
    for entry in entries.entries()? {
        let mut entry = entry?;
        // A directory may be read-only, so it is finished after its files.
        if entry.header().entry_type().is_dir() {
            directories.push(entry);
        } else {
            entry.unpack_in(directory)?;
        }
    }
    directories.sort_by(|a, b| b.path_bytes().cmp(&a.path_bytes()));
    for mut entry in directories {
        entry.unpack_in(directory)?;
    }
    // Consume the padding after the last entry.
    io::copy(&mut archive, &mut io::sink()).map(drop)
}

async fn send(session: &Session, args: &CopyArgs, container: &str, path: &str) -> Result {
    let api = &session.api;
    let from = args.source.as_str();
    let container_id = find::inspect(api, container).await?.id;
    let mut target = path.to_owned();
    let mut existing = Stat::ask(api, &container_id, path).await?;
    if let Some(link) = existing.as_mut().and_then(|stat| stat.link.take()) {
        existing = Stat::ask(api, &container_id, &link).await?;
        target = link;
    }
    let existing = existing.map(|stat| stat.kind);
    let put = |directory: &str| {
        api.upload_to(&container_id, directory)
            .query("noOverwriteDirNonDir", "true")
            .query("copyUIDGID", if args.archive { "true" } else { "" })
    };
    if from == "-" {
        if existing != Some(FileKind::Directory) {
            return Err(CliError::message(format!(
                "destination \"{container}:{path}\" must be a directory"
            )));
        }
        let stdin = platform::duplicate(io::stdin());
        let stdin = stdin.map_err(CliError::file("standard input"))?;
        return Ok(put(&target).tar(stdin).await?);
    }

    let content = if from.ends_with('/') || from.ends_with("/.") || args.follow_link {
        fs::metadata(from)
    } else {
        fs::symlink_metadata(from)
    };
    let content = content.map_err(CliError::file(from))?;
    let kind = if content.is_dir() {
        FileKind::Directory
    } else {
        FileKind::Other
    };
    let resolved = Destination::resolve(&target, existing, kind)?;
    let own_name = match from {
        "." | "/" => ".".to_owned(),
        _ if from.ends_with("/.") => ".".to_owned(),
        _ if from.ends_with("..") => file_name(from)?,
        _ => parent(from).1,
    };
    let name = resolved.name.unwrap_or(own_name);
    let upload = Upload::default();
    let archive = upload.pack(PathBuf::from(from), PathBuf::from(name), args.follow_link);
    let archive = archive.map_err(CliError::file(from))?;
    let sent = put(&resolved.directory).tar(archive).await;
    if let Some(why) = upload.failure.get() {
        return Err(CliError::message(why));
    }
    sent?;
    if !is_quiet(args) {
        let size = upload.size.load(Ordering::Relaxed);
        note_size(size, &format!("{container}:{target}"));
    }
    Ok(())
}

/// Resolves the name of a directory that is written as `..`.
fn file_name(path: &str) -> Result<String> {
    let whole = fs::canonicalize(path).map_err(CliError::file(path))?;
    let name = whole.file_name().map(|name| name.to_string_lossy());
    Ok(name.map_or_else(|| ".".to_owned(), std::borrow::Cow::into_owned))
}

/// An archive that is created while it is sent.
#[derive(Default)]
struct Upload {
    size: Arc<AtomicU64>,
    failure: Arc<OnceLock<String>>,
}

impl Upload {
    /// Archives `source` under `name`. A read error aborts the stream, so that the daemon does not accept a partial archive.
    fn pack(
        &self,
        source: PathBuf,
        name: PathBuf,
        follows: bool,
    ) -> io::Result<impl AsyncRead + use<>> {
        let (reader, writer) = io::pipe()?;
        let (done, ended) = oneshot::channel();
        let (size, failure) = (self.size.clone(), self.failure.clone());
        tokio::task::spawn_blocking(move || {
            let writer = CountingWriter { writer, size };
            let result = archive(writer, &source, &name, follows);
            if let Err(error) = &result {
                let _ = failure.set(error.to_string());
            }
            // The receiver is dropped if the connection was lost.
            let _ = done.send(result);
        });
        let last = stream::once(async {
            match ended.await {
                Ok(Err(error)) => Err(error),
                _ => Ok(Bytes::new()),
            }
        });
        let reader = shoal_project::platform::async_reader(reader)?;
        Ok(reader.chain(StreamReader::new(last.boxed())))
    }
}

struct CountingWriter {
    writer: io::PipeWriter,
    size: Arc<AtomicU64>,
}

impl Write for CountingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.writer.write(bytes)?;
        self.size.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

fn archive(writer: impl Write, source: &Path, name: &Path, follows: bool) -> io::Result<()> {
    let named = |path: &Path| {
        let path = path.display().to_string();
        move |error: io::Error| {
            io::Error::new(error.kind(), format!("{path}: {}", lower_os(&error)))
        }
    };
    let mut builder = tar::Builder::new(io::BufWriter::with_capacity(64 << 10, writer));
    builder.sparse(false);
    let mut waiting = vec![(source.to_owned(), name.to_owned())];
    while let Some((path, name)) = waiting.pop() {
        // Only the source itself is followed if it is a symbolic link.
        let is_followed = path == source && (follows || name == Path::new("."));
        let metadata = if is_followed {
            fs::metadata(&path)
        } else {
            fs::symlink_metadata(&path)
        };
        let metadata = metadata.map_err(named(&path))?;
        // Sockets are skipped, because a copy would not accept connections.
        if platform::is_socket(&metadata) {
            continue;
        }
        if metadata.is_dir() {
            builder.append_dir(&name, &path).map_err(named(&path))?;
            for entry in fs::read_dir(&path).map_err(named(&path))? {
                let entry = entry.map_err(named(&path))?;
                waiting.push((entry.path(), name.join(entry.file_name())));
            }
        } else {
            builder.follow_symlinks(is_followed);
            let appended = builder.append_path_with_name(&path, &name);
            appended.map_err(named(&path))?;
        }
    }
    builder.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_colon_can_belong_to_a_path() {
        assert_eq!(split("web:/a:b"), Some(("web", "/a:b")));
        assert_eq!(split("web:"), Some(("web", "")));
        for path in ["/a:b", "./a:b", "../a:b", "a", "-"] {
            assert_eq!(split(path), None, "{path}");
        }
    }

    #[test]
    fn content_goes_into_a_directory_or_takes_the_name_of_its_place() {
        let resolved = |to: &str, existing, source| {
            let resolved = Destination::resolve(to, existing, source).ok();
            resolved.map(|resolved| (resolved.directory, resolved.name.unwrap_or_default()))
        };
        let at = |directory: &str, name: &str| Some((directory.to_owned(), name.to_owned()));
        let (directory, file) = (FileKind::Directory, FileKind::Other);
        assert_eq!(resolved("/a/b", Some(directory), file), at("/a/b", ""));
        assert_eq!(resolved("/a/b", Some(file), file), at("/a", "b"));
        assert_eq!(resolved("/a/b", Some(file), directory), None);
        assert_eq!(resolved("/a/b", None, file), at("/a", "b"));
        assert_eq!(resolved("/b/", None, directory), at("/", "b"));
        assert_eq!(resolved("b", None, directory), at(".", "b"));
        assert_eq!(resolved("/a/b/", None, file), None);
    }

    #[test]
    fn what_is_packed_is_unpacked() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        fs::create_dir_all(from.join("sub")).unwrap();
        fs::create_dir(&to).unwrap();
        fs::write(from.join("sub/file"), "content").unwrap();
        std::os::unix::fs::symlink("sub/file", from.join("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(from.join("socket")).unwrap();
        fs::set_permissions(from.join("sub"), fs::Permissions::from_mode(0o500)).unwrap();

        let mut bytes = Vec::new();
        archive(&mut bytes, &from, Path::new("new"), false).unwrap();
        extract(bytes.as_slice(), &to).unwrap();
        let file = to.join("new/link");
        assert_eq!(fs::read_to_string(&file).unwrap(), "content");
        assert_eq!(fs::read_link(&file).unwrap(), Path::new("sub/file"));
        let copied = fs::metadata(to.join("new/sub")).unwrap().permissions();
        assert_eq!(copied.mode() & 0o777, 0o500);
    }
}
