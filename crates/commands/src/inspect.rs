//! `inspect` for all kinds of objects. It prints the daemon's JSON undecoded, so that unknown fields are shown too.

use serde_json::Value;
use shoal_api_types::{
    client::{Call, Client, ClientError, DataKind},
    wire,
};

use crate::{
    error::{CliError, Result},
    opts::ObjectFormat,
    output::{self, indent},
    session::refusal,
    template::{Missing, Scope, Template},
};

/// Prints the objects that exist, then fails for those that do not.
pub(crate) async fn print<T>(
    names: &[String],
    format: &str,
    call: impl Fn(&str) -> Call<T>,
) -> Result {
    let mut documents = Vec::new();
    let mut errors = Vec::new();
    for name in names {
        match Document::fetch(call(name).raw()).await {
            Ok(document) => documents.push(document),
            Err(error) => errors.push(refusal(error)?),
        }
    }
    show(&documents, format)?;
    CliError::all(errors)
}

/// Prints JSON objects that do not come from a daemon.
pub(crate) fn print_local(objects: &[String], format: &str) -> Result {
    let documents = objects
        .iter()
        .map(|json| Document::new("", json.as_bytes()));
    show(&documents.collect::<Vec<_>>(), format)
}

#[derive(Debug, clap::Args)]
pub(crate) struct PrettyFlags {
    #[command(flatten)]
    format: ObjectFormat,
    /// Print the information in a human friendly format
    #[arg(long)]
    pretty: bool,
}

impl PrettyFlags {
    pub(crate) fn is_pretty(&self) -> Result<bool> {
        is_pretty(self.pretty, &self.format)
    }
}

/// Like [`print`], but formats each object with `pretty` if the flags ask for the human-readable format.
pub(crate) async fn print_or_pretty<T: 'static>(
    names: &[String],
    flags: &PrettyFlags,
    call: impl Fn(&str) -> Call<T>,
    pretty: impl Fn(&T) -> String,
) -> Result {
    if !flags.is_pretty()? {
        return print(names, &flags.format, call).await;
    }
    for name in names {
        output::line(pretty(&call(name).await?))?;
    }
    Ok(())
}

/// Whether the flags ask for the human-readable format.
pub(crate) fn is_pretty(pretty: bool, format: &str) -> Result<bool> {
    if pretty && !format.is_empty() {
        return Err(CliError::message(
            "--format is incompatible with human friendly format",
        ));
    }
    Ok(pretty || format == "pretty")
}

/// An object as the daemon sent it.
struct Document {
    /// The first segment of its API path, such as `services`.
    path: String,
    json: String,
}

impl Document {
    fn new(path: &str, json: &[u8]) -> Self {
        Self {
            path: path.to_owned(),
            json: String::from_utf8_lossy(json).into_owned(),
        }
    }

    async fn fetch(call: Call<bytes::Bytes>) -> Result<Self, ClientError> {
        let path = call.resource().to_owned();
        Ok(Self::new(&path, &call.await?))
    }
}

/// Prints documents as an indented array, as compact JSON, or each through a template.
fn show(documents: &[Document], format: &str) -> Result {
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

/// Prints an object that has no name, like the other `inspect` commands do.
pub(crate) fn print_one(json: &[u8], format: &str) -> Result {
    show(&[Document::new("", json)], format)
}

/// Parses a response with all of its fields.
pub(crate) fn untyped(json: &[u8]) -> Result<Value> {
    Ok(wire::json::parse(json).map_err(ClientError::from)?)
}

/// Prints a response as JSON or through a template. `optional` has the zero values of fields that the response may omit.
pub(crate) fn print_formatted(json: &[u8], format: &str, optional: Value) -> Result {
    if format == "json" {
        return output::line(String::from_utf8_lossy(json).trim());
    }
    output::line(fill_with(&parse(format)?, &untyped(json)?, optional)?)
}

/// Executes a template on the daemon's JSON. If a field is missing, retries with every field of the object's Go type.
fn fill(template: &Template, document: &Document) -> Result<String> {
    let value = untyped(document.json.as_bytes())?;
    match wire::whole(&document.path, &document.json) {
        Some(whole) => execute_with_fallback(template, &value, &whole, times(&document.path)),
        None => Ok(template.execute(&value, Scope::default())?),
    }
}

/// Executes a template on `value`, or on `whole` if `value` omits a field. A field that both lack is an error.
fn execute_with_fallback(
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

/// Executes a template on `value`. `optional` has the zero values of fields that `value` may omit.
pub(crate) fn fill_with(template: &Template, value: &Value, optional: Value) -> Result<String> {
    let mut whole = optional;
    merge(&mut whole, value);
    execute_with_fallback(template, value, &whole, &[])
}

/// The fields that are a `time.Time` in Go, and so are printed in Go's format.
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

fn merge(base: &mut Value, over: &Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            for (key, value) in over {
                merge(base.entry(key).or_insert(Value::Null), value);
            }
        }
        (base, over) => *base = over.clone(),
    }
}

/// Parses a `--format` template, in which `\t` and `\n` stand for a tab and a line feed.
pub(crate) fn parse(format: &str) -> Result<Template> {
    Ok(Template::parse(&output::table::unescape(format))?)
}

/// The values of `--type`, in the order in which `inspect` searches them.
pub(crate) const KINDS: [&str; 9] = [
    "container",
    "image",
    "network",
    "volume",
    "service",
    "task",
    "node",
    "secret",
    "config",
];

#[derive(Debug, clap::Args)]
pub(crate) struct InspectArgs {
    #[command(flatten)]
    format: ObjectFormat,
    /// Display total file sizes if the type is container
    #[arg(short, long)]
    size: bool,
    /// Only inspect objects of the given type
    #[arg(long = "type", value_name = "string", default_value = "")]
    kind: String,
    #[arg(required = true, value_name = "NAME|ID")]
    names: Vec<String>,
}

/// `shoal inspect`: prints objects of any kind by name or ID.
pub(crate) async fn any(api: &Client, args: &InspectArgs) -> Result {
    let kind = args.kind.as_str();
    if !kind.is_empty() && !KINDS.contains(&kind) {
        return Err(CliError::message(format!(
            "{kind:?} is not a valid value for --type. It must be one of {}",
            KINDS.join(", ")
        )));
    }
    let mut is_manager = None;
    let mut documents = Vec::new();
    let mut errors = Vec::new();
    for name in &args.names {
        if let Some(document) = find(api, name, kind, args.size, &mut is_manager).await? {
            documents.push(document);
        } else {
            let kind = if kind.is_empty() { "object" } else { kind };
            let message = format!("error: no such {kind}: {name}");
            errors.push(CliError::not_found(kind, name, message));
        }
    }
    show(&documents, &args.format)?;
    CliError::all(errors)
}

/// `is_manager` caches whether the daemon is a manager, which is only requested when it is needed.
async fn find(
    api: &Client,
    name: &str,
    kind: &str,
    size: bool,
    is_manager: &mut Option<bool>,
) -> Result<Option<Document>> {
    for candidate in KINDS
        .into_iter()
        .filter(|known| kind.is_empty() || kind == *known)
    {
        let (call, needs_manager) = match candidate {
            "container" => (api.container(name).flag("size", size).raw(), false),
            "image" => (api.image(name).raw(), false),
            "network" => (api.network(name).raw(), false),
            "volume" => (api.volume(name).raw(), false),
            "service" => (api.service(name, true).raw(), true),
            "task" => (api.task(name).raw(), true),
            "node" => (api.node(name).raw(), true),
            "secret" => (api.data_object(DataKind::Secret, name).raw(), true),
            _ => (api.data_object(DataKind::Config, name).raw(), true),
        };
        if needs_manager && is_manager.is_none() {
            *is_manager = Some(api.info().await?.swarm.control_available);
        }
        if needs_manager && *is_manager == Some(false) {
            continue;
        }
        match Document::fetch(call).await {
            Ok(document) => return Ok(Some(document)),
            Err(error) if error.is_not_found() => {}
            // The daemon does not support this kind of object.
            Err(error) if kind.is_empty() && matches!(error.status(), Some(400 | 501)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(None)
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
