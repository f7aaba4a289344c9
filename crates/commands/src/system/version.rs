//! `shoal version`.

use serde_json::{Value, json};
use shoal_api_types::{
    DOCKER_VERSION,
    client::API_VERSION,
    wire::{Component, VersionInfo},
};

use crate::{error::Result, inspect, output, session::Session};

/// The commit that this program was built from; empty if it was built outside a checkout.
pub const COMMIT: &str = env!("SHOAL_BUILD_COMMIT");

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
    let build = Some(COMMIT)
        .filter(|commit| !commit.is_empty())
        .unwrap_or("unknown");
    (is_asked && is_docker()).then(|| format!("Docker version {DOCKER_VERSION}, build {build}"))
}

fn own_version() -> &'static str {
    if is_docker() {
        DOCKER_VERSION
    } else {
        env!("CARGO_PKG_VERSION")
    }
}

pub(super) fn client_version(context: &str) -> Value {
    json!({
        "Platform": {"Name": "Shoal"},
        "Version": own_version(),
        "ApiVersion": API_VERSION,
        "DefaultAPIVersion": API_VERSION,
        "GitCommit": COMMIT,
        "Os": std::env::consts::OS,
        "Arch": architecture(),
        "Context": context,
    })
}

/// The Go name of this CPU architecture.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// If the daemon is unreachable, still shows the client's version before it fails.
pub(crate) async fn version(session: &Session, format: &str) -> Result {
    if format.is_empty() {
        output::write(client_page(&session.context))?;
        return output::write(server_page(session.api.version().await?));
    }
    let (server, error) = match session.api.version().raw().await {
        Ok(server) => (inspect::untyped(&server)?, None),
        Err(error) => (Value::Null, Some(error)),
    };
    let both = json!({"Client": client_version(&session.context), "Server": server});
    if format == "json" {
        output::line(both.to_string())?;
    } else {
        let template = inspect::parse(format)?;
        match inspect::fill_with(&template, &with_docker_names(both), version_fields()) {
            Ok(text) => output::line(text)?,
            // The template failed because the server's fields are missing.
            Err(_) if error.is_some() => {}
            Err(error) => return Err(error),
        }
    }
    error.map_or(Ok(()), |error| Err(error.into()))
}

/// The fields that may be omitted.
pub(super) fn version_fields() -> Value {
    let fields = json!({"BuildTime": "", "Experimental": false, "GoVersion": "", "KernelVersion": "", "MinAPIVersion": "",
        "Platform": {"Name": ""}, "Components": []});
    json!({"Client": fields, "Server": fields})
}

/// Adds the Go field names that differ from the JSON keys, because templates use them.
pub(super) fn with_docker_names(mut both: Value) -> Value {
    for side in ["Client", "Server"] {
        let version = both[side]["ApiVersion"].clone();
        if let Some(fields) = both[side].as_object_mut() {
            fields.insert("APIVersion".to_owned(), version);
        }
    }
    both
}

/// Formats the fields that have a value.
fn lines(indent: &str, fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    let lines: Vec<String> = fields
        .map(|(title, value)| format!("{:<19}{value}\n", format!("{indent}{title}")))
        .collect();
    lines.concat()
}

fn client_page(context: &str) -> String {
    let platform = format!("{}/{}", std::env::consts::OS, architecture());
    let fields = [
        ("Version:", own_version()),
        ("API version:", API_VERSION),
        ("Git commit:", COMMIT),
        ("OS/Arch:", &platform),
        ("Context:", context),
    ];
    format!("Client: Shoal\n{}", lines(" ", &fields))
}

fn server_page(mut server: VersionInfo) -> String {
    let mut page = format!("\nServer: {}", server.platform.name)
        .trim_end()
        .to_owned()
        + "\n";
    if server.components.is_empty() {
        let details = [
            ("ApiVersion", server.api_version),
            ("MinAPIVersion", server.min_api_version),
            ("Os", server.os),
            ("Arch", server.arch),
            ("GitCommit", server.git_commit),
            ("BuildTime", server.build_time),
            ("KernelVersion", server.kernel_version),
        ];
        server.components.push(Component {
            name: "Engine".to_owned(),
            version: server.version,
            details: details.map(|(key, value)| (key.to_owned(), value)).into(),
        });
    }
    for component in server.components {
        let detail = |key: &str| component.details.get(key).map_or("", String::as_str);
        let api = match detail("ApiVersion") {
            "" => String::new(),
            api => format!("{api} (minimum version {})", detail("MinAPIVersion")),
        };
        let platform = match detail("Os") {
            "" => String::new(),
            os => format!("{os}/{}", detail("Arch")),
        };
        let fields = [
            ("Version:", component.version.as_str()),
            ("API version:", &api),
            ("Git commit:", detail("GitCommit")),
            ("Built:", detail("BuildTime")),
            ("OS/Arch:", &platform),
            ("Kernel:", detail("KernelVersion")),
        ];
        page.push_str(&format!(" {}:\n{}", component.name, lines("  ", &fields)));
    }
    page
}
