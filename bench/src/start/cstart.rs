//! Compares a start without a prepared sandbox with the minimal start of `cstart.c`.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, ensure};

use super::{COLD, GAP, Plan, ours::OurRuntime, stamp};
use crate::{
    deadline::Deadline,
    stats::{Series, Unit},
};

/// Returns the times of Shoal and of `program`. Each sample follows an unmeasured start and a pause of 40 ms.
pub(super) async fn compare(
    program: &Path,
    plan: &Plan,
    ours: &OurRuntime,
    deadline: Deadline,
) -> Result<[Series; 2]> {
    let mut pair = [COLD; 2].map(|case| Series::new(case, Unit::Millis));
    while deadline.allows(pair[0].samples.len(), plan.rounds) {
        // This start also keeps the pool from adopting the shape of the next one.
        ours.run().await?;
        tokio::time::sleep(GAP * 2).await;
        let cold = ours.run_cold().await?.to_main;

        let output = Command::new(program)
            .arg(&plan.dir)
            .arg(&plan.cgroup)
            .output()
            .context("start cstart")?;
        ensure!(
            output.status.success(),
            "cstart failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        // The kernel deletes the program's bridge in the background.
        tokio::time::sleep(GAP * 2).await;

        for (series, time) in pair.iter_mut().zip([cold, stamp(&output.stdout)?]) {
            series.samples.push(time.as_secs_f64() * 1e3);
        }
    }
    Ok(pair)
}
