//! `shoal daemon` and `shoal purge`: turns flags and `daemon.json` into the daemon's configuration, and runs it.

mod args;
mod file;
mod keys;
mod log_opts;
mod merge;
mod proxies;
mod remap;
mod rootless;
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
    if merged.args.rootless {
        let missing = shoal_daemon::rootless::missing_requirements();
        rootless::enter(&config.data_root, &config.exec_root, missing)?;
    }
    config.warnings.extend(crate::heap::purge_in_background());
    let reload = move || settings::resolve(&merged.reloaded(flags.load()?)?);
    shoal_daemon::run(config, Box::new(reload))
}

pub(crate) fn purge(args: &PurgeArgs) -> Result<()> {
    let data = match &args.data_root {
        Some(path) => path.clone(),
        None if args.rootless => rootless::data_root()?,
        None => args::DATA_ROOT.into(),
    };
    let exec = match &args.exec_root {
        Some(path) => path,
        None if args.rootless => rootless::exec_root()?,
        None => std::path::Path::new(args::EXEC_ROOT),
    };
    if args.rootless {
        rootless::enter(&data, exec, Vec::new())?;
    }

    for (directory, names) in shoal_daemon::purge(&data, exec)? {
        let (directory, names) = (directory.display(), names.join(", "));
        note(format!(
            "kept {directory}, because it holds files that the daemon did not create: {names}"
        ));
    }
    Ok(())
}
