//! Loads one Compose file with the files that it includes and extends, checks it, and resolves its variables and paths.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    absolute,
    check::{Warnings, check},
    dotenv,
    environment::{Environment, ServiceVariables},
    fault::Faults,
    field::Field,
    interpolate::{Expansion, interpolate},
    limits::{self, MAX_FILES, MAX_NESTING, Size},
    model::{Build, Include, Project, Service},
    node::{Data, Node, first_document},
    overrides,
    project_keys::{check_builds, complete_build},
    pwd,
    report::Report,
    resets::Resets,
    selection::relative,
    service_parts::Mount,
    stored::{self, Expander},
    unsupported,
    values::{External, ListFile},
};
use crate::{error::LoadError, input_files};

/// The context in which a file is loaded.
pub(super) struct File<'a> {
    pub(super) name: &'a str,
    /// The base of relative paths.
    pub(super) directory: &'a Path,
    /// The directory of the whole project. It differs for an included or extended file.
    pub(super) root: &'a Path,
    pub(super) environment: &'a Environment,
    pub(super) interpolates: bool,
    /// Selects the rules of `shoal deploy`.
    pub(super) is_project: bool,
    /// The files that include or extend this one, to detect cycles.
    pub(super) within: &'a [PathBuf],
}

/// The content of a file.
#[derive(Debug, Default)]
pub(super) struct Document {
    pub(super) project: Project,
    resets: Resets,
    /// Selects the rules of `shoal deploy`.
    is_project: bool,
}

impl Document {
    /// Merges this file over `base`, and leaves it empty.
    pub(super) fn merge_into(&mut self, base: &mut Project, report: &mut Report) {
        self.resets.clear(&[], base);
        if self.is_project {
            overrides::prepare_project(base, &mut self.project);
        } else {
            warn_dropped_keys("networks", &base.networks, &self.project.networks, report);
            warn_dropped_keys("volumes", &base.volumes, &self.project.volumes, report);
        }
        base.merge(std::mem::take(&mut self.project));
    }
}

impl File<'_> {
    /// Loads the file from the result of reading it.
    pub(super) fn load(&self, text: Result<String, LoadError>, report: &mut Report) -> Document {
        let mut document = match text {
            Ok(text) => self.parse(&text, report),
            Err(error) => {
                report.error(None, error);
                return Document::default();
            }
        };
        self.complete(&mut document.project, report);
        self.extend(&mut document, report);
        for include in std::mem::take(&mut document.project.include) {
            let mut base = self.include(&include, report);
            document.merge_into(&mut base, report);
            document.project = base;
        }
        document
    }

    pub(super) fn parse(&self, text: &str, report: &mut Report) -> Document {
        let mut root = match parse_yaml(text) {
            Ok(root) if matches!(root.data, Data::Map(_)) => root,
            // An optional override is often written as `${FILE:-/dev/null}`.
            Ok(_) if self.name == "/dev/null" && !self.within.is_empty() => {
                return Document::default();
            }
            Ok(root) => {
                let message = if root.data == Data::Null {
                    "is empty: "
                } else {
                    ""
                };
                let problem = format!("{}: {message}top-level object must be a mapping", self.name);
                report.error(None, problem);
                return Document::default();
            }
            Err((line, message)) => {
                report.error(Some((self.name, line)), message);
                return Document::default();
            }
        };
        if let (_, Some(line)) = first_document(text) {
            let message = "is ignored: only the first YAML document of a file is read";
            report.warning(self.name, "this content", message, line);
        }
        // Each environment expands only its own variables.
        if self.is_project {
            root.remove_at(&[super::environments::KEY.to_owned()]);
        }
        let mut warnings = Warnings::default();
        let mut faults = Faults::default();
        if self.interpolates {
            let lookup = |name: &str| self.environment.get(name);
            let (mounts, devices) = (pwd::mounts(&root), super::home::devices(&root));
            let mut expansion = Expansion::default();
            faults.add(if self.is_project {
                let mut expander = Expander {
                    environment: self.environment,
                    local: &lookup,
                    is_referenced: !self.within.is_empty(),
                    expansion,
                    warnings: &mut warnings,
                    findings: &mut report.variables,
                };
                expander.expand(&mut root, &[])
            } else {
                interpolate(&mut root, &lookup, &mut expansion, &mut warnings)
            });
            report.unparsed(&faults);
            pwd::record(&mounts, &root, self.environment, report);
            super::home::record(&mounts, &devices, &root, self.environment, report);
        }
        if !report.spend(Size::of_file(&root)) {
            return Document::default();
        }
        let mut resets = Resets::take(&mut root);
        if self.is_project {
            resets.add_empty_values(&root);
        }
        faults.add(check(&mut root, self.is_project, &mut warnings));
        if self.is_project {
            super::command_line::apply(&mut root, &mut warnings);
            let invalid = check_builds(&root, &mut warnings);
            super::project_keys::warn_invalid_values(&root, &mut warnings);
            report.unparsed(&invalid);
            faults.add(invalid);
        }
        let mut invalid = Faults::default();
        let project = read_valid_parts(&mut root, &mut invalid);
        report.unparsed(&invalid);
        faults.add(invalid);
        report.file(self.name, root, faults, warnings);
        Document {
            project,
            resets,
            is_project: self.is_project,
        }
    }

    /// Resolves variables, relative paths and the names of external objects.
    pub(super) fn complete(&self, project: &mut Project, report: &mut Report) {
        for (name, service) in &mut project.services.0 {
            let path = ["services", name.as_str()];
            self.complete_service(&path, service, report);
            if self.is_project {
                complete_build(&mut service.build.0, self.directory);
            } else {
                unsupported::security_options(&path, service, report);
            }
            unsupported::service(&path, service, report);
        }
        for (name, network) in &mut project.networks {
            let path = ["networks", name];
            external(&path, &mut network.name, &mut network.external, report);
            unsupported::network(&path, network, report);
        }
        for (name, volume) in &mut project.volumes {
            let given = [
                ("driver", !volume.driver.is_empty()),
                ("driver_opts", !volume.driver_opts.is_empty()),
                ("labels", !volume.labels.is_empty()),
            ];
            let path = ["volumes", name];
            if let Some((key, _)) = given.iter().find(|(_, given)| *given)
                && volume.external.external
            {
                let message = format!(
                    "conflicting parameters \"external\" and {key:?} specified for volume {name:?}"
                );
                report.problem(&path, message);
            }
            external(&path, &mut volume.name, &mut volume.external, report);
        }
        for (kind, objects) in [
            ("secrets", &mut project.secrets),
            ("configs", &mut project.configs),
        ] {
            for (name, object) in objects {
                let path = [kind, name];
                external(&path, &mut object.name, &mut object.external, report);
                if !object.external.external && !object.file.is_empty() {
                    object.file = self.absolute(&object.file);
                }
                if !self.within.is_empty() && !object.environment.is_empty() {
                    object.value.0 = self.environment.get(&object.environment);
                }
            }
        }
    }

    fn absolute(&self, path: &str) -> String {
        let path = absolute(self.directory, path);
        path.to_string_lossy().into_owned()
    }

    fn complete_service(&self, path: &[&str; 2], service: &mut Service, report: &mut Report) {
        if self.is_project {
            // Stored variables go to the services that list their file. A `.env` of another directory
            // therefore needs another name, or its services would get the main project's secrets.
            for file in service.env_file.iter_mut().chain(&mut service.label_file) {
                if self.root != self.directory && Path::new(&file.path).is_relative() {
                    file.path = relative(&absolute(self.directory, &file.path), self.root);
                }
            }
        } else {
            self.read_list_files(path[1], service, report);
        }
        for (index, mount) in service.volumes.0.iter_mut().enumerate() {
            let path = [path[0], path[1], "volumes", &index.to_string()];
            self.complete_mount(&path, mount, report);
        }
    }

    /// Reads the env files and label files of all services of the merged project. A later file can
    /// replace those lists, and must then also replace the values that they would have given.
    pub(super) fn read_all_list_files(&self, project: &mut Project, report: &mut Report) {
        let scopes = std::mem::take(&mut report.scopes);
        for (name, service) in &mut project.services.0 {
            let environment = scopes.get(name).map_or(self.environment, AsRef::as_ref);
            File {
                environment,
                ..*self
            }
            .read_list_files(name, service, report);
        }
    }

    fn read_list_files(&self, name: &str, service: &mut Service, report: &mut Report) {
        let path = ["services", name];
        let mut variables = BTreeMap::new();
        let mut around = ServiceVariables {
            written: std::mem::take(&mut service.environment.0),
            listed: BTreeMap::new(),
        };
        for file in &service.env_file {
            variables.extend(self.env_file(name, file, &mut around, report));
        }
        variables.extend(around.written);
        let hooks = service.pre_start.iter_mut();
        let of_hooks = hooks.flat_map(|hook| &mut hook.environment.0);
        for (name, value) in variables.iter_mut().chain(of_hooks) {
            if value.is_none() && self.is_project {
                *value = self.environment.passed(path[1], name);
            } else if value.is_none() {
                *value = self.environment.get(name);
            }
        }
        service.environment.0 = variables;
        let (mut labels, mut around) = (BTreeMap::new(), ServiceVariables::default());
        for file in std::mem::take(&mut service.label_file) {
            let given = self.list_file(
                &[path[0], path[1], "label_file"],
                &file,
                None,
                &mut around,
                report,
            );
            let given = given.into_iter();
            labels.extend(given.map(|(name, value)| (name, value.unwrap_or_default())));
        }
        labels.append(&mut service.labels);
        service.labels = labels;
    }

    /// Reads one env file of a service, or the files that replace it in this environment.
    fn env_file(
        &self,
        service: &str,
        written: &ListFile,
        around: &mut ServiceVariables,
        report: &mut Report,
    ) -> Vec<dotenv::Variable> {
        let (environment, mut files) = (self.environment, vec![written.clone()]);
        environment.replace_default(&mut files, self.directory, report);

        let mut variables = Vec::new();
        for file in &files {
            // The deployment checks whether the stored variables stand in for the file.
            let may_be_missing =
                file.is_optional || environment.assumes_variables || !environment.stored.is_empty();
            let is_missing = !absolute(self.directory, &file.path).exists();
            report.lacks_env_file |= is_missing && !may_be_missing;
            if may_be_missing && is_missing {
                let name = stored::file_name(&written.path);
                *report.variables.missing.entry(name).or_default() |= !file.is_optional;
                continue;
            }

            let (path, marks) = (
                ["services", service, "env_file"],
                self.is_project.then_some(service),
            );
            for (name, value) in self.list_file(&path, file, marks, around, report) {
                let value = if self.is_project {
                    let value = value.or_else(|| environment.passed(service, &name));
                    value.map(|value| stored::listed(&written.path, &value))
                } else {
                    value.or_else(|| environment.get(&name))
                };
                // A bare name is dropped if the client's environment does not have it.
                variables.extend(value.map(|value| (name, Some(value))));
            }
        }
        if variables.is_empty() {
            report
                .variables
                .empty
                .insert(stored::file_name(&written.path));
        }
        variables
    }

    fn list_file(
        &self,
        path: &[&str],
        file: &ListFile,
        service: Option<&str>,
        around: &mut ServiceVariables,
        report: &mut Report,
    ) -> Vec<dotenv::Variable> {
        let name = self.absolute(&file.path);
        if report.is_too_large() || (file.is_optional && !Path::new(&name).exists()) {
            return Vec::new();
        }
        let text = match input_files::read(&name) {
            Ok(text) => text,
            Err(error) => {
                report.problem(path, format!("cannot be read: {error}"));
                return Vec::new();
            }
        };
        if !report.spend(Size::of_env_file(&text)) {
            return Vec::new();
        }
        if file.format == "raw" {
            return raw(&text);
        }
        if let ["services", owner, "label_file"] = *path {
            let owner = if self.within.is_empty() { owner } else { "" };
            report
                .variables
                .add_label_file(owner, &text, self.environment);
        }
        self.environment
            .parse(&file.path, &text, service, around, report)
    }

    fn complete_mount(&self, path: &[&str], mount: &mut Mount, report: &mut Report) {
        if mount.kind != "bind" {
            return;
        }
        if mount.source.is_empty() {
            return report.problem(
                path,
                "is a bind mount without a source; set source to a path on the node",
            );
        }
        if let Some(rest) = mount.source.strip_prefix('~').map(str::to_owned) {
            match self.environment.get(super::home::NAME) {
                Some(home) => mount.source = format!("{home}{rest}"),
                // The deployed stack may show what it stands for.
                None if self.is_project => {}
                None => return report.problem(path, "begins with '~', and HOME is not set"),
            }
            report.home_sources.insert(mount.source.clone(), rest);
        }
        // A Windows drive letter counts as an absolute path.
        let is_drive = mount.source.chars().nth(1) == Some(':');
        if !mount.source.starts_with(['/', '\\', '~']) && !is_drive {
            mount.source = self.absolute(&mount.source);
            report.relative_sources.insert(mount.source.clone());
        }
    }

    /// Loads another file, unless that would form a cycle.
    fn read_referenced(
        &self,
        path: &str,
        directory: &Path,
        report: &mut Report,
    ) -> Option<Document> {
        if report.is_too_large() {
            return None;
        }
        report.references += 1;
        if report.references > MAX_FILES || self.within.len() >= MAX_NESTING {
            let message = format!(
                "include and extends may read at most {MAX_FILES} files, at most {MAX_NESTING} levels deep"
            );
            report.error(None, message);
            return None;
        }
        let mut within = self.within.to_vec();
        within.push(absolute(self.directory, self.name));
        if within.contains(&PathBuf::from(path)) {
            let problem = format!("{}: {path} forms a cycle of include or extends", self.name);
            report.error(None, problem);
            return None;
        }
        let file = File {
            name: path,
            directory,
            root: self.root,
            environment: self.environment,
            interpolates: self.interpolates,
            is_project: self.is_project,
            within: &within,
        };
        Some(file.load(input_files::read(path), report))
    }

    fn include(&self, include: &Include, report: &mut Report) -> Project {
        let mut all = Project::default();
        let Some(first) = include.path.first() else {
            return all;
        };
        // The later files override the first, so they share its directory and its variables.
        let directory = match include.project_directory.as_str() {
            "" => absolute(&absolute(self.directory, first), ".."),
            directory => absolute(self.directory, directory),
        };
        let files: Vec<String> = include.env_file.iter().map(|f| self.absolute(f)).collect();
        let known = report.variables.sources.clone();
        let mut environment = match self.environment.replacement_of(&directory.join(".env")) {
            Some(_) if files.is_empty() => Environment::default(),
            _ => self.environment.read_included(&files, &directory, report),
        };
        let own_files: Vec<_> = report
            .variables
            .sources
            .difference(&known)
            .cloned()
            .collect();
        // The including project's variables take precedence.
        environment.override_with(self.environment);

        let file = File {
            environment: &environment,
            ..*self
        };
        for path in &include.path {
            let document = file.read_referenced(&self.absolute(path), &directory, report);
            document.unwrap_or_default().merge_into(&mut all, report);
        }
        for build in all.services.0.values_mut().map(|own| &mut own.build.0) {
            if build.context.is_empty() && *build != Build::default() {
                build.context = directory.to_string_lossy().into_owned();
            }
        }
        for path in own_files {
            let services = all.services.0.keys().map(|name| name.replace('.', "-"));
            report.variables.included.insert(path, services.collect());
        }
        let scope = Arc::new(environment);
        for name in all.services.0.keys() {
            report
                .scopes
                .entry(name.clone())
                .or_insert_with(|| scope.clone());
        }
        all
    }

    /// Resolves `extends` for every service.
    fn extend(&self, document: &mut Document, report: &mut Report) {
        let names: Vec<String> = document.project.services.0.keys().cloned().collect();
        for name in names {
            if report.is_too_large() {
                return;
            }
            let service = self.extended(document, &name, &mut Vec::new(), report);
            if let Some(service) = service {
                document.project.services.0.insert(name, service);
            }
        }
    }

    /// Returns the service merged over those that it extends, or `None` if it does not exist.
    fn extended(
        &self,
        document: &Document,
        name: &str,
        seen: &mut Vec<String>,
        report: &mut Report,
    ) -> Option<Service> {
        let mut service = document.project.services.0.get(name)?.clone();
        let Some(base) = service.extends.take() else {
            return Some(service);
        };
        let path = ["services", name, "extends"];
        report.extended.insert(base.service.clone());
        seen.push(name.to_owned());
        if seen.len() > MAX_NESTING {
            let path = ["services", &seen[0], "extends"];
            report.problem(&path, format!("is more than {MAX_NESTING} levels deep"));
            return Some(service);
        }
        let found = if base.file.is_empty() {
            if seen.contains(&base.service) {
                report.problem(&path, "forms a cycle: the service extends itself");
                return Some(service);
            }
            self.extended(document, &base.service, seen, report)
        } else {
            let file = absolute(self.directory, &base.file);
            let directory = file.parent().unwrap_or_else(|| Path::new("/"));
            let document = self.read_referenced(&file.to_string_lossy(), directory, report)?;
            document.project.services.0.get(&base.service).cloned()
        };
        let Some(mut whole) = found else {
            report.problem(
                &path,
                format!("refers to service {:?}, which is not defined", base.service),
            );
            return Some(service);
        };
        report.spend(Size::of(&whole.write()));
        document.resets.clear(&["services", name], &mut whole);
        if self.is_project {
            overrides::prepare(&mut whole, &mut service);
        }
        whole.merge(service);
        Some(whole)
    }
}

/// Warns about keys that are lost because a later file replaces an object. Compose would keep them.
fn warn_dropped_keys<T: Field>(
    kind: &str,
    base: &BTreeMap<String, T>,
    over: &BTreeMap<String, T>,
    report: &mut Report,
) {
    for (name, new) in over {
        let (old, new) = (
            base.get(name).map(T::write).unwrap_or_default(),
            new.write(),
        );
        let keys = old.entries().iter().map(|entry| entry.key.as_str());
        for key in keys.filter(|key| new.get(key).is_none()) {
            report.warning_at(&[kind, name, key], "is dropped because a later file replaces the whole definition; repeat the key in that file to keep it");
        }
    }
}

/// Parses as much of a file as possible. Invalid values are recorded and removed, so that the rest is still checked.
fn read_valid_parts(root: &mut Node, faults: &mut Faults) -> Project {
    loop {
        let invalid = match Project::read(root) {
            Ok(project) => return project,
            Err(invalid) => invalid,
        };
        faults.add(invalid.clone());
        // Remove later values first, because removal shifts list indices.
        let invalid = invalid.sorted();
        let taken = invalid
            .iter()
            .rev()
            .filter(|fault| root.remove_at(&fault.path));
        if taken.count() == 0 {
            return Project::default();
        }
    }
}

/// Parses a file within the limits. An error has its line.
pub(super) fn parse_yaml(text: &str) -> Result<Node, (usize, String)> {
    if let Some(exceeded) = limits::exceeded(first_document(text).0) {
        return Err(exceeded);
    }
    Node::parse(text).map_err(|error| syntax_error(&error, text))
}

/// Returns the line of a YAML syntax error, and its message with a hint.
fn syntax_error(error: &serde_saphyr::Error, text: &str) -> (usize, String) {
    let line = error.location().map_or(0, |location| location.line());
    let line = usize::try_from(line).unwrap_or_default();
    let message = match error.without_snippet() {
        serde_saphyr::Error::DuplicateMappingKey { key, .. } => format!(
            "mapping key {:?} already defined",
            key.as_deref().unwrap_or_default()
        ),
        error => error.render_with_formatter(&serde_saphyr::UserMessageFormatter),
    };
    let message = message.split(" at line ").next().unwrap_or(&message);
    let hint = hint(text.lines().nth(line.saturating_sub(1)).unwrap_or_default());
    // The parser reports a no-break space after a colon only when it reaches the next key.
    let mut before = text.lines().take(line);
    let hint = match before.position(|line| line.contains(":\u{a0}")) {
        Some(n) if hint.is_empty() => format!(
            "; line {} has a no-break space, which YAML does not treat as whitespace",
            n + 1
        ),
        _ => hint.to_owned(),
    };
    (line, format!("{message}{hint}"))
}

/// Returns a hint about invisible characters that editors and web pages leave in a line.
fn hint(line: &str) -> &'static str {
    if line.contains('\u{a0}') {
        "; the line has a no-break space, which YAML does not treat as whitespace"
    } else if line.contains(['\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}']) {
        "; the line has typographic quotes, which YAML does not treat as quotes"
    } else if line.starts_with("```") {
        "; the line is a Markdown code fence; remove it"
    } else if line.starts_with('\t') {
        "; the line begins with a tab: indent with spaces"
    } else {
        ""
    }
}

/// Parses `NAME=VALUE` lines without quoting or expansion.
fn raw(text: &str) -> Vec<dotenv::Variable> {
    let lines = text
        .lines()
        .filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    lines
        .map(|line| match line.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (line.to_owned(), None),
        })
        .collect()
}

/// Moves the name of an external object from its legacy key.
fn external(path: &[&str; 2], own: &mut String, external: &mut External, report: &mut Report) {
    if !external.external {
        return;
    }
    let older = std::mem::take(&mut external.name);
    if !older.is_empty() && !own.is_empty() {
        report.problem(path, "sets both name and external.name; use only name");
    } else if !older.is_empty() {
        *own = older;
    }
}
