//! Waits for the backups that the cluster takes.

use std::{collections::BTreeMap, time::Duration};

use shoal_api_types::{
    client::Client,
    wire::{BackupOverview, BackupRepository},
};

use crate::{
    error::{Error, Result},
    model::event::{Fraction, ProgressLines, Reporter},
    run::wait::Wait,
    text::human,
};

/// How long the cluster may fail to answer, as during an election.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for the `pending` runs. Returns the name and a description of each new backup, and the
/// errors of the other runs.
pub async fn wait(
    api: &Client,
    reporter: &dyn Reporter,
    board: &mut dyn ProgressLines,
    mut pending: BTreeMap<String, u64>,
) -> Result<(Vec<(String, String)>, Vec<Error>)> {
    let (mut saved, mut errors) = (Vec::new(), Vec::new());
    Wait::unlimited(reporter)
        .until(async |_| {
            let overview = poll(api, reporter).await?;
            let repositories = [overview.repositories, overview.projects].concat();
            for (name, number) in std::mem::take(&mut pending) {
                let found = repositories.iter().find(|r| r.name == name);
                let ended = found.filter(|repository| repository.runs >= number);

                if ended.is_none()
                    && let Some(progress) = found.and_then(|r| r.progress.as_ref())
                {
                    let fraction = (progress.total_bytes > 0).then_some(Fraction {
                        current: progress.bytes,
                        total: progress.total_bytes,
                        counts: true,
                    });
                    board.show(&name, &progress.phase, fraction)?;
                    pending.insert(name, number);
                    continue;
                }

                board.remove(&name);
                match outcome(&name, ended) {
                    Ok(line) => saved.push((name, line)),
                    Err(error) => errors.push(error),
                }
            }
            Ok(pending.is_empty().then_some(()))
        })
        .await?;
    Ok((saved, errors))
}

async fn poll(api: &Client, reporter: &dyn Reporter) -> Result<BackupOverview> {
    Wait::within(reporter, OUTAGE_TIMEOUT)
        .until(async |is_late| match api.backup_overview().await {
            Ok(overview) => Ok(Some(overview)),
            Err(_) if !is_late => Ok(None),
            Err(error) => {
                let hint = "\nThe backups may still complete: see \"shoal backup ls\"";
                Err(Error::from(error).wrap("", hint))
            }
        })
        .await
}

fn outcome(name: &str, ended: Option<&BackupRepository>) -> Result<String> {
    let problem = match ended {
        None => "the run was cancelled, because the volume or the settings changed".to_owned(),
        Some(ended) if !ended.error.is_empty() => ended.error.clone(),
        // The new backup may share the damaged data.
        Some(ended) if ended.status == "damaged" => ended.repository_error.clone(),
        Some(BackupRepository {
            last_id,
            size: Some(size),
            ..
        }) => {
            let (id, size) = (human::short_id(last_id), human::binary_size(*size));
            return Ok(format!("{name}: saved {size} as backup {id}"));
        }
        Some(_) => "the volume was replaced during the run".to_owned(),
    };
    Err(Error::message(format!(
        "failed to back up {name}: {problem}"
    )))
}
