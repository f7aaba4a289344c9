//! Files that are fetched for a build: what `ADD` names by a URL, and contexts that are elsewhere.

use std::{
    fs::File,
    io::{self, Read, Seek as _},
};

use rustix::fs::FileType;
use shoal_engine::{
    Bundle, NewFile, Tree, error_chain,
    image::{Download, ImageStore},
};

use crate::{
    definition::{IGNORE_FILE, read_ignored_for},
    fetch::is_archive,
    git::{GitAccess, Repository},
    parse::Copy,
    pattern::Ignored,
    work::{blocking, check_cancelled},
};

/// As Docker's builder has it: who copies secrets by mistake shows them to no other user.
const FILE_MODE: u32 = 0o600;
/// A URL without a name in it, in Docker's words.
const UNNAMED: &str = "__unnamed__";
const DOCKERFILE_MODE: u32 = 0o644;
const PIECE: usize = 128 << 10;

/// Whether `text` leads to another machine, whatever files are here.
pub fn is_remote(text: &str) -> bool {
    Repository::parse(text).is_some() || is_web(text)
}

/// A text without the names and passwords that are in its URLs.
pub fn without_login(text: &str) -> String {
    let mut parts = text.split("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_end = |c: char| c.is_whitespace() || matches!(c, '/' | '?' | '#' | '"' | '\'');
        let end = part.find(is_end).unwrap_or(part.len());
        let login = part[..end].rfind('@').map_or(0, |at| at + 1);
        shown = shown + "://" + &part[login..];
    }
    shown
}

fn is_web(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

/// What `ADD` names: the files, and which of them it is.
pub(crate) async fn added(
    images: &ImageStore,
    copy: &Copy,
    source: &str,
    access: &GitAccess,
) -> Result<(Tree, String), String> {
    let wanted = copy.checksum.as_deref();
    if let Some(repository) = Repository::parse(source) {
        let (bundle, commit) = repository.fetch(images, access).await?;
        if let Some(wanted) = wanted.filter(|wanted| !commit.starts_with(wanted)) {
            return Err(format!("expected commit {wanted}, and it is {commit}"));
        }
        return Ok((Tree::bundle(bundle), ".".to_owned()));
    }
    let file = download(images, source).await?;
    if let Some(wanted) = wanted.filter(|wanted| *wanted != file.digest.as_str()) {
        return Err(format!("expected {wanted}, and it is {}", file.digest));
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
        let look = NewFile {
            mode: FILE_MODE,
            modified: file.modified.unwrap_or(0),
            ..NewFile::default()
        };
        add(&mut bundle, name, look, file.content)?;
        Ok((Tree::bundle(bundle), literal(name)))
    });
    kept.await.map_err(|error: io::Error| error.to_string())
}

/// All files of a context that is elsewhere: a git repository, an archive, or a Dockerfile alone.
pub async fn remote_files(
    images: &ImageStore,
    url: &str,
    dockerfile: &str,
    access: &GitAccess,
) -> Result<Tree, String> {
    let failed = |problem: String| format!("build from {}: {problem}", without_login(url));
    let bundle = if let Some(repository) = Repository::parse(url) {
        repository.fetch(images, access).await.map_err(failed)?.0
    } else if is_web(url) {
        let file = download(images, url).await.map_err(failed)?;
        let (images, name) = (images.clone(), dockerfile.to_owned());
        let kept = blocking(move || whole(&images, file.content, &name));
        kept.await.map_err(|error| failed(error.to_string()))?
    } else {
        return Err(failed("it is no URL".to_owned()));
    };
    Ok(Tree::bundle(bundle))
}

/// The same without what its `.dockerignore` names.
pub async fn remote_context(
    images: &ImageStore,
    url: &str,
    dockerfile: &str,
    access: &GitAccess,
) -> Result<Tree, String> {
    let failed = |problem: String| format!("build from {}: {problem}", without_login(url));
    let tree = remote_files(images, url, dockerfile, access).await?;
    let ignored = read_ignored_for(&tree, dockerfile).map_err(failed)?;
    let own = format!("{dockerfile}{IGNORE_FILE}");
    let mut always = vec![dockerfile.to_owned(), own, IGNORE_FILE.to_owned()];
    if dockerfile == "Dockerfile" {
        always.push("dockerfile".to_owned());
    }
    let left = leave_out(tree, ignored, always).await;
    left.map_err(|error| failed(error.to_string()))
}

/// The files of a context that has a name. One that is a file alone keeps its own.
pub(crate) async fn named(
    images: &ImageStore,
    url: &str,
    access: &GitAccess,
) -> Result<Tree, String> {
    let path = url.split(['?', '#']).next().unwrap_or_default();
    let name = path.rsplit('/').next().filter(|name| !name.is_empty());
    remote_context(images, url, name.unwrap_or(UNNAMED), access).await
}

async fn download(images: &ImageStore, url: &str) -> Result<Download, String> {
    let file = images.download(url).await;
    file.map_err(|error| error_chain(&error))
}

fn whole(images: &ImageStore, mut content: File, dockerfile: &str) -> io::Result<Bundle> {
    let mut bundle = Bundle::new(images.spool()?);
    let is_archive = is_archive(&content)?;
    content.rewind()?;
    if is_archive {
        bundle.add_archive(content)?;
    } else {
        let look = NewFile {
            mode: DOCKERFILE_MODE,
            ..NewFile::default()
        };
        add(&mut bundle, dockerfile, look, content)?;
    }
    Ok(bundle)
}

fn add(bundle: &mut Bundle, name: &str, look: NewFile, mut content: File) -> io::Result<()> {
    let file = bundle.add_file(name.as_bytes(), look)?;
    let mut piece = vec![0; PIECE];
    loop {
        match content.read(&mut piece)? {
            0 => return Ok(()),
            count => bundle.append(file, &piece[..count])?,
        }
    }
}

/// A name as a source, where some characters mean others.
pub(crate) fn literal(name: &str) -> String {
    let mut out = String::with_capacity(name.len());
    for letter in name.chars() {
        if matches!(letter, '*' | '?' | '[' | '\\') {
            out.push('\\');
        }
        out.push(letter);
    }
    out
}

/// Takes what is ignored out of a context, but for the files `always`.
pub async fn leave_out(mut tree: Tree, ignored: Ignored, always: Vec<String>) -> io::Result<Tree> {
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
            let mut path = directory.clone();
            if !path.is_empty() {
                path.push(b'/');
            }
            path.extend(name);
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
    // What is in a directory comes after it, and may have been taken back.
    for (path, is_directory) in left_out.into_iter().rev() {
        if !is_directory || tree.names(&path)?.is_empty() {
            tree.forget(&path);
        }
    }
    Ok(())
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
