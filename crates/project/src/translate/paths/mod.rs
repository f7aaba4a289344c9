//! Replaces the bind mounts of the project's own paths, which the nodes do not have.
//!
//! [`sources`] collects the paths, [`decide`] chooses what each becomes, and [`rewrite`] changes
//! the mounts. After the cluster has accepted the project, [`Upload::send`] stores the content.

pub(crate) mod archive;
pub(crate) mod checkout;
pub(crate) mod content;
pub(crate) mod decide;
pub(crate) mod earlier;
pub(crate) mod guess;
pub(crate) mod identity;
pub(crate) mod rewrite;
pub(crate) mod saved;
pub mod source;
pub(crate) mod sources;
#[cfg(test)]
mod tests;
pub(crate) mod updates;
mod versions;

use std::{collections::BTreeMap, path::Path};

use shoal_compose::Loaded;
use shoal_types::project_files::{IMAGE_LABEL, PATH_LABEL, TIMELESS_LABEL, Update};

use self::{
    content::{Content, DEFAULT_MAX_BYTES, ReadError},
    decide::{KEY, Kind},
    earlier::Earlier,
    source::{NodePath, Setting, Source},
};
use super::migrated;
use crate::model::{desired::Desired, stack::Stack};

pub use self::{
    content::fingerprint,
    decide::{data_volume, is_data_file},
    sources::relative,
};

const MAX_BYTES: u64 = 2_000_000_000;

/// The content to store in the cluster, by [`Source::id`].
#[derive(Debug, Default)]
pub struct Uploads(pub(crate) Vec<(String, Content)>);

/// Rewrites the project's mounts. Errors and plan lines go to its report.
pub fn apply(loaded: &mut Loaded, stack: &Stack<'_>, earlier: &Earlier) -> Uploads {
    identity::keep_home(loaded, earlier);
    identity::keep_devices(loaded, stack, earlier);

    if !has_binds(loaded) {
        return Uploads::default();
    }
    convert(loaded, stack, earlier)
}

pub(crate) fn has_binds(loaded: &Loaded) -> bool {
    let services = loaded.project.services.0.values();
    services
        .flat_map(|service| &service.volumes.0)
        .any(|mount| mount.kind == "bind")
}

/// Returns whether this machine has more than placeholders at `path`.
fn has_content(path: &Path) -> bool {
    content::survey(path).has_content()
}

/// Returns whether `absolute`, the project's writable `path`, holds code or configuration.
#[cfg(target_os = "linux")]
pub fn holds_files(absolute: &Path, path: &str, target: &str) -> bool {
    let local = content::survey(absolute);
    !guess::is_database(path, &local)
        && guess::guess(path, &[target], &local) == Some(guess::Guess::Files)
}

fn convert(loaded: &mut Loaded, stack: &Stack<'_>, earlier: &Earlier) -> Uploads {
    migrated::keep_in_project(loaded, stack.0, &earlier.services, has_content, fingerprint);
    let (sources, host_paths) = sources::collect(loaded, stack, earlier);
    rewrite::create_host_paths(loaded, stack, &host_paths, earlier);
    let kinds = decide::decide(stack, &sources, &host_paths, earlier);
    let owner = content::project_owner(loaded);

    let (mut uploads, mut rules) = (Uploads::default(), BTreeMap::new());
    for (source, kind) in sources.iter().zip(&kinds) {
        if let Kind::Data { volume, .. } = kind {
            let defined = loaded.project.volumes.entry(volume.clone()).or_default();
            defined.name.clone_from(volume);
        }
        let Some(first) = source.uses.first() else {
            let line = plan_line(source, kind, None, &Content::default(), earlier);
            loaded.report.plan_notes.push(line);
            continue;
        };

        saved::label(loaded, source, kind, earlier);
        if let Some(version) = versions::of(source, kind, earlier) {
            for used in &source.uses {
                let own = loaded
                    .report
                    .mounted
                    .entry(used.service.clone())
                    .or_default();
                own.insert(source.path.clone(), version.clone());
            }
        }
        let inner = rewrite::inner(source, &sources, &kinds);
        for used in &source.uses {
            rewrite::replace(&mut loaded.project, used, (source, kind), &inner, earlier);
        }

        let excluded: Vec<_> = inner
            .iter()
            .map(|inner| Path::new(&inner.source.absolute))
            .collect();
        let rule = updates::rule(source, kind, earlier);
        let options = content::Options {
            is_data: *kind != Kind::Shipped && rule.is_none_or(Update::is_data),
            is_sent_once: *kind != Kind::Shipped && rule.is_none(),
            keeps_attributes: *kind != Kind::Shipped,
            max_bytes: source.setting.map_or(DEFAULT_MAX_BYTES, |_| MAX_BYTES),
            excluded: &excluded,
            owner,
            attributes: &loaded.attributes,
        };
        let report = &mut loaded.report;
        if matches!(kind, Kind::Bind(node) if node.path == source.absolute)
            && source.is_writable()
            && let Some(message) = report.production_paths.remove(&source.absolute)
        {
            report.mount_problem(&first.key, &first.target, message);
        }
        if let Some(error) = &source.git_error
            && source.setting.is_none()
            && rule.is_some_and(Update::is_data)
        {
            let path = &source.path;
            let message = format!(
                "{path} may be your development data, but Git cannot tell whether it is ignored: {error}. Repair Git, or set the top-level key {KEY}: {{{path}: data}} to copy it once, or the value shared to send its changes"
            );
            report.mount_problem(&first.key, &first.target, message);
        }
        let exists = matches!(kind, Kind::Data { volume, .. } if earlier.has_volume(volume));
        let (mut content, rule) = match read(source, kind, earlier, &options) {
            Ok(content) => (content, rule),
            // A developer's own data may be large or unreadable, and the service does not need it.
            Err(_) if exists && rule.is_some_and(Update::is_data) => (Content::default(), None),
            Err(problem) => {
                report.mount_problem(
                    &first.key,
                    &first.target,
                    format!("{} {problem}", source.path),
                );
                continue;
            }
        };

        if let Kind::Data { volume, root, .. } = kind
            && *root == source.id
        {
            let awaits_content = !exists && !source.local.has_content();
            let value = rule
                .map(Update::as_str)
                .or_else(|| awaits_content.then_some(updates::LATER));
            rules.extend(value.map(|value| (volume, value)));
        }
        report
            .plan_notes
            .push(plan_line(source, kind, rule, &content, earlier));
        if options.keeps_attributes && !options.is_sent_once && !earlier.is_checkout {
            content.add_times();
        }
        if options.keeps_attributes {
            report
                .plan_notes
                .extend(content.losses(&source.path, exists));
        }
        let is_updated = matches!(kind, Kind::Data { volume, .. } if rules.contains_key(volume));
        if let Some(warning) = warning(source, kind, earlier).filter(|_| !is_updated) {
            report.mount_warning(&first.key, &first.target, &warning);
        }
        if !content.is_missing() {
            uploads.0.push((source.id.clone(), content));
        }
    }
    rewrite::set_rules(&mut loaded.project, &rules, earlier);

    if !uploads.0.is_empty() {
        let line =
            "A container's user becomes the owner of copied files that it could not use otherwise";
        loaded.report.plan_notes.push(line.to_owned());
    }

    uploads
}

/// Lists the content to upload for `source`. The error continues a sentence about its path.
fn read(
    source: &Source,
    kind: &Kind,
    earlier: &Earlier,
    options: &content::Options<'_>,
) -> std::result::Result<Content, String> {
    if earlier.is_checkout
        && let Some(problem) = checkout::problem(source, kind, earlier)
    {
        return Err(problem);
    }

    let set = |value: &str| format!("set the top-level key {KEY}: {{{}: {value}}}", source.path);
    match kind {
        Kind::Bind(_) => return Ok(Content::default()),
        Kind::Data { volume, root, .. }
            if *root != source.id || (options.is_sent_once && earlier.has_volume(volume)) =>
        {
            return Ok(Content::default());
        }
        Kind::Data { .. } if source.setting == Some(Setting::Empty) => {
            if source.is_file() {
                return Err(format!(
                    "is a file, and only a directory can start empty: {}",
                    set("data")
                ));
            }
            return Ok(Content::default());
        }
        Kind::Data { .. } | Kind::Shipped => {}
    }

    Content::read(Path::new(&source.absolute), options).map_err(|error| {
        let can_raise = matches!(error, ReadError::TooLarge(DEFAULT_MAX_BYTES));
        let fix = match (can_raise, options.is_data) {
            (true, false) if source.is_writable() => {
                format!("To ship up to 2GB, {}", set("keep"))
            }
            (true, false) => format!("To ship up to 2GB, {}", set("files")),
            (true, true) => format!(
                "To copy up to 2GB into its volume, {}. With the value empty, nothing is copied",
                set("data")
            ),
            (false, true) if !source.is_file() => {
                format!("To start with an empty volume, {}", set("empty"))
            }
            (false, _) => format!("To mount the node's own path instead, {}", set("node")),
        };
        format!("{error}. {fix}")
    })
}

fn plan_line(
    source: &Source,
    kind: &Kind,
    rule: Option<Update>,
    content: &Content,
    earlier: &Earlier,
) -> String {
    let (path, size) = (&source.path, content.size());
    match kind {
        Kind::Bind(node) if earlier.is_fork => format!(
            "Mount {path} from the fork's own volume, in place of {}",
            node.path
        ),
        Kind::Bind(NodePath {
            path: on_node,
            constraint,
            ..
        }) => {
            let pin = constraint
                .as_ref()
                .map(|constraint| format!(" ({constraint})"));
            let pin = pin.unwrap_or_default();
            format!("Mount {path} from {on_node} on the node{pin}; it is not copied or rolled back")
        }
        Kind::Data { volume, root, .. } => {
            let state = if *root != source.id {
                format!("as a part of {root}")
            } else if rule.is_some_and(|rule| !rule.accepts_conflicts()) {
                format!("which gets this machine's changed files ({size})")
            } else if rule.is_some() {
                format!(
                    "which gets this machine's files ({size}), except those that a service has changed"
                )
            } else if earlier.has_volume(volume) {
                "which keeps its content".to_owned()
            } else if content.is_missing() {
                "which starts empty (0B)".to_owned()
            } else if !source.local.has_content() {
                format!("which starts with placeholders ({size})")
            } else {
                format!("which is filled once from this machine ({size})")
            };
            let is_unknown = earlier.volumes.is_none() && !earlier.knows_volume(volume);
            let unless = if is_unknown && *root == source.id && rule.is_none() {
                " unless it exists"
            } else {
                ""
            };
            format!("Store the data of {path} in volume {volume}, {state}{unless}")
        }
        Kind::Shipped => {
            let access = match source.setting {
                _ if rule.is_some() => {
                    "each replica keeps its own writes, as in an anonymous volume".to_owned()
                }
                Some(Setting::Scratch) => {
                    "each task's changes are discarded when it ends".to_owned()
                }
                None if source.is_writable() => "read-only, unlike in Compose".to_owned(),
                _ => "read-only".to_owned(),
            };
            format!("Ship {path} with the deployment ({size}): {access}")
        }
    }
}

/// Returns the difference from Compose that the user must see even if the plan is empty.
fn warning(source: &Source, kind: &Kind, earlier: &Earlier) -> Option<String> {
    let path = &source.path;
    let place = match kind {
        Kind::Bind(node)
            if source.setting.is_none() && earlier.unchanged_binds.contains(&source.absolute) =>
        {
            return checkout::outlook(source, node, earlier);
        }
        Kind::Shipped if source.local == guess::Local::Missing => {
            if earlier.written_copy(&source.id).is_some() {
                return Some(format!(
                    "keeps its deployed files, because {path} does not exist"
                ));
            }
            return Some(format!(
                "mounts an empty directory, because {path} does not exist"
            ));
        }
        Kind::Data { volume, .. } if earlier.has_volume(volume) => format!("volume {volume}"),
        Kind::Bind(node) if earlier.local_node.is_none() || node.path != source.absolute => {
            format!("{} on the node", node.path)
        }
        _ => return None,
    };
    let fix = match kind {
        Kind::Data { .. } => format!(
            "{KEY}: {{{path}: data}} to confirm that, or the value replace to overwrite the service's text files"
        ),
        _ => format!("{KEY} to confirm or change that"),
    };
    (source.setting.is_none() && source.local.has_content() && source.is_edited != Some(false))
        .then(|| format!("keeps using {place}, so changes to {path} are not sent; set {fix}"))
}

impl Uploads {
    /// Makes the mounts refer to the number and size of the files, without a cluster.
    #[cfg(test)]
    pub(crate) fn assume_stored(&self, desired: &mut Desired) {
        for (path, content) in &self.0 {
            pin(
                desired,
                path,
                shoal_image_name::digest::Digest::of(content.size().as_bytes()).as_str(),
                None,
            );
        }
    }
}

/// Sets the files image of all mounts of `path`, and returns its ID. `content` is the image without
/// times. A mount that already has that content keeps its image, because times replace no task.
pub fn pin(desired: &mut Desired, path: &str, content: &str, timed: Option<&str>) -> String {
    let services = desired.services.iter_mut();
    let mounts = services.flat_map(|service| &mut service.spec.container_mut().mounts);
    let all = mounts.filter_map(|mount| Some(&mut mount.volume_options.as_mut()?.labels));

    let mut pinned = timed.unwrap_or(content).to_owned();
    for labels in all.filter(|labels| labels.get(PATH_LABEL).is_some_and(|own| own == path)) {
        let is_content = |key| labels.get(key).is_some_and(|id| id == content);
        if let Some(id) = labels.get(IMAGE_LABEL)
            && (is_content(IMAGE_LABEL) || is_content(TIMELESS_LABEL))
        {
            pinned.clone_from(id);
            continue;
        }

        labels.insert(IMAGE_LABEL.to_owned(), timed.unwrap_or(content).to_owned());
        labels.remove(TIMELESS_LABEL);
        labels.extend(timed.map(|_| (TIMELESS_LABEL.to_owned(), content.to_owned())));
    }
    pinned
}
