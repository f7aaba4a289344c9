//! `shoal system prune`: removes unused containers, networks, volumes, images and build cache.

use clap::Args;
use shoal_api_types::client::Filters;

use crate::{
    container,
    error::{CliError, Result},
    image, network, output,
    prune::PruneFlags,
    session::Session,
    volume,
};

#[derive(Debug, Default, Args)]
pub(crate) struct PruneArgs {
    /// Remove all unused images, not just untagged ones
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    flags: PruneFlags,
    /// Prune anonymous volumes
    #[arg(long)]
    volumes: bool,
}

pub(super) async fn run(session: &Session, args: &PruneArgs) -> Result {
    let mut others = args.flags.filters();
    let until = others.take("until");
    if args.volumes && !until.is_empty() {
        return Err(CliError::message(
            "the \"until\" filter is not supported with \"--volumes\": remove one of them",
        ));
    }
    args.flags.ask(&question(args))?;
    let confirmed = PruneFlags {
        filter: args.flags.filter.clone(),
        force: true,
    };
    let mut reclaimed = container::prune(session, &confirmed).await?;
    network::prune(session, &confirmed).await?;
    if args.volumes {
        reclaimed += volume::prune(session, false, &confirmed).await?;
    }
    reclaimed += image::prune(session, args.all, &confirmed).await?;
    // The build cache has no labels, so it can only be filtered by age.
    if others.is_empty() {
        let until = until.iter().fold(Filters::default(), |filters, time| {
            filters.with("until", time)
        });
        reclaimed += build_cache(session, args.all, &until).await?;
    }
    output::reclaimed(reclaimed)
}

async fn build_cache(session: &Session, all: bool, filters: &Filters) -> Result<u64> {
    let report = match session.api.prune_builds(all, filters).await {
        // The daemon has no builder.
        Err(error) if matches!(error.status(), Some(404 | 501)) => return Ok(0),
        report => report?,
    };
    output::deleted("build cache objects", report.deleted)?;
    Ok(report.reclaimed)
}

/// Docker's confirmation prompt, which lists everything that will be removed.
fn question(args: &PruneArgs) -> String {
    let mut lines = vec![
        "all stopped containers",
        "all networks not used by at least one container",
    ];
    if args.volumes {
        lines.push("all anonymous volumes not used by at least one container");
    }
    lines.extend(if args.all {
        [
            "all images without at least one container associated to them",
            "all build cache",
        ]
    } else {
        ["all dangling images", "unused build cache"]
    });
    let mut text = "WARNING! This will remove:\n".to_owned();
    for line in lines {
        text.push_str(&format!("  - {line}\n"));
    }
    let filters = args.flags.filters().to_query();
    if !filters.is_empty() {
        text.push_str(&format!(
            "\n  Items to be pruned will be filtered with:\n  - {filters}\n"
        ));
    }
    text + "\nAre you sure you want to continue?"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_what_will_be_gone() {
        let plain = question(&PruneArgs::default());
        assert!(plain.contains("- all dangling images\n") && !plain.contains("volumes"));
        let args = PruneArgs {
            all: true,
            volumes: true,
            flags: PruneFlags {
                filter: vec!["label=a".parse().unwrap()],
                force: false,
            },
        };
        let all = question(&args);
        for words in ["anonymous volumes", "all images without", "label"] {
            assert!(all.contains(words), "{all}");
        }
    }
}
