//! Decides what each mounted path of the project becomes. This module does no IO.

use std::{collections::BTreeSet, path::Path};

use shoal_image_name::digest::Digest;
use shoal_types::project_files::SINGLE_FILE;

use super::{
    earlier::{Earlier, WRITABLE_LABEL},
    guess::{Guess, Local, guess},
    source::{NodePath, Setting, Source},
};
use crate::model::stack::Stack;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Each replica gets a copy of the deployment's content.
    Shipped,
    /// A volume, or a part of one. `root` is the [`Source::id`] that the whole volume replaces.
    Data {
        volume: String,
        root: String,
        subpath: String,
    },
    Bind(NodePath),
}

/// Returns the kind of each source. A directory must precede the sources inside it.
pub(crate) fn decide(
    stack: &Stack<'_>,
    sources: &[Source],
    host_paths: &BTreeSet<String>,
    earlier: &Earlier,
) -> Vec<Kind> {
    let mut kinds = Vec::new();
    for (source, bind) in sources.iter().zip(earlier.binds(sources, host_paths)) {
        let is_known = |name: &str| {
            let is_planned =
                |kind: &Kind| matches!(kind, Kind::Data { volume, .. } if volume == name);
            earlier.knows_volume(name) || kinds.iter().any(is_planned)
        };
        let volume = enclosing_volume(stack, &source.id, is_known);
        kinds.push(kind(stack, source, sources, volume, bind, earlier));
    }
    kinds
}

/// `volume` and `bind` are the places that already hold the path's data, if any.
fn kind(
    stack: &Stack<'_>,
    source: &Source,
    all: &[Source],
    volume: Option<Kind>,
    bind: Option<NodePath>,
    earlier: &Earlier,
) -> Kind {
    let new_volume = || {
        data(
            stack,
            &source.id,
            if source.is_file() { SINGLE_FILE } else { "" },
        )
    };
    let new_bind = || NodePath {
        path: source.absolute.clone(),
        constraint: earlier
            .local_node
            .as_ref()
            .map(|id| format!("node.id=={id}")),
        is_written: false,
    };
    match source.setting {
        Some(Setting::Files | Setting::Scratch) => return Kind::Shipped,
        Some(Setting::Data | Setting::Empty | Setting::Shared) => {
            return volume.unwrap_or_else(new_volume);
        }
        Some(Setting::Node) => return Kind::Bind(bind.unwrap_or_else(new_bind)),
        Some(Setting::Keep | Setting::Replace) | None => {}
    }

    let shipped = earlier.shipped(&source.id);
    if let Some(labels) = shipped {
        // A path is judged again if it has become writable, also through a directory above it.
        if (!source.is_writable() && volume.is_none()) || labels.contains_key(WRITABLE_LABEL) {
            return Kind::Shipped;
        }
    }
    let is_local = earlier.local_node.is_some();
    if let Some(bind) = bind {
        let is_here = is_local && Path::new(&bind.path) == Path::new(&source.absolute);
        let stays = earlier.is_checkout
            && (earlier.unchanged_binds.contains(&source.absolute)
                || !can_ship(source, &bind, earlier));
        if bind.is_written || is_here || stays || !source.local.has_content() {
            return Kind::Bind(bind);
        }
    }
    if let Some(volume) = volume {
        return volume;
    }
    if is_local && shipped.is_none() {
        return Kind::Bind(new_bind());
    }
    if !source.is_writable() {
        return Kind::Shipped;
    }

    // Services that mount one directory expect to see each other's writes.
    let inside = all
        .iter()
        .filter(|other| Path::new(&other.absolute).starts_with(&source.absolute));
    let uses: Vec<_> = inside.flat_map(|other| &other.uses).collect();
    let can_share = !uses.iter().any(|used| used.is_placed);
    let is_common = matches!(source.local, Local::Directory(_))
        && source
            .uses
            .iter()
            .any(|used| used.service != source.uses[0].service);
    // The paths inside it would join the volume, and their services restart with each change.
    let has_other_parts = uses[source.uses.len()..].iter().any(|inner| {
        !inner.read_only || source.uses.iter().all(|used| used.service != inner.service)
    });

    match source.guess() {
        Some(Guess::Data) => new_volume(),
        Some(Guess::Files) if can_share && is_common && !has_other_parts => new_volume(),
        None if can_share => new_volume(),
        Some(Guess::Files) | None => Kind::Shipped,
    }
}

/// Finds the known volume of `path`, or of the nearest directory above it.
fn enclosing_volume(
    stack: &Stack<'_>,
    path: &str,
    is_known: impl Fn(&str) -> bool,
) -> Option<Kind> {
    let parents = path
        .rmatch_indices('/')
        .map(|(at, _)| (&path[..at], &path[at + 1..]));
    let places = [(path, ""), (path, SINGLE_FILE)].into_iter().chain(parents);
    places
        .filter(|(_, subpath)| !Path::new(subpath).starts_with(".."))
        .map(|(root, subpath)| data(stack, root, subpath))
        .find(|kind| matches!(kind, Kind::Data { volume, .. } if is_known(volume)))
}

/// The volume's name is the only record of its path, so its derivation must never change.
pub fn data_volume(stack: &str, root: &str, is_file: bool) -> String {
    let words = root.split(|c: char| !c.is_ascii_alphanumeric());
    let mut name: String = words
        .filter(|word| !word.is_empty())
        .flat_map(|word| [word, "-"])
        .collect();
    name.truncate(40);
    if is_file {
        name.push_str("file-");
    }
    name.push_str(&Digest::of(root.as_bytes()).hex()[..8]);
    Stack(stack).scope(&name)
}

fn data(stack: &Stack<'_>, root: &str, subpath: &str) -> Kind {
    Kind::Data {
        volume: data_volume(stack.0, root, subpath == SINGLE_FILE),
        root: root.to_owned(),
        subpath: subpath.to_owned(),
    }
}

/// Returns whether a file that is mounted writable at `target` may hold data.
pub fn is_data_file(path: &str, target: &str) -> bool {
    guess(path, &[target], &Local::File { is_empty: true }) == Some(Guess::Data)
}

/// The top-level key that sets the kind of a path.
pub(crate) const KEY: &str = "x-shoal-mounts";

/// Returns whether the repository's files can replace the bind mount without hiding a file.
pub(super) fn can_ship(source: &Source, bind: &NodePath, earlier: &Earlier) -> bool {
    !bind.is_written && (source.is_file() || earlier.complete.contains(&source.absolute))
}
