//! Parses the build options that the classic API and BuildKit's protocol share.

use std::net::IpAddr;

use shoal_engine::{StepNetwork, image::Reference};

use crate::error::BuildError;

/// Validates image names and adds the default tag. Skips empty names.
pub fn parse_tags<'a>(names: impl Iterator<Item = &'a str>) -> Result<Vec<String>, BuildError> {
    let parse = |name| match Reference::parse_target(name).map_err(BuildError::request)? {
        reference if reference.digest().is_none() => Ok(reference.with_default_tag().familiar()),
        _ => Err(BuildError::request(
            "build tag cannot contain a digest: refusing to create a tag with a digest reference",
        )),
    };
    names.filter(|name| !name.is_empty()).map(parse).collect()
}

/// Parses the network mode of `RUN` steps.
pub fn parse_network(mode: &str) -> Result<StepNetwork, BuildError> {
    match (mode, mode.strip_prefix("container:")) {
        ("" | "default" | "bridge" | "sandbox", _) => Ok(StepNetwork::Bridge),
        ("host", _) => Ok(StepNetwork::Host),
        ("none", _) => Ok(StepNetwork::None),
        (_, Some("")) => Err(BuildError::request(
            "invalid network mode: container: needs a name or ID",
        )),
        (_, Some(container)) => Ok(StepNetwork::Container(container.to_owned())),
        (network, None) => Ok(StepNetwork::Of(network.to_owned())),
    }
}

/// Converts `name:IP` or `name=IP` to a line of `/etc/hosts`.
pub fn parse_extra_host(text: &str) -> Result<String, BuildError> {
    let pair = text.split_once('=').or_else(|| text.split_once(':'));
    match pair.map(|(name, addr)| (name, addr.trim_matches(['[', ']']))) {
        Some((name, addr)) if addr == "host-gateway" || addr.parse::<IpAddr>().is_ok() => {
            Ok(format!("{addr} {name}"))
        }
        _ => Err(BuildError::request(format!(
            "invalid extra host {text:?}: expected NAME:IP"
        ))),
    }
}
