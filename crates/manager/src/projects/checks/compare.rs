//! Compares what one service does with what it did.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use shoal_types::behavior::{Behavior, LossKind, MountUse, Status, is_disposable};

/// What the project's specs show to be intended.
#[derive(Debug, Default)]
pub(super) struct Intent {
    /// The names of the service's routes and published ports.
    pub(super) endpoints: BTreeSet<String>,
    /// Nothing has been changed, so other open files are the program's own choice.
    pub(super) is_unchanged: bool,
    /// It has had the time to open its files.
    pub(super) is_settled: bool,
    /// Other services connect to it.
    pub(super) has_clients: bool,
    /// All of those have changed, so they may have followed it to another port.
    pub(super) have_clients_changed: bool,
    /// The numbers in their settings.
    pub(super) named_ports: BTreeSet<u16>,
    /// The targets whose data a deployment has detached or carried over.
    pub(super) released: BTreeSet<String>,
    /// The sources that it need not write to, because another service does.
    pub(super) shared: BTreeSet<String>,
    /// The subjects whose loss a user has accepted.
    pub(super) accepted: BTreeSet<String>,
    /// The replaced host paths whose original files a user has agreed to leave behind.
    pub(super) detached_paths: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The kind, subject and message of each loss.
    pub(super) losses: Vec<(LossKind, String, String)>,
    /// The data files that it has not opened yet, without any sign that it uses others.
    pub(super) unseen: Vec<String>,
    /// The next baseline: what it does now, and what it has lost.
    pub(super) next: Behavior,
}

pub(super) fn compare(before: &Behavior, now: &Behavior, intent: &Intent) -> Comparison {
    let mut result = Comparison {
        next: now.clone(),
        ..Comparison::default()
    };
    for usage in result.next.mounts.values_mut() {
        (usage.content, usage.mounted) = (None, None);
    }

    result.pages(before, now, intent);
    result.ports(before, now, intent);
    for (target, old) in &before.mounts {
        result.data(target, old, before, now, intent);
    }

    // The data that it uses instead must not become a fact, or the repair would lose one.
    if result
        .losses
        .iter()
        .any(|(kind, ..)| *kind == LossKind::Data)
    {
        result
            .next
            .mounts
            .retain(|target, _| intent.accepted.contains(target));
        let open = before
            .mounts
            .iter()
            .filter(|(target, _)| !intent.accepted.contains(*target));
        result
            .next
            .mounts
            .extend(open.map(|(target, old)| (target.clone(), old.clone())));
    }
    result
}

impl Comparison {
    /// Adds a loss and returns `true`, unless it is accepted.
    fn lose(&mut self, intent: &Intent, kind: LossKind, subject: &str, message: String) -> bool {
        let is_lost = !intent
            .accepted
            .contains(subject.trim_start_matches("port "));
        self.losses
            .extend(is_lost.then(|| (kind, subject.to_owned(), message)));
        is_lost
    }

    fn pages(&mut self, before: &Behavior, now: &Behavior, intent: &Intent) {
        for (name, old) in before
            .pages
            .iter()
            .filter(|(name, _)| !now.pages.contains_key(*name))
        {
            if intent.endpoints.contains(name)
                || (name.contains("://")
                    && self.lose(
                        intent,
                        LossKind::Route,
                        name,
                        format!("no longer has the route {name}"),
                    ))
            {
                self.next.pages.insert(name.clone(), *old);
            }
        }

        for (name, &(port, status)) in &now.pages {
            // A page may have moved to another host name or published port. If the container's port
            // changes too, it may be another program, which must at least listen.
            let removed = before.pages.iter().filter(|(other, _)| {
                !intent.endpoints.contains(*other) && kind_of(other) == kind_of(name)
            });
            let moved = removed.clone().find(|(_, old)| old.0 == port).or_else(|| {
                let mut orphans =
                    removed.filter(|(_, old)| now.pages.values().all(|new| new.0 != old.0));
                orphans.find(|(_, old)| status == Status::CLOSED && !old.1.is_failure())
            });
            let Some(&(_, old)) = before.pages.get(name).or_else(|| Some(moved?.1)) else {
                continue;
            };

            // The check does not know the host name that the visitors of a port use.
            let rejects_host = !name.contains("://") && matches!(status, Status(400 | 421));
            let message = match (old, status) {
                (Status(401), Status(200..300)) => {
                    format!("no longer asks for a login: {name} {status} instead of 401")
                }
                (Status::OPEN, Status::SILENT) => continue,
                _ if rejects_host || !status.is_worse_than(old) => continue,
                (_, Status(..=999)) if old.is_http() => {
                    format!("no longer works: {name} {status} instead of {}", old.0)
                }
                _ => format!("no longer works: {name} {status}{}", listening(now)),
            };
            if self.lose(intent, LossKind::Page, name, message) {
                self.next.pages.insert(name.clone(), (port, old));
            }
        }
    }

    fn ports(&mut self, before: &Behavior, now: &Behavior, intent: &Intent) {
        let has_moved = !now.ports.is_empty() && intent.have_clients_changed;
        let is_unreachable =
            intent.has_clients && before.ports.is_disjoint(&now.ports) && !has_moved;

        for port in before.ports.difference(&now.ports) {
            let is_page = before.pages.values().any(|(own, _)| own == port);
            let is_needed = intent.named_ports.contains(port) || (is_unreachable && !is_page);
            let message = format!(
                "no longer listens on port {port}, which other services use{}",
                listening(now)
            );
            if is_needed && self.lose(intent, LossKind::Port, &port.to_string(), message) {
                self.next.ports.clone_from(&before.ports);
            }
        }
    }

    fn data(
        &mut self,
        target: &str,
        old: &MountUse,
        before: &Behavior,
        now: &Behavior,
        intent: &Intent,
    ) {
        let root = identity(target, old);
        let mounts = now
            .mounts
            .iter()
            .filter(|(target, own)| identity(target, own) == root);
        let successor = mounts.max_by_key(|(_, own)| own.is_writable);
        let same = successor.map(|(_, own)| own);
        let place = if old.source.is_empty() {
            "an anonymous volume"
        } else {
            &old.source
        };

        let [directories, files] = open_paths([(target, old)].into_iter());
        let [new_directories, new_files] = open_paths(
            now.mounts
                .iter()
                .map(|(target, own)| (target.as_str(), own)),
        );
        let [_, old_files] = open_paths(
            before
                .mounts
                .iter()
                .map(|(target, own)| (target.as_str(), own)),
        );
        let has_other_files =
            !new_files.is_subset(&old_files) || !now.other_files.is_subset(&before.other_files);

        // A program that removes its files has rotated or converted them.
        let content = same.and_then(|own| own.content.as_ref());
        let is_converted =
            !files.is_empty() && content.is_some_and(|own| old.files.is_subset(&own.removed));
        let is_open = if files.is_empty() {
            !directories.is_disjoint(&new_directories)
        } else {
            !files.is_disjoint(&new_files)
        };
        let is_released = same.is_none() && intent.released.contains(target);

        let mut is_kept = false;
        if !(directories.is_empty()
            || is_open
            || is_converted
            || is_released
            || intent.is_unchanged)
        {
            let path = shown(target, old).unwrap_or_default();
            if !files.is_empty() && same.is_some() && !has_other_files {
                // An application may open its database later.
                is_kept = !intent.is_settled
                    && now
                        .mounts
                        .get(target)
                        .is_some_and(|own| own.source == old.source);
                self.unseen.extend(is_kept.then_some(path));
            } else {
                let others = now.mounts.iter().filter(|(target, own)| {
                    before
                        .mounts
                        .get(*target)
                        .is_none_or(|old| shown(target, old) != shown(target, own))
                });
                let other = others
                    .filter_map(|(target, own)| shown(target, own))
                    .chain(now.other_files.clone())
                    .next();
                let instead = other
                    .map(|other| format!(", and uses {other} instead"))
                    .unwrap_or_default();
                is_kept = self.lose(
                    intent,
                    LossKind::Data,
                    target,
                    format!("no longer opens its data at {path} in {place}{instead}"),
                );
            }
        }

        if old.is_writable
            && same.is_some_and(|own| !own.is_writable)
            && !intent.shared.contains(&old.source)
        {
            is_kept |= self.lose(
                intent,
                LossKind::Write,
                target,
                format!("can no longer write to {target} in {place}"),
            );
        }
        if is_kept {
            self.next.mounts.insert(target.to_owned(), old.clone());
            self.next.other_files.clone_from(&before.other_files);
        }
        if let Some((target, own)) = successor.filter(|_| !is_disposable(target)) {
            self.replaced(target, old, own, intent);
        }
    }

    /// Reports a host path that was replaced under a task. The loss outlasts that task, because the
    /// next one starts without the original files and shows no sign of it.
    fn replaced(&mut self, target: &str, old: &MountUse, now: &MountUse, intent: &Intent) {
        let path = &old.source;
        let replaced = now.content.as_ref().filter(|own| own.is_replaced);
        let (original, message) = match replaced {
            _ if old.original.is_some() && old.original != now.mounted => {
                (old.original, Some(left_behind(path)))
            }
            Some(content) if content.is_deleted => (
                None,
                Some(format!(
                    "has lost its files in {target}, because {path} was deleted. Restore them, or \
                     create that directory again and restart the service"
                )),
            ),
            Some(_) => (
                now.mounted,
                Some(format!(
                    "writes to files that are no longer at {path}, so a restart would leave those \
                     files behind. Move them back, or first save them with \
                     \"shoal cp CONTAINER:{target} - >saved.tar\""
                )),
            ),
            None => (None, None),
        };

        let is_accepted = old.is_replacement_accepted || intent.detached_paths.contains(path);
        let is_lost = !is_accepted
            && message.is_some_and(|message| self.lose(intent, LossKind::Write, target, message));
        if let Some(next) = self.next.mounts.get_mut(target) {
            next.is_replacement_accepted = replaced.is_some() && !is_lost;
            next.original = original.filter(|_| is_lost);
        }
    }
}

/// Describes the loss of the original files of a replaced host path.
pub(super) fn left_behind(path: &str) -> String {
    format!(
        "has left behind the files that it wrote to before {path} was replaced. To return to \
         them, stop the service, move them back and start it"
    )
}

/// Returns the path of a route, or `None` for a published port.
fn kind_of(page: &str) -> Option<&str> {
    Some(
        page.split_once("://")?
            .1
            .split_once('/')
            .map_or("", |(_, path)| path),
    )
}

fn listening(now: &Behavior) -> String {
    let ports: Vec<_> = now.ports.iter().map(u16::to_string).collect();
    if ports.is_empty() {
        String::new()
    } else {
        format!(" (it listens on {})", ports.join(", "))
    }
}

/// Identifies the data of a mount, wherever a container has it.
fn identity(target: &str, usage: &MountUse) -> PathBuf {
    if usage.source.is_empty() {
        format!(":{target}").into()
    } else {
        usage.source.clone().into()
    }
}

/// Returns the identities of the open directories and files.
fn open_paths<'a>(mounts: impl Iterator<Item = (&'a str, &'a MountUse)>) -> [BTreeSet<PathBuf>; 2] {
    let (mut directories, mut files) = (BTreeSet::new(), BTreeSet::new());
    for (target, usage) in mounts {
        let root = identity(target, usage);
        directories.extend(usage.directories.iter().map(|path| root.join(path)));
        files.extend(usage.files.iter().map(|path| root.join(path)));
    }
    [directories, files]
}

/// Returns one open path of a mount, as the container sees it.
fn shown(target: &str, usage: &MountUse) -> Option<String> {
    let path = Path::new(target).join(usage.files.first().or_else(|| usage.directories.first())?);
    Some(path.to_string_lossy().trim_end_matches('/').to_owned())
}
