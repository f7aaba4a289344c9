//! The request of a recovery, and the tests of its file.

use std::cell::RefCell;

use shoal_api_types::{
    client::Client,
    wire::{ErrorCode, RecoveryRequest, json},
};
use shoal_types::{
    object::{RecoveryFile, Sensitive},
    wire::backup::{Backup, Repository},
};

use crate::{
    backup::credentials,
    error::{CliError, Result},
    opts::Confirmation,
    output,
    session::retried,
};

pub(crate) struct Attempt {
    pub(super) file: RefCell<RecoveryFile>,
    /// Everything except the file.
    pub(crate) options: RecoveryRequest,
    pub(crate) confirmation: Confirmation,
}

impl Attempt {
    pub(super) fn request(&self) -> RecoveryRequest {
        let file = json::to_bytes(&*self.file.borrow());
        RecoveryRequest {
            recovery_file: Sensitive(String::from_utf8_lossy(&file).into_owned()),
            ..self.options.clone()
        }
    }

    /// Returns the repository of the cluster's backups.
    pub(crate) fn repository(&self) -> Repository {
        let RecoveryFile { target, key, .. } = self.file.borrow().clone();
        Repository {
            target,
            path: "cluster".to_owned(),
            password: key,
        }
    }

    /// Returns whether `--at` and `--cluster` permit this backup of the cluster.
    pub(crate) fn admits(&self, backup: &Backup) -> bool {
        let at = self.options.at.and_then(|at| at.0);
        at.is_none_or(|at| backup.time <= at)
            && backup
                .cluster
                .as_str()
                .starts_with(&self.options.cluster_id)
    }

    /// Switches to the environment's credentials, or else returns the target's `refusal`. The file
    /// comes first, because the variables may belong to another account.
    pub(crate) fn change_credentials(&self, refusal: CliError) -> Result {
        let target = &mut self.file.borrow_mut().target;
        let refused = target.clone();
        let Some(names) = credentials::from_environment(target) else {
            return Err(refusal.wrap(
                "",
                "\nThe credentials are in the recovery file. Edit them there",
            ));
        };
        if *target == refused {
            let fix = format!(
                "\nIf the credentials in the recovery file are outdated, set the current ones in {names}"
            );
            return Err(refusal.wrap("", fix));
        }

        output::note(format!(
            "WARNING: the target refuses the credentials in the recovery file, so {names} are used. \
             Update the file afterwards: shoal backup init --recovery-file FILE"
        ));
        Ok(())
    }

    /// Fails if the swarm is in use, or cannot read the backup.
    pub(crate) async fn check(&self, api: &Client) -> Result {
        output::note("Testing the recovery file");
        loop {
            let request = RecoveryRequest {
                check_only: true,
                ..self.request()
            };
            match retried(|| api.recover(&request, true)).await {
                Err(error) if error.code() == Some(ErrorCode::InvalidArgument) => {
                    self.change_credentials(error)?;
                }
                result => return result.map(drop),
            }
        }
    }
}
