//! The cost of `--userns-remap`.

use std::{fs, path::Path, time::Instant};

use anyhow::Result;

use super::{millis, run};
use crate::{
    stats::{Series, Unit},
    swarm::daemon::Daemon,
};

/// Runs containers alternately on a daemon with the flag and on one without. Returns the samples in that order.
pub(crate) async fn measure(
    dir: &Path,
    shoal: &Path,
    image: &[u8],
    samples: usize,
) -> Result<[Series; 2]> {
    fs::create_dir(dir)?;
    let mut daemons = [
        Daemon::remapped(&dir.join("on"), shoal, image).await?,
        Daemon::shoal(&dir.join("off"), shoal, image).await?,
    ];
    let mut all = [(); 2].map(|()| Series::new("API lifecycle with --userns-remap", Unit::Millis));
    for _ in 0..3 {
        for (daemon, series) in daemons.iter_mut().zip(&mut all) {
            for _ in 0..samples {
                let started = Instant::now();
                run(&mut daemon.engine, &daemon.image).await?;
                series.samples.push(millis(started));
            }
        }
    }
    daemons.into_iter().try_for_each(Daemon::end)?;
    Ok(all)
}
