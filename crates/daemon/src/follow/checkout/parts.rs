//! Fetches the submodules and Git LFS files that a project has asked for.
//!
//! Anyone who can push chooses their URLs. Without the administrator's `--allow git=`, a commit could
//! make the leader connect to any host, or copy every repository that its credentials open.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use shoal_manager::Revision;
use shoal_types::{
    Allow,
    git::{GitCredentials, GitError, GitErrorKind, GitSource, Transport},
    object::{AccessRole, Grant},
    selection::FILTERED,
    unattended::{CHECKOUT, Job},
};

use super::{Checkout, Entry, SUBMODULE, check};
use crate::follow::{Result, git::Git, printable, workspace};

/// The number of paths in one command, which keeps it below the kernel's limit.
const BATCH: usize = 400;

/// What the followed project may fetch.
#[derive(Clone, Copy)]
pub(in crate::follow) struct Access<'a> {
    pub(in crate::follow) followed: Revision<'a>,
    pub(in crate::follow) grant: &'a Grant,
    /// The directory for credentials.
    pub(in crate::follow) volatile: &'a Path,
}

impl Access<'_> {
    /// Resolves a URL from the repository `base`. The error tells the user how to permit it.
    fn admit(&self, base: &GitSource, url: &str) -> std::result::Result<GitSource, String> {
        let source = base.join(url).ok();
        let needed = source.as_ref().and_then(|own| {
            Allow::git(&format!(
                "{}/{}",
                own.server(),
                own.parts().1.trim_start_matches('/')
            ))
        });
        let Some((source, needed)) = source.zip(needed) else {
            return Err("The cluster cannot use its URL: commit a relative one, or one of a server without a login".to_owned());
        };

        if source.transport() == Transport::Ssh && !self.is_own_server(&source) {
            return Err(format!(
                "The cluster has no host key for {}: commit a relative URL, or one that starts with https://",
                source.server()
            ));
        }
        let is_allowed = self.grant.allow.iter().any(|own| own.covers(&needed));
        if !is_allowed && self.grant.role != AccessRole::Admin {
            return Err(format!(
                "To let the cluster fetch it, add --allow {needed} to the flags of shoal project follow"
            ));
        }
        Ok(source)
    }

    fn is_own_server(&self, source: &GitSource) -> bool {
        let own = self.followed.source;
        (own.transport(), own.server()) == (source.transport(), source.server())
    }

    /// Only the followed repository's server gets its credentials.
    fn credentials(&self, source: &GitSource) -> GitCredentials {
        let own = self
            .is_own_server(source)
            .then_some(self.followed.credentials);
        own.cloned().unwrap_or_default()
    }
}

impl Checkout<'_> {
    /// Adds the wanted parts to the unpacked files, and describes the result in `job` and `ids`.
    pub(super) async fn complete(
        &self,
        job: &mut Job,
        access: Access<'_>,
        ids: &mut BTreeMap<String, String>,
    ) -> Result<()> {
        let entries = self.entries.iter();
        ids.extend(entries.map(|entry| (self.name_of(&entry.path), entry.id.clone())));
        let filtered = self
            .run(&[&["ls-files", "-z"], &FILTERED[..]].concat())
            .await?;
        job.filtered.extend(
            filtered
                .split_terminator('\0')
                .map(|name| self.path_of(name)),
        );

        let large = self
            .run(&["ls-files", "-z", "--", ":(attr:filter=lfs)"])
            .await?;
        job.has_lfs |= !large.is_empty();
        let large: Vec<_> = large
            .split_terminator('\0')
            .filter(|name| job.wanted.contains_key(&self.path_of(name)))
            .collect();
        if !large.is_empty()
            && let Some(reason) = self.fetch_large(&large, access).await?
        {
            job.wanted.extend(
                large
                    .iter()
                    .map(|name| (self.path_of(name), reason.clone())),
            );
        }

        for entry in self.entries.iter().filter(|own| own.mode == SUBMODULE) {
            let path = self.path_of(&entry.path);
            if job.wanted.contains_key(&path) {
                let reason = match self.source_of(entry, access).await {
                    Ok(source) => {
                        let fetched = self.fetch_submodule(entry, &source, job, access, ids);
                        match Box::pin(fetched).await {
                            Ok(()) => continue,
                            // The project may still work without it, and a retry would not help.
                            Err(error) if error.kind == GitErrorKind::Denied => {
                                format!("It was not fetched: {error}")
                            }
                            Err(error) => {
                                let name = self.name_of(&entry.path);
                                return Err(of_part(&error, &format!("the submodule {name}")));
                            }
                        }
                    }
                    Err(reason) => reason,
                };
                job.wanted.insert(path.clone(), reason);
            }
            job.submodules.push(path);
        }
        Ok(())
    }

    /// The error says why the submodule stays empty.
    async fn source_of(
        &self,
        entry: &Entry,
        access: Access<'_>,
    ) -> std::result::Result<GitSource, String> {
        // A crafted tree can have a link with the same name, through which Git would write elsewhere.
        let files = workspace::files(self.work);
        let directory = files.join(self.name_of(&entry.path));
        let mut parents = directory.ancestors().take_while(|own| *own != files);
        let is_link = parents.any(Path::is_symlink);

        let settings = self.settings(".gitmodules").await;
        let url = settings.iter().find_map(|(key, path)| {
            let name = key.strip_suffix(".path").filter(|_| *path == entry.path)?;
            settings.get(&format!("{name}.url"))
        });
        let url = url
            .filter(|_| !is_link)
            .ok_or("Add its URL to .gitmodules")?;
        access.admit(self.git.revision.source, url)
    }

    async fn fetch_submodule(
        &self,
        entry: &Entry,
        source: &GitSource,
        job: &mut Job,
        access: Access<'_>,
        ids: &mut BTreeMap<String, String>,
    ) -> Result<()> {
        let (place, credentials) = (&self.name_of(&entry.path), &access.credentials(source));
        let mut part = Checkout {
            git: Git::new(
                access.volatile,
                Revision {
                    source,
                    credentials,
                },
            )?,
            work: self.work,
            place,
            // For a server that sends a commit only as a part of a branch.
            reference: "refs/heads/*:refs/heads/*".to_owned(),
            commit: format!("{}^{{commit}}", entry.id),
            deadline: self.deadline,
            max_bytes: self.max_bytes,
            measured: self.measured,
            layout: Vec::new(),
            selected: "",
            entries: Vec::new(),
        };
        part.init(&entry.id).await?;
        if part.list().await.is_err() {
            part.download_earlier(&entry.id).await?;
            // The error is retried, because the commit may still arrive.
            part.run(&["cat-file", "-e", &part.commit])
                .await
                .map_err(|_| {
                    GitErrorKind::Reference.error(format!(
                        "{} has no commit {:.12}: push it there",
                        source.url, entry.id
                    ))
                })?;
            part.list().await?;
        }
        part.check_space(check(&part.entries, "")?).await?;
        part.run(&["read-tree", &part.commit]).await?;
        part.run(&["checkout", "--quiet", "--", "."]).await?;
        part.complete(job, access, ids).await
    }

    /// Replaces the pointers in `names` with their files, or returns why that is not permitted.
    async fn fetch_large(&self, names: &[&str], access: Access<'_>) -> Result<Option<String>> {
        let repository = self.git.revision.source;
        let source = match self.settings(".lfsconfig").await.get("lfs.url") {
            Some(url) => match access.admit(repository, url) {
                Ok(source) => source,
                Err(reason) => return Ok(Some(reason)),
            },
            None => lfs_server(repository),
        };
        let credentials = &access.credentials(&source);
        let git = match Git::for_lfs(
            access.volatile,
            Revision {
                source: &source,
                credentials,
            },
        ) {
            Ok(git) => git,
            Err(error) => return Ok(Some(format!("It was not fetched: {error}"))),
        };

        // This setting overrides every URL in `.lfsconfig`.
        let url = format!("lfs.url={}", source.url);
        let checkout = [
            "--literal-pathspecs",
            "-c",
            &url,
            "-c",
            "filter.lfs.process=git-lfs filter-process",
            "-c",
            "filter.lfs.required=true",
            "checkout",
            "--quiet",
            &self.commit,
            "--",
        ];
        for names in names.chunks(BATCH) {
            // Git would not write a file that it considers unchanged.
            let remove = ["--literal-pathspecs", "rm", "--quiet", "--force", "--"];
            self.run(&[&remove, names].concat()).await?;
            self.run_with(&git, &[&checkout, names].concat())
                .await
                .map_err(|error| of_part(&error, "a Git LFS file"))?;
        }
        Ok(None)
    }

    /// Reads a file of the commit in Git's configuration format. A missing or broken one is empty.
    async fn settings(&self, name: &str) -> BTreeMap<String, String> {
        let blob = format!("{}:{name}", self.commit);
        let list = self
            .run(&["config", "--no-includes", "--blob", &blob, "-lz"])
            .await;
        let list = list.unwrap_or_default();
        let pairs = list.split('\0').filter_map(|own| own.split_once('\n'));
        pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    /// Returns the name of an entry relative to the followed repository.
    fn name_of(&self, entry: &str) -> String {
        Path::new(self.place).join(entry).display().to_string()
    }

    fn path_of(&self, entry: &str) -> PathBuf {
        Path::new(CHECKOUT).join(self.name_of(entry))
    }
}

/// Returns the server that Git LFS uses by default. Over SSH, the repository's server names it.
fn lfs_server(repository: &GitSource) -> GitSource {
    let base = repository
        .url
        .trim_end_matches('/')
        .trim_end_matches(".git");
    let url = match repository.transport() {
        Transport::Ssh => repository.url.clone(),
        Transport::Http | Transport::Https => format!("{base}.git/info/lfs"),
        Transport::Git => format!("{}.git/info/lfs", base.replacen("git", "https", 1)),
    };
    GitSource {
        url,
        ..repository.clone()
    }
}

fn of_part(error: &GitError, part: &str) -> GitError {
    error.kind.error(format!(
        "the project needs {}: {error}",
        printable(part, 200)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_allowed_urls_are_fetched_and_only_the_own_server_gets_the_credentials() {
        let source: GitSource = "git@a.test:team/shop.git".parse().unwrap();
        let credentials = GitCredentials {
            host_key: Some("key".to_owned()),
            ..GitCredentials::default()
        };
        let allow = ["git=a.test/team", "git=b.test"];
        let access = Access {
            followed: Revision {
                source: &source,
                credentials: &credentials,
            },
            grant: &Grant {
                allow: allow.iter().map(|own| own.parse().unwrap()).collect(),
                ..Grant::of(AccessRole::Deploy)
            },
            volatile: Path::new("/"),
        };

        for (url, expected) in [
            ("../theme.git", Ok(true)),
            ("https://a.test/team/theme", Ok(false)),
            ("https://b.test/theme", Ok(false)),
            ("../../other/keys.git", Err("--allow git=a.test/other/keys")),
            ("https://c.test/theme", Err("--allow git=c.test/theme")),
            ("git@b.test:theme", Err("no host key")),
            ("git@a.test:team/../other/keys", Err("cannot use its URL")),
            ("https://a.test/team/%2e%2e/keys", Err("cannot use its URL")),
            ("file:///var/lib/shoal", Err("cannot use its URL")),
        ] {
            match (access.admit(&source, url), expected) {
                (Ok(own), Ok(is_trusted)) => {
                    assert_eq!(access.credentials(&own) == credentials, is_trusted, "{url}");
                }
                (Err(text), Err(part)) => assert!(text.contains(part), "{url}: {text}"),
                (result, _) => panic!("{url}: {result:?}"),
            }
        }
    }
}
