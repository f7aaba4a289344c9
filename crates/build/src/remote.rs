//! Fetches files for a build: the URLs of `ADD`, remote contexts, and contexts that arrive as an archive.

use std::{
    fs::File,
    io::{self, Read, Seek as _},
    net::IpAddr,
};

use rustix::fs::FileType;
use shoal_engine::{
    Bundle, NewFile, Tree,
    image::{
        Download, ImageStore,
        archive::{TarReader, plain},
        dockerfile::{GitUrl, is_http},
        pattern::Ignored,
    },
};
use shoal_types::text::error_chain;
use tokio::io::AsyncRead;

use crate::{
    blocking::{blocking, check_cancelled},
    copy::literal,
    definition::{IGNORE_FILE, read_ignored_for},
    error::BuildError,
    git::{self, GitAccess},
    parse::Copy,
    path::join,
    text::without_login,
};

/// The mode of a downloaded file, as in Docker: a secret that is added by mistake is not readable by other users.
const FILE_MODE: u32 = 0o600;
/// Docker's name for a download whose URL has no file name.
const UNNAMED: &str = "__unnamed__";
const DOCKERFILE_MODE: u32 = 0o644;
const CHUNK_SIZE: usize = 128 << 10;

/// Fetches the source of an `ADD`. Returns the files and the path to copy from them.
pub(crate) async fn added(
    images: &ImageStore,
    copy: &Copy,
    source: &str,
    access: &GitAccess,
    refused: &[IpAddr],
) -> Result<(Tree, String), BuildError> {
    let wanted = copy.checksum.as_deref();
    if let Some(repository) = GitUrl::parse(source) {
        let (bundle, commit) = git::fetch(repository, images, access).await?;
        if let Some(wanted) = wanted.filter(|wanted| !commit.starts_with(wanted)) {
            return Err(BuildError::request(format!(
                "checksum mismatch: expected commit {wanted}, got {commit}"
            )));
        }
        return Ok((Tree::bundle(bundle), ".".to_owned()));
    }
    let file = download(images, source, refused).await?;
    if let Some(wanted) = wanted.filter(|wanted| *wanted != file.digest.as_str()) {
        return Err(BuildError::request(format!(
            "checksum mismatch: expected {wanted}, got {}",
            file.digest
        )));
    }
    let unpacks = copy.unpack == Some(true);
    let images = images.clone();
    let kept = blocking(move || {
        let name = if file.name.is_empty() {
            UNNAMED
        } else {
            &file.name
        };
        let mut bundle = Bundle::new(images.spool()?);
        if unpacks {
            bundle.add_archive(file.content)?;
            return Ok((Tree::bundle(bundle), ".".to_owned()));
        }
        let file_info = NewFile {
            mode: FILE_MODE,
            modified: file.modified.unwrap_or(0),
            ..NewFile::default()
        };
        add(&mut bundle, name, file_info, file.content)?;
        Ok((Tree::bundle(bundle), literal(name)))
    });
    kept.await
        .map_err(|error: io::Error| BuildError::request(error))
}

/// Unpacks a context that the client sends as a tar archive.
pub async fn receive_context(
    images: &ImageStore,
    archive: impl AsyncRead + Unpin + Send + 'static,
) -> Result<Tree, BuildError> {
    let spool = images.spool();
    let spool = spool.map_err(|error| {
        BuildError::Failed(format!("failed to store the build context: {error}"))
    })?;
    let tree = Bundle::receive(spool, archive).await.map(Tree::bundle);
    tree.map_err(|error| BuildError::request(format!("Error processing tar file: {error}")))
}

/// Fetches all files of a remote context: a git repository, an archive, or a single Dockerfile.
pub async fn remote_files(
    images: &ImageStore,
    url: &str,
    dockerfile: &str,
    access: &GitAccess,
) -> Result<Tree, BuildError> {
    let bundle = if let Some(repository) = GitUrl::parse(url) {
        let fetched = git::fetch(repository, images, access).await;
        fetched.map_err(context_error(url))?.0
    } else if is_http(url) {
        let file = download(images, url, &[])
            .await
            .map_err(context_error(url))?;
        let (images, name) = (images.clone(), dockerfile.to_owned());
        let kept = blocking(move || unpack(&images, file.content, &name));
        kept.await.map_err(context_error(url))?
    } else {
        return Err(context_error(url)("not a URL"));
    };
    Ok(Tree::bundle(bundle))
}

/// Like [`remote_files`], without the files that its `.dockerignore` excludes.
pub async fn remote_context(
    images: &ImageStore,
    url: &str,
    dockerfile: &str,
    access: &GitAccess,
) -> Result<Tree, BuildError> {
    let tree = remote_files(images, url, dockerfile, access).await?;
    let ignored = read_ignored_for(&tree, dockerfile).map_err(context_error(url))?;
    let own = format!("{dockerfile}{IGNORE_FILE}");
    let mut always = vec![dockerfile.to_owned(), own, IGNORE_FILE.to_owned()];
    if dockerfile == "Dockerfile" {
        always.push("dockerfile".to_owned());
    }
    let left = without_ignored(tree, ignored, always).await;
    left.map_err(context_error(url))
}

/// Fetches a named context. A single file keeps the name that it has in the URL.
pub(crate) async fn named(
    images: &ImageStore,
    url: &str,
    access: &GitAccess,
) -> Result<Tree, BuildError> {
    let path = url.split(['?', '#']).next().unwrap_or_default();
    let name = path.rsplit('/').next().filter(|name| !name.is_empty());
    remote_context(images, url, name.unwrap_or(UNNAMED), access).await
}

fn context_error<E: std::fmt::Display>(url: &str) -> impl FnOnce(E) -> BuildError {
    move |error| {
        BuildError::request(format!(
            "failed to load the context {}: {error}",
            without_login(url)
        ))
    }
}

async fn download(
    images: &ImageStore,
    url: &str,
    refused: &[IpAddr],
) -> Result<Download, BuildError> {
    let file = images.download(url, refused).await;
    file.map_err(|error| BuildError::Request(error_chain(&error)))
}

fn unpack(images: &ImageStore, mut content: File, dockerfile: &str) -> io::Result<Bundle> {
    let mut bundle = Bundle::new(images.spool()?);
    let is_archive = is_archive(&content)?;
    content.rewind()?;
    if is_archive {
        bundle.add_archive(content)?;
    } else {
        let file_info = NewFile {
            mode: DOCKERFILE_MODE,
            ..NewFile::default()
        };
        add(&mut bundle, dockerfile, file_info, content)?;
    }
    Ok(bundle)
}

fn add(bundle: &mut Bundle, name: &str, file_info: NewFile, mut content: File) -> io::Result<()> {
    let file = bundle.add_file(name.as_bytes(), file_info)?;
    let mut chunk = vec![0; CHUNK_SIZE];
    loop {
        match content.read(&mut chunk)? {
            0 => return Ok(()),
            count => bundle.append(file, &chunk[..count])?,
        }
    }
}

/// Removes the ignored files from a context, except those in `always`.
pub async fn without_ignored(
    mut tree: Tree,
    ignored: Ignored,
    always: Vec<String>,
) -> io::Result<Tree> {
    blocking(move || remove_ignored(&mut tree, &ignored, &always).map(|()| tree)).await
}

fn remove_ignored(tree: &mut Tree, ignored: &Ignored, always: &[String]) -> io::Result<()> {
    if ignored.is_empty() {
        return Ok(());
    }
    let (mut open, mut left_out) = (vec![Vec::new()], Vec::new());
    while let Some(directory) = open.pop() {
        for name in tree.names(&directory)? {
            check_cancelled()?;
            let path = join(&directory, &name);
            let is_needed = always.iter().any(|file| file.as_bytes().starts_with(&path));
            let is_out = ignored.has(&path) && !is_needed;
            let status = tree.status(&path)?;
            let is_directory = status.is_some_and(|status| status.kind == FileType::Directory);
            if is_directory {
                open.push(path.clone());
            }
            if is_out {
                left_out.push((path, is_directory));
            }
        }
    }
    // In reverse, so that a directory is removed only if no entry was re-included.
    for (path, is_directory) in left_out.into_iter().rev() {
        if !is_directory || tree.names(&path)?.is_empty() {
            tree.forget(&path);
        }
    }
    Ok(())
}

/// Whether a file is a tar archive, compressed or not.
pub(crate) fn is_archive(file: impl Read) -> io::Result<bool> {
    match plain(file) {
        Ok(plain) => Ok(matches!(TarReader::new(plain).next(), Ok(Some(_)))),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Err(error),
        Err(_) => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_ignored_stays_out_with_all_that_is_in_it() {
        let left = |rules: &str| {
            let mut bundle = Bundle::new(tempfile::tempfile().unwrap());
            for path in ["Dockerfile", "a/b/c", "a/d", "e"] {
                bundle
                    .add_file(path.as_bytes(), NewFile::default())
                    .unwrap();
            }
            let mut tree = Tree::bundle(bundle);
            let ignored = Ignored::parse(rules).unwrap();
            remove_ignored(&mut tree, &ignored, &["Dockerfile".to_owned()]).unwrap();
            let there = |path: &&str| tree.status(path.as_bytes()).unwrap().is_some();
            let all = ["Dockerfile", "a", "a/b", "a/b/c", "a/d", "e"];
            all.into_iter().filter(there).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(left(""), "Dockerfile a a/b a/b/c a/d e");
        assert_eq!(left("a"), "Dockerfile e");
        assert_eq!(left("*"), "Dockerfile");
        assert_eq!(left("*\n!a/d"), "Dockerfile a a/d");
    }

    #[test]
    fn passwords_are_not_shown() {
        assert_eq!(
            without_login("https://me:p@ss@x/y.git#a"),
            "https://x/y.git#a"
        );
        assert_eq!(without_login("https://x/y@z"), "https://x/y@z");
        assert_eq!(without_login("git@x:y"), "git@x:y");
        assert_eq!(
            without_login("ADD 'https://a:b@x' http://c@d:1/e@f g@h"),
            "ADD 'https://x' http://d:1/e@f g@h"
        );
    }

    #[test]
    fn names_are_no_patterns() {
        assert_eq!(literal("a[1]*.tar"), "a\\[1]\\*.tar");
    }
}
