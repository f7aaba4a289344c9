//! `shoal manifest …`: shows manifests. The command contacts the registry itself, without the daemon.

use base64::{Engine, engine::general_purpose::STANDARD};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};
use shoal_image::{Manifests, RegistryAuth, RegistryConfig, ResolveError};
use shoal_project::model::reference::parse;
use shoal_types::text::error_chain;

use crate::{
    error::{CliError, Result},
    json::text,
    output,
    session::Session,
};

#[derive(Debug, Subcommand)]
pub(crate) enum ManifestCommand {
    /// Display an image manifest, or manifest list
    Inspect(InspectArgs),
}

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Allow communication with an insecure registry
    #[arg(long)]
    insecure: bool,
    /// Output additional info including layers and platform
    #[arg(short, long)]
    verbose: bool,
    #[arg(value_name = "MANIFEST")]
    manifest: String,
}

pub(crate) async fn run(session: &Session, command: ManifestCommand) -> Result {
    let ManifestCommand::Inspect(args) = command;
    let reference = parse(&args.manifest)?.with_default_tag();
    let header = session.config.registry_auth(&reference)?;
    let auth = RegistryAuth::from_header(&header).ok().flatten();
    let (full, domain) = (reference.to_string(), reference.domain().to_owned());
    let config = RegistryConfig {
        insecure: Vec::from_iter(args.insecure.then_some(domain)),
        ..RegistryConfig::default()
    };
    let manifests =
        Manifests::new(config, auth).map_err(|error| CliError::Message(error_chain(&error)))?;
    let (descriptor, raw) = read(&manifests, &full).await?;
    let document: Value =
        serde_json::from_slice(&raw).map_err(|error| CliError::message(error.to_string()))?;
    if !args.verbose {
        return output::line(indented(&document)?);
    }
    let Some(entries) = document["manifests"].as_array() else {
        let whole = verbose(&full, &descriptor, &raw, document);
        return output::line(indented(&whole)?);
    };
    let mut all = Vec::new();
    for entry in entries {
        let digest = entry["digest"].as_str().unwrap_or_default();
        let name = format!("{}@{digest}", reference.name());
        let (mut descriptor, raw) = read(&manifests, &name).await?;
        if !entry["platform"].is_null() {
            descriptor["platform"] = entry["platform"].clone();
        }
        let document = serde_json::from_slice(&raw).unwrap_or_default();
        all.push(verbose(&name, &descriptor, &raw, document));
    }
    output::line(indented(&Value::Array(all))?)
}

async fn read(manifests: &Manifests, name: &str) -> Result<(Value, Vec<u8>)> {
    let (descriptor, raw) = manifests.get(name).await.map_err(|error| failure(&error))?;
    Ok((json!(descriptor), raw.to_vec()))
}

fn failure(error: &ResolveError) -> CliError {
    // This command contacts the registry itself, so the daemon's settings do not apply.
    let message = match error {
        ResolveError::Registry(error) => error.client_message("add --insecure"),
        _ => None,
    };
    CliError::Message(message.unwrap_or_else(|| error_chain(error)))
}

fn verbose(name: &str, descriptor: &Value, raw: &[u8], document: Value) -> Value {
    let is_oci = text(descriptor, "/mediaType").starts_with("application/vnd.oci.");
    let key = if is_oci {
        "OCIManifest"
    } else {
        "SchemaV2Manifest"
    };
    json!({
        "Ref": name,
        "Descriptor": descriptor,
        "Raw": STANDARD.encode(raw),
        key: document,
    })
}

/// Formats JSON with one tab per level, as Docker does.
fn indented(value: &Value) -> Result<String> {
    let mut out = Vec::new();
    let tabs = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    let mut writer = serde_json::Serializer::with_formatter(&mut out, tabs);
    value
        .serialize(&mut writer)
        .map_err(|error| CliError::message(error.to_string()))?;
    Ok(String::from_utf8_lossy(&out).into_owned())
}
