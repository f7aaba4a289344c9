//! Ends a deployment whose commit is replaced before it has changed production.

use std::future::pending;

use shoal_manager::Revision;
use shoal_types::{
    object::{FollowedGit, SourceCommit},
    unattended::{Inputs, Outcome, Report},
};
use tokio::{io::AsyncWriteExt as _, net::UnixListener, time::timeout};

use super::{Result, Runner, checkout::Checkout, failed, git::Git};

impl Runner {
    /// Returns once a commit has other files for the project than the one in `deployed`. The last
    /// check happens when the deployment connects to `gate`, and an error then ends it too.
    pub(super) async fn until_replaced(
        &self,
        git: &FollowedGit,
        deployed: &Report,
        gate: UnixListener,
    ) -> Result<Report> {
        let mut known = deployed.clone();
        loop {
            let request = timeout(git.interval, gate.accept()).await.ok();
            let checked = self.refresh(git, &mut known).await;
            if known.inputs != deployed.inputs {
                return Ok(Report {
                    outcome: Outcome::Superseded,
                    error: "a newer commit has replaced this one".to_owned(),
                    ..known
                });
            }

            if let Some(request) = request {
                checked?;
                let (mut stream, _) = request.map_err(failed("answer the deployment"))?;
                // A deployment that has ended reports that by itself.
                let _ = stream.write_all(b"y").await;
                return pending().await;
            }
        }
    }

    /// Gives `known` the newest commit and its inputs.
    async fn refresh(&self, git: &FollowedGit, known: &mut Report) -> Result<()> {
        let revision = Revision {
            source: &git.source,
            credentials: &git.credentials,
        };
        let head = self
            .poller
            .refs(&self.volatile, revision)
            .await?
            .commit(&git.source.reference)?;
        if known.commit.iter().any(|commit| commit.hash == head) {
            return Ok(());
        }

        let (commit, inputs) = self.examine(git, None).await?;
        (known.commit, known.inputs) = (Some(commit), Some(inputs));
        Ok(())
    }

    /// Fetches `commit`, or else the newest one, and returns it with its inputs.
    pub(super) async fn examine(
        &self,
        git: &FollowedGit,
        commit: Option<&str>,
    ) -> Result<(SourceCommit, Inputs)> {
        let revision = Revision {
            source: &git.source,
            credentials: &git.credentials,
        };
        let work = self.workspaces.create().await?;
        let mut checkout =
            Checkout::fetch(Git::new(&self.volatile, revision)?, &work, commit).await?;
        Ok((
            checkout.commit().await?,
            checkout.select(&git.selection).await?,
        ))
    }
}

/// Lets a commit that has passed its checks continue. A newer one may never pass them.
pub(super) async fn admit(gate: UnixListener) -> Result<Report> {
    let (mut stream, _) = gate
        .accept()
        .await
        .map_err(failed("answer the deployment"))?;
    let _ = stream.write_all(b"y").await;
    pending().await
}
