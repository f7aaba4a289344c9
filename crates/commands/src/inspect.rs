//! `inspect` of any kind of object: the daemon's JSON, or a template over it.

use serde_json::Value;

use crate::{
    api::{Api, Request},
    error::{CliError, Result},
    json::text,
    output::{self, indent},
    template::{Missing, Scope, Template},
};

/// Prints the objects that exist, then fails for those that do not.
pub(crate) async fn print(
    api: &Api,
    names: &[String],
    format: &str,
    request: impl Fn(&str) -> Request,
) -> Result {
    let mut documents = Vec::new();
    let mut errors = Vec::new();
    for name in names {
        let request = request(name);
        let path = request.subject().to_owned();
        match api.bytes(request).await {
            Ok(bytes) => documents.push(Document::new(&path, &bytes)),
            Err(error @ CliError::Refused { .. }) => errors.push(error),
            Err(error) => return Err(error),
        }
    }
    show(&documents, format)?;
    CliError::all(errors)
}

/// An object as the daemon shows it.
pub(crate) struct Document {
    /// What stands first in its path in the API; empty for what is none of the objects there.
    path: String,
    json: String,
}

impl Document {
    pub(crate) fn new(path: &str, json: &[u8]) -> Self {
        Self {
            path: path.to_owned(),
            json: String::from_utf8_lossy(json).into_owned(),
        }
    }
}

/// Prints documents: indented in an array, one a line for `json`, or each through a template.
pub(crate) fn show(documents: &[Document], format: &str) -> Result {
    let texts: Vec<&str> = documents.iter().map(|d| d.json.trim()).collect();
    match format {
        "" => output::write(indent::array(&texts)),
        "json" => output::line(format!("[{}]", texts.join(","))),
        format => {
            let template = parse(format)?;
            for document in documents {
                output::line(fill(&template, document)?)?;
            }
            Ok(())
        }
    }
}

/// The template over the daemon's JSON; if that lacks a field, over the object with all fields that its type has in Go.
fn fill(template: &Template, document: &Document) -> Result<String> {
    let value: Value = serde_json::from_str(&document.json)
        .map_err(|error| CliError::message(format!("the daemon's answer is not JSON: {error}")))?;
    match shoal_api_types::wire::whole(&document.path, &document.json) {
        Some(whole) => fill_either(template, &value, &whole, times(&document.path)),
        None => Ok(template.execute(&value, Scope::default())?),
    }
}

/// The template over `value`, in which a field that is empty may be left out, or else over `whole`, which has all that its
/// type has. A field that neither has is an error.
fn fill_either(
    template: &Template,
    value: &Value,
    whole: &Value,
    times: &'static [&'static str],
) -> Result<String> {
    let scope = |missing| Scope {
        missing,
        times,
        ..Scope::default()
    };
    let filled = template.execute(value, scope(Missing::Error));
    let filled = filled.or_else(|error| {
        let typed = template.execute(whole, scope(Missing::Typed));
        typed.map_err(|_| error)
    });
    Ok(filled?)
}

/// The template over what is no object of the cluster; `optional` has the fields that may be left out of it.
pub(crate) fn fill_with(template: &Template, value: &Value, optional: Value) -> Result<String> {
    let mut whole = optional;
    lay_over(&mut whole, value);
    fill_either(template, value, &whole, &[])
}

/// The fields with a time of objects below `/PATH`; in others a time is a text.
fn times(path: &str) -> &'static [&'static str] {
    match path {
        "configs" | "nodes" | "secrets" | "services" | "tasks" => &[
            "CompletedAt",
            "CreatedAt",
            "StartedAt",
            "Timestamp",
            "UpdatedAt",
        ],
        "networks" => &["Created"],
        _ => &[],
    }
}

fn lay_over(under: &mut Value, over: &Value) {
    match (under, over) {
        (Value::Object(under), Value::Object(over)) => {
            for (key, value) in over {
                lay_over(under.entry(key).or_insert(Value::Null), value);
            }
        }
        (under, over) => *under = over.clone(),
    }
}

/// A template as the user wrote it, with `\t` and `\n` in their short forms.
pub(crate) fn parse(format: &str) -> Result<Template> {
    Ok(Template::parse(
        &format.replace("\\t", "\t").replace("\\n", "\n"),
    )?)
}

/// Kinds of objects in the order in which `inspect` looks for a name.
const KINDS: [(&str, &str, &str, bool); 9] = [
    ("container", "containers", "json", false),
    ("image", "images", "json", false),
    ("network", "networks", "", false),
    ("volume", "volumes", "", false),
    ("service", "services", "", true),
    ("task", "tasks", "", true),
    ("node", "nodes", "", true),
    ("secret", "secrets", "", true),
    ("config", "configs", "", true),
];

/// What `--type` can be.
pub(crate) fn kinds() -> [&'static str; KINDS.len()] {
    KINDS.map(|(known, ..)| known)
}

/// `shoal inspect`: any object by its name.
pub(crate) async fn any(
    api: &Api,
    names: &[String],
    format: &str,
    kind: &str,
    size: bool,
) -> Result {
    if !kind.is_empty() && !KINDS.iter().any(|(known, ..)| *known == kind) {
        return Err(CliError::message(format!(
            "{kind:?} is not a valid value for --type. It must be one of {}",
            kinds().join(", ")
        )));
    }
    let mut cluster = None;
    let mut documents = Vec::new();
    let mut errors = Vec::new();
    for name in names {
        match find(api, name, kind, size, &mut cluster).await? {
            Some(document) => documents.push(document),
            None => {
                let kind = if kind.is_empty() { "object" } else { kind };
                let message = format!("error: no such {kind}: {name}");
                errors.push(CliError::not_found(kind, name, message));
            }
        }
    }
    show(&documents, format)?;
    CliError::all(errors)
}

/// `cluster`: whether the daemon answers for the cluster, asked once and only when it matters.
async fn find(
    api: &Api,
    name: &str,
    kind: &str,
    size: bool,
    cluster: &mut Option<bool>,
) -> Result<Option<Document>> {
    for (known, path, tail, of_cluster) in KINDS {
        if !kind.is_empty() && kind != known {
            continue;
        }
        if of_cluster {
            let available = if let Some(available) = *cluster {
                available
            } else {
                let info = api.json(Request::get(&["info"])).await?;
                *cluster.insert(info["Swarm"]["ControlAvailable"] == true)
            };
            if !available {
                continue;
            }
        }
        let segments = [path, name, tail];
        let segments = if tail.is_empty() {
            &segments[..2]
        } else {
            &segments[..]
        };
        let defaults = if known == "service" { "true" } else { "" };
        let request = Request::get(segments)
            .flag("size", size && known == "container")
            .query("insertDefaults", defaults);
        match api.bytes(request).await {
            Ok(bytes) => return Ok(Some(Document::new(path, &bytes))),
            // A daemon without volumes has no such route, or says that it has none.
            Err(CliError::Refused { status, .. })
                if status == 404 || (kind.is_empty() && matches!(status, 400 | 501)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// The JSON of an object whose name is only known by another call, such as `self`.
pub(crate) async fn own_node(api: &Api) -> Result<String> {
    let info = api.json(Request::get(&["info"])).await?;
    let id = text(&info, "/Swarm/NodeID");
    if id.is_empty() {
        // The daemon's own refusal says what to do.
        api.done(Request::get(&["nodes"])).await?;
    }
    Ok(id.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_of_a_config_can_be_read() {
        let json = r#"{"ID": "x", "Spec": {"Name": "c", "Data": "aGk="}}"#;
        let document = Document::new("configs", json.as_bytes());
        for (format, text) in [
            ("{{printf \"%s\" .Spec.Data}}", "hi"),
            ("{{.Spec.Data | printf \"%s!\"}}", "hi!"),
            ("{{json .Spec.Data}}", "\"aGk=\""),
        ] {
            let filled = fill(&parse(format).unwrap(), &document).unwrap();
            assert_eq!(filled, text, "{format}");
        }
    }

    #[test]
    fn fields_have_their_names_and_forms_in_go() {
        let print = |path: &str, json: &str, format: &str| {
            let document = Document::new(path, json.as_bytes());
            fill(&parse(format).unwrap(), &document).map_err(|error| error.to_string())
        };
        let container =
            r#"{"Id": "abc", "Config": {"Labels": null}, "HostConfig": {"NanoCpus": 5}}"#;
        for (format, text) in [
            ("{{.ID}}", "abc"),
            ("{{.HostConfig.NanoCPUs}}", "5"),
            ("{{.HostConfig.Binds}}", "[]"),
            ("{{.HostConfig.PortBindings}}", "map[]"),
            ("{{len .Config.Entrypoint}}", "0"),
            ("{{.Config.Labels.x}}", "<no value>"),
        ] {
            assert_eq!(
                print("containers", container, format).as_deref(),
                Ok(text),
                "{format}"
            );
        }
        assert!(print("containers", container, "{{.Hostname}}").is_err());
        let service = r#"{"ID": "x", "CreatedAt": "2026-01-02T15:04:05.12Z"}"#;
        assert_eq!(
            print("services", service, "{{.CreatedAt}}").as_deref(),
            Ok("2026-01-02 15:04:05.12 +0000 UTC")
        );
    }

    #[test]
    fn templates_print_what_docker_prints() {
        let json = r#"{"ID": "x", "Spec": {"Name": "web", "Labels": {"a": "1"},
            "TaskTemplate": {"ContainerSpec": {"StopGracePeriod": 10000000000}},
            "Mode": {"Replicated": {"Replicas": 2}}}}"#;
        let document = Document::new("services", json.as_bytes());
        let print = |format: &str| {
            let filled = fill(&parse(format).unwrap(), &document);
            filled.map_err(|error| error.to_string())
        };
        for (format, text) in [
            ("{{.Spec.Name}}", "web"),
            ("{{index .Spec.Labels \"absent\"}}", ""),
            ("{{.Spec.Labels.absent}}", "<no value>"),
            (
                "{{.Spec.TaskTemplate.ContainerSpec.StopGracePeriod}}",
                "10s",
            ),
            ("{{.UpdateStatus}}", "<nil>"),
            ("{{if .UpdateStatus}}a{{else}}b{{end}}", "b"),
            ("{{json .Spec.Mode}}", r#"{"Replicated":{"Replicas":2}}"#),
        ] {
            assert_eq!(print(format).as_deref(), Ok(text), "{format}");
        }
        for (format, why) in [
            ("{{.Foo}}", "map has no entry for key \"Foo\""),
            (
                "{{.UpdateStatus.State}}",
                "map has no entry for key \"UpdateStatus\"",
            ),
        ] {
            let error = print(format).unwrap_err();
            assert!(error.ends_with(why), "{format}: {error}");
        }
    }
}
