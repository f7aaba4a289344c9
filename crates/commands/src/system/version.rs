//! `shoal version`.

use serde_json::{Value, json};
use shoal_api_types::{DOCKER_VERSION, client::API_VERSION};

use super::FormatArgs;
use crate::{api::Request, error::Result, inspect, json::text, output, session::Session};

/// Whether the program was started through a link named `docker`. Scripts then compare its version with Docker's releases.
fn is_docker() -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    std::path::Path::new(&program)
        .file_name()
        .is_some_and(|name| name == "docker")
}

/// Returns the answer to `docker --version`, in the form that scripts parse.
pub(crate) fn docker_version_line(words: &[std::ffi::OsString]) -> Option<String> {
    let is_asked = matches!(words, [_, flag] if flag == "--version" || flag == "-v");
    let build = Some(crate::COMMIT)
        .filter(|commit| !commit.is_empty())
        .unwrap_or("unknown");
    (is_asked && is_docker()).then(|| format!("Docker version {DOCKER_VERSION}, build {build}"))
}

pub(super) fn client_version() -> Value {
    json!({
        "Platform": {"Name": "Shoal"},
        "Version": if is_docker() { DOCKER_VERSION } else { env!("CARGO_PKG_VERSION") },
        "ApiVersion": API_VERSION,
        "DefaultAPIVersion": API_VERSION,
        "GitCommit": crate::COMMIT,
        "Os": std::env::consts::OS,
        "Arch": architecture(),
        "Context": "default",
    })
}

/// Go's name of this processor.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Shows what is known of the client even when no daemon answers, and fails all the same.
pub(crate) async fn version(session: &Session, args: &FormatArgs) -> Result {
    let server = session.api.json(Request::get(&["version"])).await;
    let (server, error) = match server {
        Ok(server) => (server, None),
        Err(error) => (Value::Null, Some(error)),
    };
    let both = json!({"Client": client_version(), "Server": server});
    match &*args.format {
        "" => output::write(version_page(&both))?,
        "json" => output::line(both.to_string())?,
        format => {
            let fields = with_docker_names(both);
            let template = inspect::parse(format)?;
            match (
                inspect::fill_with(&template, &fields, version_fields()),
                &error,
            ) {
                (Ok(text), _) => output::line(text)?,
                // A part that is missing is missing because there is no server.
                (Err(_), Some(_)) => {}
                (Err(wrong), None) => return Err(wrong),
            }
        }
    }
    error.map_or(Ok(()), Err)
}

/// Fields of versions that may be left out.
pub(super) fn version_fields() -> Value {
    let fields = json!({"BuildTime": "", "Experimental": false, "GoVersion": "", "KernelVersion": "", "MinAPIVersion": "",
        "Platform": {"Name": ""}, "Components": []});
    json!({"Client": fields, "Server": fields})
}

/// Docker's templates go by the names of Go's fields, where its JSON has others.
pub(super) fn with_docker_names(mut both: Value) -> Value {
    for side in ["Client", "Server"] {
        let version = both[side]["ApiVersion"].clone();
        if let Some(fields) = both[side].as_object_mut() {
            fields.insert("APIVersion".to_owned(), version);
        }
    }
    both
}

fn version_page(both: &Value) -> String {
    let client = &both["Client"];
    let mut page = format!("Client: {}\n", text(client, "/Platform/Name"));
    let mut line = |title: &str, value: &str| {
        if !value.is_empty() {
            page.push_str(&format!(" {title:<18}{value}\n"));
        }
    };
    line("Version:", text(client, "/Version"));
    line("API version:", text(client, "/ApiVersion"));
    line("Git commit:", text(client, "/GitCommit"));
    let platform = format!("{}/{}", text(client, "/Os"), text(client, "/Arch"));
    line("OS/Arch:", &platform);
    line("Context:", text(client, "/Context"));
    let server = &both["Server"];
    if server.is_null() {
        return page;
    }
    let name = text(server, "/Platform/Name");
    page.push_str(&format!(
        "\nServer:{}{name}\n",
        if name.is_empty() { "" } else { " " }
    ));
    let engine = json!([{"Name": "Engine", "Version": server["Version"], "Details": {
        "ApiVersion": server["ApiVersion"], "MinAPIVersion": server["MinAPIVersion"],
        "Os": server["Os"], "Arch": server["Arch"], "GitCommit": server["GitCommit"],
        "BuildTime": server["BuildTime"], "KernelVersion": server["KernelVersion"]}}]);
    let components = match server["Components"].as_array() {
        Some(components) if !components.is_empty() => &server["Components"],
        _ => &engine,
    };
    for component in components.as_array().into_iter().flatten() {
        let details = &component["Details"];
        page.push_str(&format!(" {}:\n", text(component, "/Name")));
        let mut line = |title: &str, value: String| {
            if !value.is_empty() {
                page.push_str(&format!("  {title:<17}{value}\n"));
            }
        };
        let detail = |key: &str| details[key].as_str().unwrap_or("").to_owned();
        line("Version:", text(component, "/Version").to_owned());
        let minimum = detail("MinAPIVersion");
        let api = detail("ApiVersion");
        if !api.is_empty() {
            line("API version:", format!("{api} (minimum version {minimum})"));
        }
        line("Git commit:", detail("GitCommit"));
        line("Built:", detail("BuildTime"));
        if !detail("Os").is_empty() {
            line("OS/Arch:", format!("{}/{}", detail("Os"), detail("Arch")));
        }
        line("Kernel:", detail("KernelVersion"));
    }
    page
}
