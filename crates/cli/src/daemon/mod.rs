//! `shoal daemon` and `shoal purge`: turns flags and `daemon.json` into the daemon's configuration, and runs it.

mod args;
mod file;
mod keys;
mod log_opts;
mod merge;
mod proxies;
mod remap;
mod runtimes;
mod settings;
mod values;

use anyhow::Result;
use shoal_commands::output::note;

pub(crate) use self::{args::PurgeArgs, merge::DaemonFlags};

pub(crate) fn run(flags: DaemonFlags) -> Result<()> {
    let merged = flags.load()?;
    let mut config = settings::resolve(&merged)?;
    if merged.args.validate {
        for warning in &config.warnings {
            note(format!("WARNING: {warning}"));
        }
        note("configuration OK");
        return Ok(());
    }
    proxies::export(&merged.args);
    config.warnings.extend(crate::heap::purge_in_background());
    let reload = move || settings::resolve(&merged.reloaded(flags.load()?)?);
    shoal_daemon::run(config, Box::new(reload))
}

pub(crate) fn purge(args: &PurgeArgs) -> Result<()> {
    for (directory, names) in shoal_daemon::purge(&args.data_root, &args.exec_root)? {
        let (directory, names) = (directory.display(), names.join(", "));
        note(format!(
            "kept {directory}, because it holds files that the daemon did not create: {names}"
        ));
    }
    Ok(())
}
