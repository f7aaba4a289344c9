//! Compares the files of a deployment with those of the live one.

use std::collections::BTreeSet;

use shoal_api_types::wire::{NetworkInspect, ServiceSpec};
use shoal_types::selection::{DEFAULT_FILES, GIT_CRYPT, Selection, SourceRecord};

use super::hazards::secrets;
use crate::model::{
    desired::Desired,
    files::{Defect, Files},
    hazard::{Hazard, Kind},
    spec::{has_stopped, routes, runs_once},
    step::{Content, Plan, Step},
    survey::Survey,
};

impl Files {
    pub(crate) fn hazards(&self, survey: &Survey, desired: &Desired, plan: &Plan) -> Vec<Hazard> {
        let live = survey.history.sources();
        let changes = changes(plan, &survey.existing.networks);
        let mut idle = desired
            .spared
            .iter()
            .filter_map(|name| survey.existing.service(name));
        let left_behind = idle
            .find(|old| !runs_once(&old.spec) && !has_stopped(old))
            .map(|old| &old.spec.name);

        let mut hazards = self.ciphertext(live.as_ref(), plan);
        if let Some(live) = &live {
            hazards.extend(self.forgotten(&live.selection, !changes.is_empty(), left_behind));
            hazards.extend(self.namesake(live, survey, desired));
        }
        hazards.extend(self.foreign_preview(live.as_ref(), survey));
        let undefined = desired
            .specs()
            .flat_map(|new| secrets::undefined(survey, new, &self.unset));
        for hazard in undefined {
            if hazards.iter().all(|other| other.id != hazard.id) {
                hazards.push(hazard);
            }
        }
        let is_new = |own: &&Hazard| live.iter().all(|live| !live.accepted.contains(&own.id));
        hazards.extend(self.lasting.iter().filter(is_new).cloned());
        for path in &self.stale {
            let text = format!(
                "the stored {path} differs from the one that was deployed manually. To keep that one, run in its checkout: shoal project follow --store {path} --yes"
            );
            hazards.push(Hazard::new(Kind::Secret, path, "", &text));
        }
        if !self.is_takeover {
            return hazards;
        }

        if let Some(name) = left_behind.filter(|_| hazards.is_empty()) {
            hazards.push(setting(
                name,
                &format!("{name} is running, but would get no updates: enable it with --profile"),
            ));
        }
        let is_dirty = survey.history.commit.iter().any(|commit| commit.is_dirty);
        for (name, step) in changes {
            let cause = match step {
                _ if self.stored.contains(name) => {
                    "This machine's file differs from the deployed one"
                }
                Step::Remove(_) if live.is_none() => {
                    "If it comes from another Compose file, pass all files with -f"
                }
                _ if !self.is_live_commit => continue,
                _ if is_dirty => {
                    "The live deployment had uncommitted changes: commit, push and deploy them first"
                }
                Step::Remove(_) => "The Compose files do not have it",
                _ if live.is_none() => {
                    "Pass the -f and --profile flags of its deployment, or deploy it once with this release"
                }
                _ => {
                    "It was changed without a commit, or a file or variable that Git lacks is missing or different here. Use the checkout as it was deployed"
                }
            };
            let lines = step
                .write()
                .map_or_else(|| step.lines(), |new| new.lines(false));
            let lines: Vec<_> = lines.iter().map(|line| line.trim()).collect();
            hazards.push(setting(
                name,
                &format!(
                    "following changes {name} ({:.400}). {cause}",
                    lines.join("; ")
                ),
            ));
        }
        hazards
    }

    /// Recognises another project with the same name: it comes from other files, and has none of
    /// the live host names. Either alone is normal, as for a colleague's checkout or a new domain.
    fn namesake(&self, live: &SourceRecord, survey: &Survey, desired: &Desired) -> Option<Hazard> {
        let (old, new) = (&live.selection, &self.record.selection);
        let is_elsewhere = !live.location.is_empty() && live.location != self.record.location;
        let has_other_files = is_elsewhere
            || old.files != new.files
            || old.env_files != new.env_files
            || old.environment != new.environment;
        if !has_other_files || (self.record.is_checkout && !self.is_takeover) {
            return None;
        }

        let running = survey.existing.services.iter().map(|old| &old.spec);
        let spared = running
            .clone()
            .filter(|old| desired.spared.contains(&old.name));
        let (before, mut after) = (hosts(running), hosts(desired.specs().chain(spared)));
        if is_elsewhere {
            after = after
                .into_iter()
                .map(|host| self.local_host(host))
                .collect();
        }
        let (lost, gained, name) = (before.first()?, after.first()?, &survey.name);

        let text = format!(
            "{name} was deployed from other files, and serves {lost}. These are for {gained}, and would take over its data. If this is another project, give it its own name"
        );
        before
            .is_disjoint(&after)
            .then(|| Hazard::new(Kind::Lost, &format!("{name}:{lost}"), "", &text))
    }

    /// Returns the name that `host` would have without the stored variables, unless that is a name
    /// for development, as in a colleague's `.env`.
    fn local_host(&self, host: String) -> String {
        let mut domains = self
            .overridden
            .iter()
            .filter(|(stored, local)| stored.contains('.') && is_other_site(local, stored));
        let local = domains.find_map(|(stored, local)| {
            let prefix = host.strip_suffix(stored)?;
            (prefix.is_empty() || prefix.ends_with('.')).then(|| format!("{prefix}{local}"))
        });
        local.unwrap_or(host)
    }

    /// Recognises the preview of another project. Pull requests are numbered in each repository, so
    /// two projects can ask for the same name, and then for the same host name too.
    fn foreign_preview(&self, live: Option<&SourceRecord>, survey: &Survey) -> Option<Hazard> {
        let sources = survey.history.fork.as_ref().map(|fork| &fork.source);
        let projects = live.map(|live| (&live.preview_of, &self.record.preview_of));
        let (old, new) = [sources.zip(self.data_stack.as_ref()), projects]
            .into_iter()
            .flatten()
            .find(|(old, new)| !old.is_empty() && !new.is_empty() && old != new)?;

        let name = &survey.name;
        let text = format!(
            "{name} is a preview of {old}, but these files are for {new}. They would get its \
             data and secrets. Use another name, or first run: shoal stack rm --volumes {name}"
        );
        Some(Hazard::new(Kind::Lost, &format!("{name}:{old}"), "", &text))
    }

    /// Names the flags of the live deployment that this one lacks, if that has an effect.
    fn forgotten(
        &self,
        old: &Selection,
        has_changes: bool,
        left_behind: Option<&String>,
    ) -> Vec<Hazard> {
        let (new, mut flags) = (&self.record.selection, Vec::new());
        if has_changes {
            let has_default_name = new
                .files
                .iter()
                .all(|name| DEFAULT_FILES.contains(&name.as_str()));
            for (flag, old, new, is_default) in [
                ("-f", &old.files, &new.files, has_default_name),
                ("--env-file", &old.env_files, &new.env_files, false),
            ] {
                // A file that was renamed, or that another one replaces, is not forgotten.
                let is_forgotten = |name: &&String| {
                    !new.contains(name)
                        && (new.len() < old.len() || (is_default && !self.missing.contains(*name)))
                };
                flags.extend(old.iter().filter(is_forgotten).map(|name| (flag, name)));
            }
            flags.extend(
                old.environment
                    .iter()
                    .filter(|_| old.environment != new.environment)
                    .map(|name| ("--env", name)),
            );
        }

        let lacks = |flag: &str, name: &str| {
            format!("the live deployment was made with {flag} {name}, which this one lacks")
        };
        let mut hazards: Vec<_> = flags
            .into_iter()
            .map(|(flag, name)| setting(name, &lacks(flag, name)))
            .collect();
        if let Some(service) = left_behind {
            for name in &profiles(old) - &profiles(new) {
                hazards.push(setting(
                    name,
                    &format!(
                        "{}, so {service} keeps its old release",
                        lacks("--profile", name)
                    ),
                ));
            }
        }
        hazards
    }

    /// An application may decrypt its own files, so ciphertext that was deployed before is accepted.
    fn ciphertext(&self, live: Option<&SourceRecord>, plan: &Plan) -> Vec<Hazard> {
        let mut hazards = Vec::new();
        for (path, defect) in &self.defects {
            let replaces = plan.steps.iter().any(|step| matches!(step, Step::Store(_, spec, Content::Replaced) if self.data.get(&spec.name) == Some(path)));
            let is_first = !plan.steps.iter().any(|step| {
                matches!(step, Step::Keep(_)) || step.write().is_some_and(|new| new.old.is_some())
            });
            let is_new = match live {
                Some(live) => !live.encrypted.contains(path),
                None => {
                    !matches!(defect, Defect::Encrypted(tool) if *tool != GIT_CRYPT)
                        || replaces
                        || self.is_takeover
                        || (self.record.is_checkout && is_first)
                }
            };
            if !is_new {
                continue;
            }

            hazards.push(defect.hazard(path, self));
        }
        hazards
    }
}

impl Defect {
    fn hazard(self, path: &str, files: &Files) -> Hazard {
        let store = format!(
            "In a checkout that has the plain file, run: shoal project follow --store {path}"
        );
        let commit = files.unfetched.get(path).map_or(
            "Commit the content itself, or deploy from CI",
            String::as_str,
        );
        let (kind, problem, local_fix, cluster_fix) = match self {
            Self::Encrypted(tool) => (
                Kind::Secret,
                format!("is encrypted with {tool}, so the services would get its ciphertext"),
                "Decrypt it first",
                store.as_str(),
            ),
            Self::Filtered => (
                Kind::Secret,
                "has a Git filter that has not run, so the services would get what the repository stores".to_owned(),
                "Set up that filter, and check the file out again",
                store.as_str(),
            ),
            Self::Pointer => (
                Kind::Setting,
                "is stored with Git LFS, so the services would get only its pointer".to_owned(),
                "Run git lfs pull",
                commit,
            ),
            Self::Submodule => (
                Kind::Setting,
                "is a submodule without its files, or a part of one".to_owned(),
                "Run git submodule update --init --recursive",
                commit,
            ),
        };
        let fix = if files.record.is_checkout {
            cluster_fix
        } else {
            local_fix
        };
        Hazard::new(kind, path, "", &format!("{path} {problem}. {fix}"))
    }
}

fn hosts<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<String> {
    specs.flat_map(routes).map(|route| route.host).collect()
}

fn is_other_site(local: &str, live: &str) -> bool {
    const PRIVATE: [&str; 6] = ["localhost", "local", "test", "internal", "lan", "arpa"];

    let Some((_, suffix)) = local.rsplit_once('.') else {
        return false;
    };
    let is_public = suffix.chars().all(char::is_alphabetic) && !PRIVATE.contains(&suffix);
    let is_subdomain = local.ends_with(&format!(".{live}"));
    (is_public || live.ends_with(&format!(".{suffix}"))) && !is_subdomain
}

fn setting(subject: &str, text: &str) -> Hazard {
    Hazard::new(Kind::Setting, subject, "", text)
}

fn profiles(selection: &Selection) -> BTreeSet<&str> {
    let lists = selection.profiles.iter().chain(&selection.default_profiles);
    lists
        .flat_map(|list| list.split(','))
        .filter(|name| !name.is_empty())
        .collect()
}

/// Returns the steps that make the project a different one, each with the name of its object.
pub(crate) fn changes<'a>(
    plan: &'a Plan,
    networks: &[NetworkInspect],
) -> Vec<(&'a String, &'a Step)> {
    let name = |step: &'a Step| match step {
        Step::Remove(old) => Some(&old.spec.name),
        Step::Store(_, spec, Content::Replaced) => Some(&spec.name),
        Step::Submit(new) if !new.is_repetition(networks) => Some(&new.spec.name),
        _ => None,
    };
    plan.steps
        .iter()
        .filter_map(|step| Some((name(step)?, step)))
        .collect()
}
