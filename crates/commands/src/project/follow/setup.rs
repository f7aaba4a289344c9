//! Collects the settings, files and consent with which the cluster can deploy a repository.

use std::{mem::take, path::Path};

use shoal_api_types::wire::{
    DeploymentCommit, FollowRequest, Map, StoredFile, UpdateOutcome, UpdateResult,
};
use shoal_compose::Sources;
use shoal_project::{
    model::survey::Survey,
    ops::follow::{self, Needs, Repository},
    text::{printable, shell::quote_if_needed},
};
use shoal_types::{Allow, forge_url, git::GitSource, selection::Selection};

use super::{FollowArgs, flags, show};
use crate::{
    credentials,
    error::{CliError, Result},
    login::{self, LoginArgs},
    output,
    project::Project,
};

pub(super) struct Setup<'a> {
    project: &'a Project<'a>,
    args: &'a FollowArgs,
    source: GitSource,
    pub(super) request: FollowRequest,
    /// Only the part that the cluster lacks.
    needs: Needs,
    /// The exceptions that no flag grants. No deployment succeeds without `required`.
    required: Vec<String>,
    needs_admin: bool,
    may_store: bool,
    may_log_in: bool,
    has_stored: bool,
    /// The live commit, unless the project already follows a repository.
    live: Option<DeploymentCommit>,
}

impl<'a> Setup<'a> {
    /// Changes nothing in the cluster. The working directory becomes the project's.
    pub(super) async fn read(project: &'a Project<'a>, args: &'a FollowArgs) -> Result<Self> {
        let (cx, name) = (&project.session.engine(), &project.name);
        let status = cx.follow_status(name).flag("access", true).await?;
        let survey = Box::pin(Survey::read(cx, name, false)).await?;
        let (repository, live) = (Repository::open().await, follow::live_sources(&survey));

        let mut base = FollowRequest::default();
        match (&args.source, &status.git, &repository) {
            (Some(source), ..) => base.source.clone_from(source),
            (None, Some(current), _) => base.clone_from(current),
            (None, None, Some(repository))
                if survey.existing.services.is_empty()
                    || follow::is_deployed_from(repository, &survey).await =>
            {
                let directory =
                    follow::directory(repository, live.clone().filter(|_| args.files.is_empty()));
                base.source = format!("{}:{directory}", repository.upstream().await?);
            }
            _ => {
                return Err(CliError::message(format!(
                    "pass its URL, or run this command in the Git checkout of {name}"
                )));
            }
        }
        // Naming the repository again must not remove its gate.
        base.pipeline = status.git.as_ref().and_then(|git| git.pipeline.clone());
        let (source, _) = forge_url::parse(&base.source)
            .map_err(|error| CliError::message(format!("invalid Source: {error}")))?;

        let mut setup = Self {
            project,
            args,
            source,
            request: args.request(base)?,
            needs: Needs::default(),
            required: Vec::new(),
            needs_admin: false,
            may_store: args.consent.confirmation.yes && !args.consent.preview.plan,
            may_log_in: args.with_registry_auth,
            has_stored: false,
            live: None,
        };
        let has_paths = !(args.store.is_empty() && args.unstore.is_empty());
        let Some(access) = status.access else {
            if has_paths || args.with_registry_auth || args.source.is_none() {
                return Err(CliError::message(
                    "run the command as an administrator, or give the URL and store no files or logins",
                ));
            }
            return Ok(setup);
        };
        (setup.required, setup.needs_admin) = (access.allow, access.admin);
        setup.live = survey
            .history
            .commit
            .clone()
            .filter(|_| status.git.is_none() && !survey.existing.services.is_empty());

        let stored = status.git.as_ref().map_or(&[][..], |git| &git.stored);
        if let Some(repository) = &repository {
            setup.add_named_files(repository, stored).await?;
            for file in setup
                .request
                .stored
                .iter()
                .filter(|file| !file.remove && stored.iter().all(|old| old.path != file.path))
            {
                if let Some(variable) = survey.stored().iter().find(|own| {
                    Path::new(&setup.source.directory).join(&own.spec.file) == Path::new(&file.path)
                }) {
                    return Err(CliError::message(format!(
                        "the stored variables take precedence over {0}. To change them, run: shoal project env set --from-file {0}",
                        variable.spec.file
                    )));
                }
            }

            // A developer's checkout has nothing to add to a project that the cluster deploys.
            let is_manual = status.git.is_none() || live.iter().any(|live| !live.is_checkout);
            let is_origin = is_manual && follow::is_deployed_from(repository, &survey).await;
            let mut selection = Selection {
                files: setup.request.files.clone(),
                profiles: setup.request.profiles.clone(),
                environment: Some(setup.request.environment.clone())
                    .filter(|name| !name.is_empty()),
                ..Selection::default()
            };
            selection.inherit(&live.unwrap_or_default(), &setup.source.directory);
            if (is_origin || args.with_registry_auth)
                && std::env::set_current_dir(repository.root.join(&setup.source.directory)).is_ok()
                && let Ok(sources) = Sources::selected(&selection, name)
            {
                let needs = Box::pin(follow::needs(cx, &survey, repository, sources)).await?;
                setup.needs = if is_origin {
                    needs
                } else {
                    Needs {
                        registries: needs.registries,
                        ..Needs::default()
                    }
                };
            }
        } else if has_paths {
            return Err(CliError::message(
                "--store and --unstore must be used in a Git checkout of the project",
            ));
        }

        let (needs, request) = (&mut setup.needs, &mut setup.request);
        needs
            .files
            .retain(|new| request.stored.iter().all(|old| old.path != new.path));
        request.stored.append(&mut needs.files);

        // Most images of Docker Hub are public, and a login for it is personal.
        let has_login = |host: &str| {
            matches!(
                project.session.config.login(credentials::key(Some(host))),
                Ok(Some(_))
            )
        };
        needs.registries.retain(|host| {
            (args.with_registry_auth || (host != "docker.io" && !status.logins.contains(host)))
                && has_login(host)
        });
        if args.with_registry_auth && needs.registries.is_empty() {
            return Err(CliError::message(
                "--with-registry-auth: this machine has no login for a registry that the project in this directory uses. Use shoal project login SERVER",
            ));
        }

        setup.drop_granted();
        Ok(setup)
    }

    /// Applies `--store` and `--unstore`. Their paths may also be relative to the repository's root.
    async fn add_named_files(&mut self, repository: &Repository, stored: &[StoredFile]) -> Result {
        let (here, project) = (
            repository.root.join(&repository.prefix),
            repository.root.join(&self.source.directory),
        );
        let places = |path: &Path| {
            [
                here.join(path),
                project.join(path),
                repository.root.join(path),
            ]
        };

        for path in &self.args.store {
            let invalid =
                |problem: &str| CliError::message(format!("--store {}: {problem}", path.display()));
            let place = places(path)
                .into_iter()
                .find(|place| place.exists() && repository.name_of(place).is_some());
            let place = place.ok_or_else(|| invalid("the checkout has no such file"))?;
            let found = repository.missing(&place, &project).await?;
            let found = found
                .ok_or_else(|| invalid("it exceeds 1000 files or 256 KiB: put it in a volume"))?;
            if found.is_empty() {
                return Err(invalid(
                    "Git has this file: commit its changes, or decrypt it first",
                ));
            }
            self.request.stored.extend(found);
        }

        for path in &self.args.unstore {
            let names: Vec<_> = places(path)
                .iter()
                .filter_map(|place| repository.name_of(place))
                .collect();
            let below = |name: &String| {
                stored
                    .iter()
                    .filter(|file| Path::new(&file.path).starts_with(name))
                    .cloned()
                    .collect::<Vec<_>>()
            };
            let found = names.iter().map(below).find(|files| !files.is_empty());
            let found = found.ok_or_else(|| {
                CliError::message(format!(
                    "--unstore {}: no such file is stored. shoal project follow lists them",
                    path.display()
                ))
            })?;
            self.request
                .stored
                .extend(found.into_iter().map(|file| StoredFile {
                    remove: true,
                    ..file
                }));
        }
        Ok(())
    }

    fn drop_granted(&mut self) {
        let granted: Vec<Allow> = self
            .request
            .allow
            .iter()
            .flat_map(|text| text.parse())
            .collect();
        let is_missing = |text: &String| {
            !self.request.admin
                && text
                    .parse()
                    .is_ok_and(|needed| !granted.iter().any(|own| own.covers(&needed)))
        };
        self.required.retain(is_missing);
        self.needs.allow.extend(self.required.clone());
        self.needs.allow.retain(is_missing);
        self.needs_admin &= !self.request.admin;
    }

    fn missing_access(&self) -> Option<String> {
        super::needs(&UpdateResult {
            missing: self.needs.allow.iter().cloned().collect(),
            needs_admin: self.needs_admin,
            ..UpdateResult::default()
        })
    }

    fn grant(&mut self) {
        self.request.admin |= self.needs_admin;
        self.request.allow.extend(take(&mut self.needs.allow));
        self.request.allow.retain(|_| !self.request.admin);
        self.drop_granted();
    }

    /// Lists the files, variables and logins to store. It shows no value.
    fn stores(&self, with_logins: bool) -> Vec<String> {
        let variables = |is_plain: bool| {
            let specs = self
                .needs
                .variables
                .changes
                .iter()
                .map(|change| &change.spec);
            let mut names: Vec<_> = specs
                .filter(|spec| spec.is_plain == is_plain)
                .map(|spec| spec.name.clone())
                .collect();
            names.dedup();
            names
        };
        let files = |is_encrypted: bool| {
            let files =
                self.request.stored.iter().filter(|file| {
                    file.content.is_some() && file.replaces.is_empty() != is_encrypted
                });
            files.map(|file| file.path.clone()).collect()
        };

        let lists = [
            ("Variables to store", variables(false)),
            (
                "Variables to store as plain, because deployments must read them",
                variables(true),
            ),
            ("Files to store, because Git lacks them", files(false)),
            (
                "Files to store, because Git has them encrypted",
                files(true),
            ),
            (
                "Files that Git lacks, and that are too large to store",
                self.needs.oversized.clone(),
            ),
            (
                "Registry logins to store",
                self.needs
                    .registries
                    .iter()
                    .filter(|_| with_logins)
                    .cloned()
                    .collect(),
            ),
        ];
        let lines = lists.into_iter().filter(|(_, names)| !names.is_empty());
        lines
            .map(|(title, names)| format!("{title}: {}", printable::one_line(&names.join(", "))))
            .collect()
    }

    /// Returns the user's command line with the missing flags, ready for a shell.
    pub(super) fn command(&self) -> String {
        let (mut words, mut given) = (vec!["shoal".to_owned()], std::env::args().skip(1));
        while let Some(word) = given.next() {
            match word.as_str() {
                "--plan" | "--dry-run" => {}
                "--allow" if self.needs_admin => drop(given.next()),
                // The typed URL may have a token in place of a user name.
                _ if self.args.source.as_ref() == Some(&word) => {}
                _ => words.push(quote_if_needed(&word)),
            }
        }

        words.push(quote_if_needed(&self.source.to_string()));
        let switches = [
            ("--yes", !self.args.consent.confirmation.yes),
            ("--admin", self.needs_admin),
            (
                "--with-registry-auth",
                !self.may_log_in && !self.needs.registries.is_empty(),
            ),
        ];
        words.extend(
            switches
                .iter()
                .filter(|(_, is_missing)| *is_missing)
                .map(|(flag, _)| (*flag).to_owned()),
        );
        let allow = self.request.allow.iter().chain(&self.needs.allow);
        words.join(" ")
            + &flags(
                "--allow",
                allow.filter(|own| !self.needs_admin && !self.args.allow.contains(own)),
            )
    }

    /// Names everything that is missing, and the command that supplies it.
    pub(super) fn advice(&self) -> String {
        let mut lines = self.stores(true);
        lines.extend(self.missing_access());
        lines.push(format!(
            "To follow the repository, run:\n  {}",
            self.command()
        ));
        lines.join("\n")
    }

    /// Starts an error, with the state in which the command has left the project.
    pub(super) fn outcome(&self) -> &'static str {
        if self.has_stored {
            "The variables and logins are stored, but the repository is not followed"
        } else {
            "Nothing was changed"
        }
    }

    /// On a terminal, asks about everything that is missing. Returns whether the user has agreed.
    pub(super) fn ask(&mut self, has_new_key: bool) -> Result<bool> {
        let lines: Vec<_> = self
            .stores(true)
            .into_iter()
            .chain(self.missing_access())
            .collect();
        if !self.args.consent.confirmation.is_interactive()
            || self.args.consent.preview.plan
            || (lines.is_empty() && !has_new_key)
        {
            return Ok(false);
        }

        output::line(format!("Repository: {}", self.source))?;
        lines.iter().try_for_each(output::line)?;
        let first = if has_new_key {
            "Add the deploy key to the repository now. "
        } else {
            ""
        };
        self.args.consent.confirmation.ask(
            &format!("{first}Follow it with these settings?"),
            self.outcome(),
        )?;

        self.grant();
        (self.may_store, self.may_log_in) = (true, true);
        Ok(true)
    }

    /// Returns a plan that the cluster could deploy. On a terminal, the user may add the deploy key
    /// and further exceptions, or push a fix, meanwhile.
    pub(super) async fn verify(&mut self, has_deploy_key: bool) -> Result<UpdateResult> {
        let (session, name) = (self.project.session, &self.project.name);
        let is_interactive = self.args.consent.confirmation.is_interactive();
        let mut unlisted = if is_interactive && self.may_store {
            Vec::new()
        } else {
            self.stores(self.may_log_in)
        };
        loop {
            output::note("Fetching the repository and planning its deployment");
            let mut request = self.request.clone();
            request.stored.extend_from_slice(&self.needs.env_files);
            let plan = session.api.plan_follow(name, &request).await?;

            let works = plan.is_success() || plan.outcome == UpdateOutcome::Hazard;
            self.required.extend_from_slice(&plan.missing);
            self.needs_admin |= plan.needs_admin;
            self.drop_granted();

            // Nothing is stored until the cluster can read the repository, and may deploy it.
            let is_permitted =
                works || (plan.commit.is_some() && self.required.is_empty() && !self.needs_admin);
            let is_pending = !self.needs.variables.changes.is_empty()
                || (self.may_log_in && !self.needs.registries.is_empty());
            if is_permitted && is_pending && self.may_store {
                take(&mut unlisted).iter().try_for_each(output::line)?;
                Box::pin(self.store()).await?;
                continue;
            }
            if works && (!is_pending || self.args.consent.preview.plan) {
                unlisted.iter().try_for_each(output::line)?;
                return Ok(plan);
            }

            output::note(show::text(&plan));
            let question = match self.missing_access() {
                Some(needs) => Some(format!("{needs}\nContinue?")),
                None if plan.commit.is_some() => {
                    Some("Try again, after you have fixed that?".to_owned())
                }
                None => has_deploy_key.then(|| "Try again, with the same deploy key?".to_owned()),
            };
            match question {
                Some(question) if is_interactive && output::confirm(&question)? => self.grant(),
                _ if self.missing_access().is_some()
                    || is_pending
                    || !self.needs.registries.is_empty() =>
                {
                    return Err(CliError::message(format!(
                        "{}.\n{}",
                        self.outcome(),
                        self.advice()
                    )));
                }
                _ => return Err(CliError::message(format!("{}.", self.outcome()))),
            }
        }
    }

    /// Returns the hazards of following the live commit, if `plan` is for another one. Those would be
    /// mistaken for the changes of the later commits.
    pub(super) async fn hazards_of_live_commit(&self, plan: &UpdateResult) -> Result<Map> {
        let stores_files = self
            .request
            .stored
            .iter()
            .any(|file| file.content.is_some());
        let live = self.live.as_ref().filter(|live| {
            plan.commit.iter().all(|new| new.hash != live.hash) && (stores_files || !live.is_dirty)
        });
        let Some(live) = live.filter(|_| plan.outcome != UpdateOutcome::Unchanged) else {
            return Ok(Map::new());
        };

        output::note(format!(
            "Comparing the live commit {} with the running project",
            live.short()
        ));
        let mut request = FollowRequest {
            revision: live.hash.clone(),
            ..self.request.clone()
        };
        request.stored.extend_from_slice(&self.needs.env_files);
        let earlier = self
            .project
            .session
            .api
            .plan_follow(&self.project.name, &request)
            .await?;
        if earlier.commit.is_none() {
            output::note(
                "WARNING: not compared, because the cluster failed to fetch that commit. If you have not pushed it, run git push first",
            );
        } else if earlier.outcome == UpdateOutcome::Failed {
            output::note(format!(
                "Not compared: {}",
                printable::one_line(&earlier.error)
            ));
        }
        for text in earlier.hazards.values() {
            output::line(format!("Hazard: {}", printable::one_line(text)))?;
        }
        Ok(earlier.hazards)
    }

    async fn store(&mut self) -> Result {
        let (session, name) = (self.project.session, &self.project.name);
        if !self.needs.variables.changes.is_empty() {
            follow::store_variables(&session.engine(), name, take(&mut self.needs.variables))
                .await?;
        }
        while self.may_log_in
            && let Some(host) = self.needs.registries.pop_first()
        {
            login::for_project(session, name, LoginArgs::of(host)).await?;
        }

        self.needs.env_files.clear();
        self.has_stored = true;
        Ok(())
    }
}
