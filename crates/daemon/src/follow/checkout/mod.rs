//! Fetches one commit, checks it against the limits, and unpacks the files that a project can read.

mod parts;

use std::{collections::BTreeMap, path::Path, time::Duration};

use shoal_image_name::digest::Digest;
use shoal_types::{
    git::{GitError, GitErrorKind as Kind},
    object::SourceCommit,
    selection::Selection,
    unattended::{CHECKOUT, Inputs, Job},
};
use tokio::time::{Instant, sleep};

pub(super) use self::parts::Access;
use super::{
    Result, blocking,
    git::{Git, WORK, explain},
    printable,
    workspace::{Layout, REPOSITORIES, ROOT},
};

/// The limit of the download, and that of the unpacked files.
const MAX_BYTES: u64 = 500_000_000;
const MAX_FILES: usize = 100_000;
const BLOCK: u64 = 4096;

/// The disk space that a checkout leaves to the manager's state.
const RESERVE: u64 = 200_000_000;

const TIMEOUT: Duration = Duration::from_mins(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Matches `..` before any comment of its line.
const PARENT: &str = r"^(([^#]|[^#[:space:]]#+)*[^.#])?\.\.([^.]|$)";

const FETCH: &str = "fetch --quiet --keep --no-tags --no-auto-gc --no-recurse-submodules";
const LINK: &str = "120000";
const SUBMODULE: &str = "160000";

/// A line of `git ls-tree --long`.
#[derive(Debug)]
struct Entry {
    mode: String,
    id: String,
    size: u64,
    path: String,
}

impl Entry {
    fn parse(line: &str) -> Option<Self> {
        let (fields, path) = line.split_once('\t')?;
        let mut fields = fields.split_whitespace();
        Some(Self {
            mode: fields.next()?.to_owned(),
            id: fields.nth(1)?.to_owned(),
            size: fields.next_back()?.parse().unwrap_or(0),
            path: path.to_owned(),
        })
    }

    fn is_in(&self, directory: &str) -> bool {
        self.path != directory && Path::new(&self.path).starts_with(directory)
    }
}

pub(super) struct Checkout<'a> {
    git: Git<'a>,
    work: &'a Path,
    /// The path of a submodule in the checkout. Empty for the followed repository.
    place: &'a str,
    /// The full name of the branch or tag.
    pub(super) reference: String,
    /// Git's name for the commit.
    commit: String,
    deadline: Instant,
    /// The part of the workspace that grows in the current step, and how large it may be.
    measured: &'static str,
    max_bytes: u64,
    pub(super) layout: Layout,
    /// The directory to unpack, and its entries.
    selected: &'a str,
    entries: Vec<Entry>,
}

impl<'a> Checkout<'a> {
    /// Fetches `commit`, or else the newest one.
    pub(super) async fn fetch(git: Git<'a>, work: &'a Path, commit: Option<&str>) -> Result<Self> {
        let (source, refs) = (git.revision.source, git.refs().await?);
        let name = refs.full_name(&source.reference)?;
        let mut checkout = Self {
            git,
            work,
            place: "",
            reference: name.clone(),
            commit: format!("{}^{{commit}}", commit.unwrap_or("FETCH_HEAD")),
            deadline: Instant::now() + TIMEOUT,
            measured: REPOSITORIES,
            max_bytes: u64::MAX,
            layout: Layout::new(),
            selected: &source.directory,
            entries: Vec::new(),
        };
        checkout.max_bytes = checkout.check_space(0).await? + MAX_BYTES;

        checkout.init(&refs.commit(&name)?).await?;

        // The next fetch tells the server what this reference already has.
        let names = format!("+{name}:refs/followed");
        match commit {
            Some(hash) => checkout.download_earlier(hash).await?,
            None => checkout.download(&["--depth=1"], &names).await?,
        }
        checkout.check_space(0).await?;
        Ok(checkout)
    }

    /// Selects `hash` instead of the newest commit. Returns `false` unless it is one of the last
    /// hundred of the branch, because a force-push may have withdrawn it.
    pub(super) async fn go_back_to(&mut self, hash: &str) -> Result<bool> {
        if self.commit().await?.hash == hash {
            return Ok(true);
        }

        self.download(&["--depth=100"], &self.reference).await?;
        let history = self
            .run(&["rev-list", "--max-count=10000", &self.commit, "--"])
            .await?;
        self.commit = format!("{hash}^{{commit}}");
        Ok(history.lines().any(|own| own == hash))
    }

    /// Creates a repository for hashes like this one.
    async fn init(&self, hash: &str) -> Result<()> {
        let format = if hash.len() == 64 { "sha256" } else { "sha1" };
        self.run(&["init", "--quiet", "--object-format", format])
            .await
            .map(drop)
    }

    async fn download(&self, flags: &[&str], name: &str) -> Result<()> {
        let command: Vec<&str> = FETCH.split(' ').collect();
        self.run(
            &[
                &command,
                flags,
                &["--", &self.git.revision.source.url, name],
            ]
            .concat(),
        )
        .await
        .map(drop)
    }

    /// A server with version 0 of Git's protocol sends a commit only as a part of its branch.
    async fn download_earlier(&self, hash: &str) -> Result<()> {
        match self
            .download(&["--no-write-fetch-head", "--depth=1"], hash)
            .await
        {
            Err(_) => {
                self.download(&["--no-write-fetch-head", "--depth=100"], &self.reference)
                    .await
            }
            done => done,
        }
    }

    pub(super) async fn commit(&self) -> Result<SourceCommit> {
        let log = self
            .run(&["log", "-1", "--format=%H%n%ct%n%an%n%s", &self.commit, "--"])
            .await?;
        let field = |index| printable(log.lines().nth(index).unwrap_or_default(), 200);
        Ok(SourceCommit {
            hash: field(0),
            time: field(1).parse().ok(),
            author: field(2),
            subject: field(3),
            is_dirty: false,
        })
    }

    /// Selects the project's directory, or the whole repository if the project may refer to other
    /// files. The deployment sees nothing else, so it cannot depend on anything else.
    ///
    /// An earlier checkout can be updated only if it has the same layout. Git would neither convert
    /// an unchanged file for new attributes, nor empty a directory that has become a submodule.
    pub(super) async fn select(&mut self, selection: &Selection) -> Result<Inputs> {
        let files = &[&selection.files[..], &selection.env_files].concat();
        let directory = self.selected;
        self.list().await?;
        if !self.entries.iter().any(|entry| entry.is_in(directory)) {
            self.entries.clear();
            return Ok(Inputs::default());
        }

        // `--reset` keeps what the index knows about unchanged files.
        self.run(&["read-tree", "--reset", &self.commit]).await?;
        let named = files.iter().map(String::as_str);
        let patterns: Vec<&str> = named
            .chain(["*.yaml", "*.yml", "*.env*", "*compose*"])
            .collect();
        if directory.is_empty()
            || files.iter().any(|file| file.contains(".."))
            || self
                .entries
                .iter()
                .any(|entry| entry.mode == LINK && entry.is_in(directory))
            || !self.search(PARENT, &patterns).await?.is_empty()
        {
            self.selected = "";
        }

        self.layout = (self.entries.iter())
            .filter(|entry| entry.mode == SUBMODULE || entry.path.ends_with(".gitattributes"))
            .map(|entry| format!("{} {} {}", entry.mode, entry.id, entry.path))
            .chain([self.selected.to_owned()])
            .collect();
        self.entries.retain(|entry| entry.is_in(self.selected));
        let tree = self
            .run(&["rev-parse", &format!("{}:{}", self.commit, self.selected)])
            .await?;
        Ok(Inputs {
            digest: printable(&tree, 64),
        })
    }

    async fn list(&mut self) -> Result<()> {
        let list = self
            .run(&["ls-tree", "-rtlz", "--full-tree", &self.commit])
            .await?;
        let entries = list.split('\0').filter_map(Entry::parse);
        self.entries = entries.take(MAX_FILES + 1).collect();
        if self.entries.len() > MAX_FILES {
            return Err(too_large(&format!("has more than {MAX_FILES} files")));
        }
        Ok(())
    }

    /// Returns the inputs of the selected directory in another commit, if the server still has that.
    pub(super) async fn inputs_of(&self, commit: &str) -> Option<Inputs> {
        self.download_earlier(commit).await.ok()?;

        let tree = self
            .run(&["rev-parse", &format!("{commit}:{}", self.selected)])
            .await
            .ok()?;
        Some(Inputs {
            digest: printable(&tree, 64),
        })
    }

    /// Unpacks the selected directory with the parts in [`Job::wanted`]. Returns the object ID of each
    /// path, and the size of the files. `job` learns which paths still lack their real content.
    pub(super) async fn unpack(
        &mut self,
        job: &mut Job,
        access: Access<'_>,
        has_files: bool,
    ) -> Result<(BTreeMap<String, String>, u64)> {
        let bytes = check(&self.entries, self.selected)?;
        if has_files {
            self.run(&["clean", "-ffdxq"]).await?;
        }

        // Attributes such as `eol` can make the files larger than their objects.
        (self.measured, self.max_bytes) = (REPOSITORIES, u64::MAX);
        let downloaded = self.check_space(bytes).await?;
        (self.measured, self.max_bytes) = ("", downloaded + MAX_BYTES);
        self.run(&["checkout", "--quiet", "--", &self.pathspec("*")])
            .await?;

        // A part needs room for its download and for its files.
        let used = self.check_space(0).await?;
        self.max_bytes = used + 2 * MAX_BYTES;
        let mut ids = BTreeMap::new();
        self.complete(job, access, &mut ids).await?;
        if !job.wanted.is_empty() {
            self.check_space(0).await?;
        }
        Ok((ids, used.saturating_sub(downloaded)))
    }

    /// Lists the selected files that match one of `patterns` and contain `expression`.
    async fn search(&self, expression: &str, patterns: &[&str]) -> Result<String> {
        let paths: Vec<String> = patterns
            .iter()
            .map(|pattern| self.pathspec(pattern))
            .collect();
        let mut args = vec!["grep", "--cached", "--threads=1", "-lzE", expression, "--"];
        args.extend(paths.iter().map(String::as_str));
        self.run(&args).await
    }

    fn pathspec(&self, pattern: &str) -> String {
        let escape = |c: char| "*?[\\".contains(c).then_some('\\').into_iter().chain([c]);
        format!(
            "./{}/{pattern}",
            self.selected.chars().flat_map(escape).collect::<String>()
        )
    }

    async fn run(&self, args: &[&str]) -> Result<String> {
        self.run_with(&self.git, args).await
    }

    /// Runs Git in the checkout, until it ends or exceeds a limit.
    async fn run_with(&self, git: &Git<'_>, args: &[&str]) -> Result<String> {
        let files = format!("{WORK}/{ROOT}{CHECKOUT}/{}", self.place);
        let name = Digest::of(self.place.as_bytes());
        let repository = format!("{WORK}/{REPOSITORIES}/{}", name.hex());
        let all = [
            &["-C", &files, "--git-dir", &repository, "--work-tree=."],
            args,
        ]
        .concat();
        let watch = async {
            while Instant::now() < self.deadline {
                sleep(CHECK_INTERVAL).await;
                self.check_space(0).await?;
            }
            Err(explain(
                self.git.revision,
                "the checkout took more than 10 minutes",
            ))
        };

        let output = tokio::select! {
            output = Box::pin(git.run(Some(self.work), &all)) => output?,
            exceeded = watch => return exceeded,
        };
        match (output.status, args) {
            (Some(0), _) | (Some(1), ["grep", ..]) => Ok(output.stdout),
            _ => Err(explain(git.revision, &output.stderr)),
        }
    }

    /// Returns the size of the measured part. Fails if that is too large, or `needed` more do not fit.
    async fn check_space(&self, needed: u64) -> Result<u64> {
        let work = self.work.join(self.measured);
        let (used, disk) = blocking(move || {
            // Git may rename a file during the walk.
            let (used, _) = shoal_fs::tree_usage(&work).unwrap_or_default();
            Ok((used, nix::sys::statvfs::statvfs(&work)?))
        })
        .await?;

        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        if used > self.max_bytes {
            return Err(too_large(&format!(
                "is larger than {} MB",
                MAX_BYTES / 1_000_000
            )));
        }
        if free < RESERVE + needed {
            return Err(Kind::DiskFull.error(format!(
                "the checkout would leave less than {} MB on the leader's disk: free some space there",
                RESERVE / 1_000_000
            )));
        }
        Ok(used)
    }
}

/// Returns the space that the `entries` of `directory` need, if they can be deployed.
fn check(entries: &[Entry], directory: &str) -> Result<u64> {
    if entries.is_empty() {
        return Err(Kind::Directory.error(format!(
            "the commit has no directory /{directory}, so nothing was changed: add it, or follow another with URL#BRANCH:DIRECTORY"
        )));
    }

    let sizes = entries.iter().map(|entry| entry.size.max(BLOCK));
    match sizes.fold(0, u64::saturating_add) {
        bytes @ ..=MAX_BYTES => Ok(bytes),
        _ => Err(too_large(&format!(
            "is larger than {} MB when unpacked",
            MAX_BYTES / 1_000_000
        ))),
    }
}

fn too_large(excess: &str) -> GitError {
    Kind::TooLarge.error(format!(
        "the repository {excess}: remove files, or deploy it from CI"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(lines: &[&str]) -> std::result::Result<u64, Kind> {
        let entries: Vec<_> = lines.iter().copied().filter_map(Entry::parse).collect();
        check(&entries, "shop").map_err(|error| error.kind)
    }

    #[test]
    fn a_commit_is_judged_before_it_is_unpacked() {
        let large = "100644 blob 1a 300000000\tshop/zeros";
        assert_eq!(
            checked(&[large, "040000 tree 2b       -\tshop/a b"]),
            Ok(300_004_096)
        );
        assert_eq!(checked(&[large, large]), Err(Kind::TooLarge));
        assert_eq!(checked(&["160000 commit 3c -\tshop/theme"]), Ok(BLOCK));
        assert_eq!(checked(&[]), Err(Kind::Directory));
    }
}
