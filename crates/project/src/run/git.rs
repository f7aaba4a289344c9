//! Asks Git about the project's checkout.

use std::{path::Path, process::Stdio, time::Duration};

use shoal_api_types::wire::DeploymentCommit;
use shoal_types::{object::SourceCommit, unattended::Job};
use tokio::{process::Command, time::timeout};

use crate::model::hazard::Behind;

const GIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the commit that is checked out in `directory`, if Git is installed and knows one.
pub(crate) async fn commit(directory: &Path, job: Option<&Job>) -> Option<DeploymentCommit> {
    if let Some(job) = job {
        let SourceCommit {
            hash,
            subject,
            author,
            is_dirty,
            time,
        } = job.commit.clone()?;
        return Some(DeploymentCommit {
            hash,
            subject,
            author,
            is_dirty,
            time,
        });
    }

    let (log, status) = tokio::join!(
        git(
            directory,
            &[
                "log",
                "-1",
                "--no-show-signature",
                "--format=%H%n%ct%n%an%n%s"
            ]
        ),
        git(directory, &["status", "--porcelain", "--", "."]),
    );

    let log = log?;
    let mut fields = log
        .lines()
        .map(|line| line.chars().take(1000).collect::<String>());
    Some(DeploymentCommit {
        hash: fields.next()?,
        time: fields.next()?.parse().ok(),
        author: fields.next()?,
        subject: fields.next().unwrap_or_default(),
        is_dirty: status.is_none_or(|changes| !changes.is_empty()),
    })
}

/// Compares the `checkout` in `directory` with the `live` commit. With `allows_rewrites`, as for the
/// preview of a branch, only an ancestor of that commit or an older one is behind.
pub(crate) async fn behind(
    directory: &Path,
    checkout: &DeploymentCommit,
    live: &DeploymentCommit,
    allows_rewrites: bool,
) -> Option<Behind> {
    // Another client has reported the hash, so it must not reach Git as an option.
    let is_hash = live.hash.len() >= 7 && live.hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hash || live.hash == checkout.hash {
        return None;
    }

    let base = git(directory, &["merge-base", &checkout.hash, &live.hash]).await;
    let is_older = checkout
        .time
        .zip(live.time)
        .is_some_and(|(own, live)| own < live);
    let is_behind = match base.as_deref().map(str::trim) {
        Some(base) if base == live.hash => false,
        Some(base) if base == checkout.hash => true,
        _ if is_older => true,
        _ if allows_rewrites => false,
        // The shallow clone of a CI job has no history to compare.
        None if git(directory, &["rev-parse", "--is-shallow-repository"])
            .await?
            .trim()
            == "true" =>
        {
            false
        }
        None => true,
        Some(base) => !has_rewritten(directory, &checkout.hash, &live.hash, base)
            .await
            .unwrap_or(false),
    };
    is_behind.then(|| Behind {
        checkout: format!("{:.7}", checkout.hash),
        live: format!("{:.7}", live.hash),
    })
}

/// Returns whether a commit after `base` has the files of `live`, or its author, date and subject.
async fn has_rewritten(directory: &Path, checkout: &str, live: &str, base: &str) -> Option<bool> {
    let log = async |count, range: &str| {
        git(
            directory,
            &[
                "log",
                count,
                "--no-show-signature",
                "--format=%T%n%an %at %s",
                range,
            ],
        )
        .await
    };
    let (original, later) = (
        log("-1", live).await?,
        log("-1000", &format!("{base}..{checkout}")).await?,
    );
    Some(
        later
            .lines()
            .any(|line| original.lines().any(|own| own == line)),
    )
}

pub(crate) async fn git(directory: &Path, args: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.args(["--no-optional-locks", "-c", "core.fsmonitor=false", "-C"]);
    command
        .arg(directory)
        .args(args)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = timeout(GIT_TIMEOUT, command.output()).await.ok()?.ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_checkout_is_behind_unless_it_has_the_live_commit_or_a_rewritten_one() {
        let root = tempfile::tempdir().unwrap();
        let run = async |script: &str| {
            let script = format!(
                "c() {{ echo $2 >file; git add file; git -c user.name=Developer -c user.email=dev@example.com commit -q --allow-empty \"$@\"; }}; {script}"
            );
            assert!(
                Command::new("sh")
                    .args(["-ec", &script])
                    .current_dir(&root)
                    .output()
                    .await
                    .unwrap()
                    .status
                    .success()
            );
            commit(root.path(), None).await.unwrap()
        };
        let live = run("git init; c -m one; c -m two; git tag live").await;
        let unfetched = DeploymentCommit {
            hash: "0123abc".to_owned(),

            ..live.clone()
        };
        let newer = DeploymentCommit {
            time: Some(i64::from(u32::MAX)),
            ..unfetched.clone()
        };

        for (script, live, expected) in [
            ("c -m three", &live, false),
            ("git reset live~", &live, true),
            ("c -m other", &live, true),
            ("c -m two", &live, false),
            ("git reset live", &unfetched, true),
            ("git rev-parse HEAD >.git/shallow", &unfetched, false),
            ("true", &newer, true),
        ] {
            let checkout = run(script).await;
            assert_eq!(
                behind(root.path(), &checkout, live, false).await.is_some(),
                expected,
                "{script}"
            );
        }
    }
}
