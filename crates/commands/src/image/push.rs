//! `shoal image push`.

use clap::Args;
use shoal_project::model::reference::{Reference, parse};

use crate::{
    error::{CliError, Result},
    output::{
        self,
        progress::{self, Board},
    },
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct PushArgs {
    /// Push all tags of an image to the repository
    #[arg(short, long)]
    all_tags: bool,
    /// Suppress verbose output
    #[arg(short, long)]
    quiet: bool,
    #[arg(value_name = "NAME[:TAG]")]
    name: String,
}

pub(super) async fn push(session: &Session, args: &PushArgs) -> Result {
    let named = with_tag(&args.name, args.all_tags, args.quiet)?;
    if named.digest().is_some() {
        return Err(CliError::message("cannot push a digest reference"));
    }
    push_one(session, &named, args.quiet).await?;
    if args.quiet {
        output::line(named.to_string())?;
    }
    Ok(())
}

/// Parses the argument of `push` or `pull`, and adds the default tag unless all tags are selected.
pub(super) fn with_tag(name: &str, all_tags: bool, quiet: bool) -> Result<Reference> {
    let reference = parse(name)?;
    match (reference.is_name_only(), all_tags) {
        (false, true) => Err(CliError::message("tag can't be used with --all-tags/-a")),
        (true, false) => {
            if !quiet {
                output::line("Using default tag: latest")?;
            }
            Ok(reference.with_default_tag())
        }
        _ => Ok(reference),
    }
}

/// Pushes one tag, or all tags if the reference has none. Returns the digest of the last manifest.
pub(crate) async fn push_one(
    session: &Session,
    named: &Reference,
    is_quiet: bool,
) -> Result<Option<String>> {
    let auth = session.config.registry_auth(named)?;
    let call = session.api.push_image(&named.familiar_name(), Some(&auth));
    let call = call.query("tag", named.tag().unwrap_or(""));
    let aux = progress::stream(call, Board::new(is_quiet)).await?;
    Ok(aux["Digest"].as_str().map(str::to_owned))
}
