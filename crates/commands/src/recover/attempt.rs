//! The request of a recovery, and the tests of its file.

use std::cell::{Cell, RefCell};

use shoal_api_types::{
    client::Client,
    wire::{ErrorCode, RecoveryRequest, json},
};
use shoal_types::{
    object::{RecoveryFile, Sensitive},
    wire::backup::Repository,
};

use crate::{
    backup::credentials,
    error::{CliError, Result},
    opts::Confirmation,
    output,
    stack::retry::retry,
};

pub(crate) struct Attempt {
    pub(super) file: RefCell<RecoveryFile>,
    /// Everything except the file.
    pub(crate) options: RecoveryRequest,
    pub(crate) confirmation: Confirmation,
    /// Release 0.4.0 would ignore an option, or the data on a server.
    pub(crate) needs_upgrade: Cell<bool>,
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
            match retry(async |_| Ok(api.recover(&request, true).await?)).await {
                Err(error) if error.code() == Some(ErrorCode::InvalidArgument) => {
                    self.change_credentials(error)?
                }
                Ok(plan) if plan.cluster_id.is_empty() && self.needs_upgrade.get() => {
                    return Err(CliError::message(
                        "the servers' release is too old for this recovery. Upgrade them, and run the command again",
                    ));
                }
                result => return result.map(drop),
            }
        }
    }
}
