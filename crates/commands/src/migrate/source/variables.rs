//! Finds the values with which Compose has filled a project's files.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use serde_json::Value;
use shoal_api_types::wire::{VariableChange, VariableSpec};
use shoal_project::model::variables::{DEFAULT_FILE, Uses, uses::key_of};
use shoal_types::{
    object::Sensitive,
    variable::{MAX_VALUE, is_name},
};

use super::originals::is_committed;
use crate::{
    json::text,
    migrate::protocol::{below, fields, is_running, items},
    stack::compose::{
        self, Loaded, input_files,
        node::{Data, Node},
        stored::{INDIRECT, TESTED, is_local},
        syntax::shell_words::ShellWords,
    },
};

/// One container of each service, by the service's short name.
pub(super) type Containers<'a> = BTreeMap<String, &'a Value>;

/// A text with variables in a Compose file.
struct Template {
    text: String,
    /// The settings of the container, one of which it has become.
    results: Vec<String>,
    /// Docker keeps the text unchanged, so a difference proves that an env file was overridden.
    is_exact: bool,
    /// A stopped or older container may have outdated values.
    is_stopped: bool,
    created: String,
}

impl Template {
    fn holds(&self, shell: &BTreeMap<String, String>, loaded: &Loaded) -> bool {
        let known = |name: &str| {
            shell
                .get(name)
                .cloned()
                .or_else(|| loaded.local_variable(name))
        };
        compose::expand(&self.text, &known).is_some_and(|result| self.results.contains(&result))
    }
}

fn entry<'a>(container: &'a Value, key: &str) -> Option<&'a str> {
    items(&container["Config"]["Env"])
        .iter()
        .find_map(|entry| text(entry, "").strip_prefix(key)?.strip_prefix('='))
}

/// Returns the variables whose values in the containers differ from those of the env files.
pub(super) fn from_shell(
    files: &[String],
    loaded: &Loaded,
    containers: &Containers<'_>,
) -> BTreeMap<String, String> {
    let mut templates = templates(files, loaded, containers);
    templates.sort_by_cached_key(|template| {
        (
            template.is_stopped,
            !template.is_exact,
            template.text.matches('$').count(),
            Reverse(template.created.clone()),
        )
    });

    let (mut found, mut explained) = (BTreeMap::new(), Vec::<&Template>::new());
    for template in &templates {
        if !template.holds(&found, loaded) {
            let attempt = |trusts_files: bool| {
                let lookup = |name: &str| {
                    let of_files = loaded.local_variable(name).filter(|_| trusts_files);
                    found
                        .get(name)
                        .cloned()
                        .or(of_files)
                        .or_else(|| Some(format!("\0{name}\0")))
                };
                let pattern = compose::expand(&template.text, &lookup)?;
                let mut more = found.clone();
                more.extend(
                    template
                        .results
                        .iter()
                        .find_map(|result| solve(&pattern, result))?,
                );
                explained
                    .iter()
                    .all(|other| other.holds(&more, loaded))
                    .then_some(more)
            };
            let Some(more) =
                attempt(true).or_else(|| attempt(!template.is_exact || template.is_stopped))
            else {
                continue;
            };
            found = more;
        }
        explained.push(template);
    }
    found.retain(|name, value| loaded.local_variable(name).as_ref() != Some(&*value));
    found
}

/// Returns values that turn `pattern` into `result`. Zero bytes enclose the variables' names.
fn solve(pattern: &str, result: &str) -> Option<Vec<(String, String)>> {
    let mut parts = pattern.split('\0').peekable();
    let (mut rest, mut values) = (result.strip_prefix(parts.next()?)?, Vec::new());
    while let (Some(name), Some(after)) = (parts.next(), parts.next()) {
        let (value, remaining) = match parts.peek() {
            None => (rest.strip_suffix(after)?, ""),
            Some(_) if after.is_empty() => return None,
            Some(_) => rest.split_once(after)?,
        };
        values.push((name.to_owned(), value.to_owned()));
        rest = remaining;
    }
    rest.is_empty().then_some(values)
}

fn templates(files: &[String], loaded: &Loaded, containers: &Containers<'_>) -> Vec<Template> {
    // A later file overrides an entry with the same key.
    let mut all = BTreeMap::<[String; 3], Template>::new();
    for root in files
        .iter()
        .filter_map(|file| Node::parse(&input_files::read(file).ok()?).ok())
    {
        for service in root.get("services").map(Node::entries).unwrap_or_default() {
            let Some(container) = containers.get(&service.key.replace('.', "-")) else {
                continue;
            };
            let created = text(container, "/Created");
            for setting in service.value.entries() {
                let key = setting.key.as_str();
                // `!override` and `!reset` discard the earlier entries.
                if setting.value.tag.is_some() {
                    all.retain(|[owner, other, _], _| *owner != service.key || other != key);
                }
                let results = results(key, container, loaded);
                let is_exact = matches!(key, "environment" | "labels" | "image" | "ports");
                for text in texts(key, &setting.value) {
                    let part = match key {
                        "environment" | "labels" => key_of(&text),
                        "volumes" => text.rsplit(":/").next().unwrap_or_default(),
                        "ports" => &text,
                        _ => "",
                    };
                    let place = [service.key.as_str(), key, part].map(str::to_owned);
                    all.insert(
                        place,
                        Template {
                            text,
                            results: results.clone(),
                            is_exact,
                            is_stopped: !is_running(container),
                            created: created.to_owned(),
                        },
                    );
                }
            }
        }
    }
    all.into_values()
        .filter(|template| template.text.contains('$'))
        .collect()
}

/// Returns a setting of a Compose file in the form of its [`results`].
fn texts(key: &str, node: &Node) -> Vec<String> {
    let all: Vec<String> = match &node.data {
        Data::Map(entries) => entries
            .iter()
            .map(|entry| match entry.value.data {
                Data::Null => entry.key.clone(),
                _ => format!(
                    "{}={}",
                    entry.key,
                    entry.value.printed().unwrap_or_default()
                ),
            })
            .collect(),
        Data::List(list) => list.iter().filter_map(short_syntax).collect(),
        _ => node.printed().into_iter().collect(),
    };

    match key {
        "environment" => all
            .into_iter()
            .map(|text| {
                if is_name(&text) {
                    format!("{text}=${{{text}}}")
                } else {
                    text
                }
            })
            .collect(),
        "command" | "entrypoint" => {
            let words = node
                .as_text()
                .and_then(|line| line.parse::<ShellWords>().ok());
            vec![words.map_or(all, |words| words.0).join(" ")]
        }
        _ => all,
    }
}

/// Returns an item of a list as text, also if it is a port or a mount in the long syntax.
fn short_syntax(item: &Node) -> Option<String> {
    let part = |key: &str| item.get(key)?.printed();
    let parts: Vec<_> = ["host_ip", "published", "source", "target"]
        .into_iter()
        .filter_map(part)
        .collect();
    let protocol = part("protocol")
        .map(|name| format!("/{name}"))
        .unwrap_or_default();
    item.printed()
        .or_else(|| (parts.len() > 1).then(|| parts.join(":") + &protocol))
}

/// Returns the ways in which a Compose file may have written a setting of the container.
fn results(key: &str, container: &Value, loaded: &Loaded) -> Vec<String> {
    let config = &container["Config"];
    let list = |field: &str| {
        items(&config[field])
            .iter()
            .map(|item| text(item, "").to_owned())
            .collect::<Vec<_>>()
    };
    let one = |path: &str| vec![text(container, path).to_owned()];
    match key {
        "environment" => list("Env"),
        "command" => vec![list("Cmd").join(" ")],
        "entrypoint" => vec![list("Entrypoint").join(" ")],
        "image" => one("/Config/Image"),
        "user" => one("/Config/User"),
        "hostname" => one("/Config/Hostname"),
        "working_dir" => one("/Config/WorkingDir"),
        "restart" => one("/HostConfig/RestartPolicy/Name"),
        "container_name" => vec![text(container, "/Name").replace('/', "")],
        "labels" => fields(&config["Labels"])
            .map(|(key, value)| format!("{key}={}", text(value, "")))
            .collect(),
        "ports" => {
            let mut all = Vec::new();
            for (target, bindings) in fields(&container["HostConfig"]["PortBindings"]) {
                for binding in items(bindings) {
                    let whole = format!(
                        "{}:{}:{target}",
                        text(binding, "/HostIp"),
                        text(binding, "/HostPort")
                    );
                    let whole = whole.trim_start_matches(':');
                    all.extend([whole.trim_end_matches("/tcp"), whole].map(str::to_owned));
                }
            }
            all
        }
        "volumes" => {
            let (mut all, prefix) = (Vec::new(), format!("{}_", loaded.name));
            for mount in items(&container["Mounts"]) {
                let (path, target) = (text(mount, "/Source"), text(mount, "/Destination"));
                let own = below(path, &loaded.directory.to_string_lossy())
                    .map(|rest| format!("./{rest}"));
                let plain = mount["Name"]
                    .as_str()
                    .map_or(path, |name| name.strip_prefix(&prefix).unwrap_or(name));
                for source in own.as_deref().into_iter().chain([plain]) {
                    all.extend([
                        format!("{source}:{target}"),
                        format!("{source}:{target}:{}", text(mount, "/Mode")),
                    ]);
                }
            }
            all
        }
        _ => Vec::new(),
    }
}

/// Returns the variables that let any checkout reproduce the containers. `loaded` has those of the
/// shell as stored ones, and `env_files` are the values of `--env-file`.
pub(super) fn to_store(
    loaded: &Loaded,
    env_files: &[String],
    containers: &Containers<'_>,
) -> Vec<VariableChange> {
    let (uses, default) = (&loaded.report.variables.uses, [DEFAULT_FILE.to_owned()]);
    let env_files = if env_files.is_empty() {
        &default[..]
    } else {
        env_files
    };
    let mut committed: BTreeSet<&String> = uses
        .values()
        .flat_map(|uses| &uses.env_files)
        .chain(env_files)
        .collect();
    committed.retain(|file| is_committed(&loaded.directory.join(file)));
    let mut defined = BTreeMap::new();
    for file in env_files {
        let content = input_files::read_file(&loaded.directory.join(file)).unwrap_or_default();
        defined.extend(content.lines().map(|line| {
            (
                key_of(line).trim().trim_start_matches("export ").to_owned(),
                file,
            )
        }));
    }

    let mut all = BTreeMap::<_, (VariableSpec, String)>::new();
    let referenced: BTreeSet<String> = uses.values().flat_map(Uses::references).collect();
    for name in referenced
        .iter()
        .filter(|name| !is_local(name) && *name != "HOME")
    {
        let (file, value) = (defined.get(name).copied(), loaded.variable(name));
        if file.is_some_and(|file| committed.contains(file)) && value == loaded.local_variable(name)
        {
            continue;
        }
        let mut keys = uses
            .values()
            .filter_map(|uses| uses.fixed.get(name))
            .flatten();
        let spec = VariableSpec {
            name: name.clone(),
            file: file.cloned().unwrap_or_default(),
            is_plain: keys.any(|key| key != TESTED && key != INDIRECT),
            ..VariableSpec::default()
        };
        all.extend(value.map(|value| ((name.clone(), String::new()), (spec, value))));
    }

    for (service, container) in containers {
        let (Some(own), Some(written)) =
            (uses.get(service), loaded.project.services.0.get(service))
        else {
            continue;
        };
        for (key, given) in &written.environment.0 {
            let value = if is_running(container) {
                entry(container, key)
            } else {
                given.as_deref()
            };
            let Some(value) = value else {
                continue;
            };
            let file = own.listed.get(key).filter(|file| !committed.contains(file));
            let is_unexplained = given.as_deref() != Some(value)
                && (own.computed.contains_key(key) || own.passed.contains(key));
            if file.is_none() && !is_unexplained {
                continue;
            }

            // One variable serves all services that read the same line.
            let mut spec = VariableSpec {
                name: key.clone(),
                file: file.cloned().unwrap_or_default(),
                overrides: file.is_none(),
                ..VariableSpec::default()
            };
            let is_shared = file.is_some()
                && match all.get(&(key.clone(), String::new())) {
                    Some((other, known)) => other.file == spec.file && known == value,
                    None => !referenced.contains(key),
                };
            if !is_shared {
                spec.service.clone_from(service);
            }
            all.entry((key.clone(), spec.service.clone()))
                .or_insert_with(|| (spec, value.to_owned()));
        }
    }

    let valid = all.into_values().filter(|(spec, value)| {
        is_name(&spec.name) && !is_local(&spec.name) && value.len() <= MAX_VALUE
    });
    valid
        .map(|(spec, value)| VariableChange {
            spec,
            value: Some(Sensitive(value)),
            ..VariableChange::default()
        })
        .collect()
}
