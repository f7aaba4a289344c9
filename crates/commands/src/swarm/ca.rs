//! `shoal swarm ca`, and the certificate flags of `swarm init` and `swarm update`.

use clap::Args;
use shoal_api_types::{
    client::Filters,
    wire::{CaConfig, ExternalCa, Map, NodeState, Swarm},
};
use shoal_project::{
    model::event::{Fraction, ProgressLines as _},
    run::wait::Wait,
};

use crate::{
    error::{CliError, Result, lower_os},
    opts::{BadValue, GoDuration, assign, csv},
    output::{self, Terminal, progress::Board},
    session::Session,
};

/// Settings of the certificate authority.
#[derive(Debug, Args, Default)]
pub(crate) struct CaSettings {
    /// Validity period for node certificates (ns|us|ms|s|m|h) (default 2160h0m0s)
    #[arg(long, value_name = "duration")]
    cert_expiry: Option<GoDuration>,
    /// Not supported: external certificate signing endpoints
    #[arg(long, value_name = "external-ca", value_parser = external_ca)]
    external_ca: Vec<ExternalCa>,
}

#[derive(Debug, Args)]
pub(crate) struct CaArgs {
    #[command(flatten)]
    settings: CaSettings,
    /// Path to the PEM-formatted root CA certificate to use for the new cluster
    #[arg(long, value_name = "pem-file", value_parser = pem_file)]
    ca_cert: Option<String>,
    /// Path to the PEM-formatted root CA key to use for the new cluster
    #[arg(long, value_name = "pem-file", value_parser = pem_file)]
    ca_key: Option<String>,
    /// Exit immediately instead of waiting for the root rotation to converge
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Replace the root certificate, with a generated one unless --ca-cert and --ca-key are given
    #[arg(long)]
    rotate: bool,
}

fn pem_file(path: &str) -> Result<String, BadValue> {
    let contents =
        std::fs::read(path).map_err(|e| BadValue::new(format!("open {path}: {}", lower_os(&e))))?;
    let text = String::from_utf8_lossy(&contents);
    if text.contains("-----BEGIN ") && text.contains("-----END ") {
        Ok(text.into_owned())
    } else {
        Err(BadValue::new("file contents must be in PEM format"))
    }
}

fn external_ca(spec: &str) -> Result<ExternalCa, BadValue> {
    let (mut url, mut protocol, mut cert) = (None, false, String::new());
    let mut options = Map::new();
    for field in csv::fields(spec)? {
        let (key, value) = field.split_once('=').ok_or_else(|| {
            BadValue::new(format!("invalid field '{field}' must be a key=value pair"))
        })?;
        match key.to_lowercase().as_str() {
            "protocol" if value.eq_ignore_ascii_case("cfssl") => protocol = true,
            "protocol" => {
                return Err(BadValue::new(format!(
                    "unrecognized external CA protocol {value}"
                )));
            }
            "url" => url = Some(value.to_owned()),
            "cacert" => cert = pem_file(value)?,
            _ => {
                options.insert(key.to_owned(), value.into());
            }
        }
    }
    if !protocol {
        return Err(BadValue::new(
            "the external-ca option needs a protocol= parameter",
        ));
    }
    let url = url.ok_or_else(|| BadValue::new("the external-ca option needs a url= parameter"))?;
    Ok(ExternalCa {
        protocol: "cfssl".to_owned(),
        url,
        options,
        ca_cert: cert,
    })
}

/// An external CA without a certificate gets `trust_root`.
pub(super) fn apply_ca(config: &mut CaConfig, settings: &CaSettings, trust_root: Option<&str>) {
    assign(&mut config.node_cert_expiry, settings.cert_expiry);
    if settings.external_ca.is_empty() {
        return;
    }
    config.external_cas.clone_from(&settings.external_ca);
    for ca in &mut config.external_cas {
        if ca.ca_cert.is_empty() {
            assign(&mut ca.ca_cert, trust_root);
        }
    }
}

pub(super) async fn ca(session: &Session, args: &CaArgs) -> Result {
    let mut swarm = session.api.edit_swarm().await?;
    let external = !args.settings.external_ca.is_empty();
    if !args.rotate {
        let flags = [
            ("ca-cert", args.ca_cert.is_some()),
            ("ca-key", args.ca_key.is_some()),
            ("cert-expiry", args.settings.cert_expiry.is_some()),
            ("external-ca", external),
        ];
        return match flags.iter().find(|(_, given)| *given) {
            Some((flag, _)) => Err(CliError::message(format!(
                "`--{flag}` flag requires the `--rotate` flag to update the CA"
            ))),
            None => print_trust_root(&swarm),
        };
    }
    if external && args.ca_cert.is_none() {
        return Err(CliError::message(
            "rotating to an external CA requires the `--ca-cert` flag to specify the external CA's cert - to add an external CA with the current root CA certificate, use the `update` command instead",
        ));
    }
    if args.ca_cert.is_some() && !external && args.ca_key.is_none() {
        return Err(CliError::message(
            "the --ca-cert flag requires that a --ca-key flag and/or --external-ca flag be provided as well",
        ));
    }
    let config = &mut swarm.spec.ca_config;
    apply_ca(config, &args.settings, args.ca_cert.as_deref());
    config.signing_ca_cert = args.ca_cert.clone().unwrap_or_default();
    config.signing_ca_key = args.ca_key.clone().unwrap_or_default();
    if args.ca_cert.is_none() && args.ca_key.is_none() {
        config.force_rotate += 1;
    }
    session.api.update_swarm(&swarm).await?;
    if args.detach {
        return Ok(());
    }
    await_rotation(session, args.quiet).await?;
    if args.quiet {
        return Ok(());
    }
    let swarm = session.api.swarm().await?;
    print_trust_root(&swarm)
}

/// Shows how many nodes have a certificate from the new root and trust only that root, and which nodes are down.
async fn await_rotation(session: &Session, quiet: bool) -> Result {
    let mut board = Board::new(quiet);
    let mut has_waited = false;
    Wait::unlimited(&Terminal)
        .until(async |_| {
            let swarm = session.api.swarm().await?;
            let nodes = session.api.nodes(&Filters::default()).await?;
            let (mut renewed, mut finished, mut down) = (0, 0, Vec::new());
            for node in &nodes {
                let (own, desired) = (&node.description.tls_info, &swarm.tls_info);
                renewed += u64::from(own.cert_issuer_public_key == desired.cert_issuer_public_key);
                finished += u64::from(own == desired);
                if own != desired && node.status.state == NodeState::Down {
                    down.push(node.description.hostname.as_str());
                }
            }
            let total = nodes.len() as u64;
            for (label, current) in [
                ("rotated TLS certificates", renewed),
                ("rotated CA certificates", finished),
            ] {
                let fraction = Fraction {
                    current,
                    total,
                    counts: false,
                };
                board.show(label, &format!("{current}/{total} nodes"), Some(fraction))?;
            }
            has_waited |= !down.is_empty();
            if has_waited {
                let names = match down.as_slice() {
                    [] => "none".to_owned(),
                    names => format!("{} (start or remove them)", names.join(", ")),
                };
                board.show("waiting for nodes that are down", &names, None)?;
            }
            if !swarm.root_rotation_in_progress {
                return Ok(Some(()));
            }
            Ok(None)
        })
        .await
}

fn print_trust_root(swarm: &Swarm) -> Result {
    match swarm.tls_info.trust_root.trim() {
        "" => Err(CliError::message(
            "No CA information available: a single-node swarm started with --local has no certificates",
        )),
        root => output::line(root),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn external_cas_need_a_protocol_and_a_url() {
        let error = |text: &str| external_ca(text).unwrap_err().to_string();
        assert_eq!(
            error("url=x"),
            "the external-ca option needs a protocol= parameter"
        );
        assert_eq!(
            error("protocol=cfssl"),
            "the external-ca option needs a url= parameter"
        );
        assert_eq!(error("protocol=x"), "unrecognized external CA protocol x");
        let ca = external_ca("protocol=cfssl,url=https://x,a=b").unwrap();
        assert_eq!(
            json!(ca),
            json!({"Protocol": "cfssl", "URL": "https://x", "CACert": "", "Options": {"a": "b"}})
        );
    }
}
