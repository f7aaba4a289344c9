//! The requests of `shoal forge`. They run on the leader.

use shoal_forge::Forge;
use shoal_raft_store::{Change, State};
use shoal_types::{
    forge::{ForgeAccount, ForgeKind},
    object::{Cluster, Following, Sensitive},
};

use crate::{Control, ControlError, backups::commit, projects::following};

const MAX_FORGES: usize = 16;

/// Returns the projects that follow a repository of `forge`, without their previews.
pub fn followers<'a>(
    state: &'a State,
    forge: &'a ForgeAccount,
) -> impl Iterator<Item = (&'a str, &'a Following)> {
    following::all(state).filter(|(_, own)| {
        own.preview.is_none()
            && own
                .git
                .iter()
                .any(|git| forge.repository(&git.source).is_some())
    })
}

impl Control {
    /// Tests `token`, and stores it in place of any earlier one for `url`.
    pub async fn add_forge(
        &self,
        url: String,
        kind: Option<ForgeKind>,
        token: Sensitive,
    ) -> Result<ForgeAccount, ControlError> {
        self.state().await?;
        let failed =
            |error| ControlError::precondition(format!("failed to connect to {url}: {error}"));
        let kind = match kind {
            Some(kind) => kind,
            None => shoal_forge::detect(&url).await.map_err(failed)?,
        };
        let client = Forge::new(kind, &url, &token.0).map_err(failed)?;
        let login = client.account().await.map_err(failed)?;

        let account = ForgeAccount {
            kind,
            url,
            token,
            login,
        };
        let decide = |state: &State| {
            let mut all = others(state, &account.url);
            if all.len() >= MAX_FORGES {
                return Err(ControlError::precondition(format!(
                    "a cluster can have at most {MAX_FORGES} forges: remove one with shoal forge rm"
                )));
            }
            all.push(account.clone());
            store(state, all)
        };
        commit(&self.store, &decide).await?;
        Ok(account)
    }

    pub async fn remove_forge(&self, url: &str) -> Result<(), ControlError> {
        self.state().await?;
        let decide = |state: &State| {
            let Some(forge) = following::forges(state).iter().find(|own| own.url == url) else {
                return Err(ControlError::precondition(format!(
                    "{url} is not connected. List the forges with: shoal forge ls"
                )));
            };

            // Without the forge, a commit that has failed its checks would be deployed at once.
            let needs_it = |own: &Following| {
                let mut settings = own.git.iter().map(|git| &git.pipeline);
                settings.any(|set| {
                    set.needs_forge() || !(set.ignores_checks || own.gate.waiting.is_empty())
                })
            };
            if let Some((stack, _)) = followers(state, forge).find(|(_, own)| needs_it(own)) {
                return Err(ControlError::precondition(format!(
                    "{stack} waits for the checks of {url}, or has previews. First run: shoal project -p {stack} follow --ignore-checks --previews=false"
                )));
            }
            store(state, others(state, url))
        };
        commit(&self.store, &decide).await
    }
}

fn others(state: &State, url: &str) -> Vec<ForgeAccount> {
    let others = following::forges(state).iter().filter(|own| own.url != url);
    others.cloned().collect()
}

fn store(state: &State, forges: Vec<ForgeAccount>) -> Result<Vec<Change>, ControlError> {
    let stored = state.cluster().ok_or(ControlError::NoCluster)?;
    let (version, mut cluster) = (stored.meta.version, Box::new(Cluster::clone(stored)));
    cluster.extensions.forges = forges;
    Ok(vec![Change::UpdateCluster { version, cluster }])
}
