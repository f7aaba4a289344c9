//! Hints that follow an error message. They name the flag that set a rejected field, and explain how to fix the mistake.
//!
//! Hints for the daemon's errors are chosen by error code. A command that rejects a value itself appends the hint directly.

use std::ffi::OsString;

use shoal_api_types::{
    client::{ClientError, Endpoint},
    wire::ErrorBody,
};
use shoal_project::error::hints::for_code;

use crate::{error::CliError, template::TemplateError};

pub(crate) const FLAG_AFTER_IMAGE: &str =
    "\nFlags go before the image: everything after it is the container's command";

/// Maps API fields to the flags that set them. It lists only the fields whose flags have a different name.
const FLAGS: &[(&str, &[&str])] = &[
    ("Binds", &["--volume", "-v"]),
    ("CapabilityAdd", &["--cap-add"]),
    ("CapabilityDrop", &["--cap-drop"]),
    ("Condition", &["--restart-condition"]),
    ("Env", &["--env", "-e", "--env-add", "--env-file"]),
    ("ExtraHosts", &["--add-host"]),
    ("JoinToken", &["--token"]),
    ("LogConfig", &["--log-opt", "--log-driver"]),
    ("LogDriver", &["--log-opt", "--log-driver"]),
    ("Memory", &["--memory", "-m"]),
    ("NanoCpus", &["--cpus"]),
    ("PortBindings", &["--publish", "-p"]),
    ("Ports", &["--publish", "-p", "--publish-add"]),
    ("Preferences", &["--placement-pref", "--placement-pref-add"]),
    ("RestartPolicy", &["--restart"]),
    ("WorkingDir", &["--workdir", "-w"]),
];

/// Adds a hint to a connection that was lost while a token was in use. The daemon closes it without a reason when the token ends.
pub(crate) fn add_for_token(error: CliError, endpoint: &Endpoint) -> CliError {
    match (&error, endpoint) {
        (CliError::Refused { status: 401, .. }, Endpoint::Token(..))
            if std::env::var_os("SHOAL_TOKEN").is_none() =>
        {
            error.wrap("", "\nTo sign in again, run: shoal team login")
        }
        (CliError::Client(ClientError::Lost(_)), Endpoint::Token(..)) => error.wrap(
            "",
            "\nThe connection was closed. The token may have expired or been revoked",
        ),
        _ => error,
    }
}

/// Adds the hints for an error after the first line of its message. `words` is the command line.
pub(crate) fn add(body: &mut ErrorBody, words: &[OsString]) {
    let flag = body
        .field
        .as_ref()
        .and_then(|field| typed_flag(field, words));
    let check = flag.map(|flag| format!(": check {flag}"));
    let hints = check.unwrap_or_default() + body.code.map_or("", for_code);
    let end = body.message.find('\n').unwrap_or(body.message.len());
    body.message.insert_str(end, &hints);
}

/// Returns the flag among `words` that sets `field`, such as `--ulimit` for `HostConfig.Ulimits[0].Name`.
fn typed_flag(field: &str, words: &[OsString]) -> Option<String> {
    let typed = words
        .iter()
        .filter_map(|word| word.to_str()?.split('=').next());
    let names = field.rsplit('.').filter_map(|part| part.split('[').next());
    names
        .flat_map(flags_of)
        .find(|flag| typed.clone().any(|word| word == flag))
}

fn flags_of(field: &str) -> Vec<String> {
    if let Some((_, flags)) = FLAGS.iter().find(|(name, _)| *name == field) {
        return flags.iter().map(|flag| (*flag).to_owned()).collect();
    }
    let mut flag = "-".to_owned();
    for letter in field.chars() {
        flag.extend(letter.is_ascii_uppercase().then_some('-'));
        flag.push(letter.to_ascii_lowercase());
    }
    let one = flag.strip_suffix('s').unwrap_or(&flag).to_owned();
    vec![format!("{one}-add"), one, flag]
}

impl From<TemplateError> for CliError {
    fn from(error: TemplateError) -> Self {
        Self::Message(format!("template parsing error: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use shoal_api_types::wire::ErrorCode;
    use shoal_compose::syntax::{PROTOCOL, SIZE};
    use shoal_project::{
        error::hints::{EXTRA_HOST, REFERENCE, SECURITY_OPTION, ULIMIT, for_transport},
        model::reference,
    };

    use super::*;

    fn hinted(mut body: ErrorBody, line: &str) -> String {
        let words: Vec<_> = line.split(' ').map(OsString::from).collect();
        add(&mut body, &words);
        body.message
    }

    #[test]
    fn a_field_comes_with_the_flag_that_set_it() {
        for (field, line, flag) in [
            ("HostConfig.NanoCpus", "run --cpus=99 a", "--cpus"),
            ("HostConfig.Mounts[0].Source", "run --mount x a", "--mount"),
            ("HostConfig.Binds[1]", "run -v x a", "-v"),
            (
                "AdvertiseAddr",
                "swarm init --advertise-addr x",
                "--advertise-addr",
            ),
            (
                "TaskTemplate.Placement.Constraints[0]",
                "service update --constraint-add x a",
                "--constraint-add",
            ),
        ] {
            let body = ErrorBody {
                field: Some(field.to_owned()),
                ..ErrorBody::new("no")
            };
            assert_eq!(hinted(body.clone(), line), format!("no: check {flag}"));
            assert_eq!(hinted(body, "run a"), "no");
        }
        assert_eq!(
            hinted(ErrorBody::new("no (Name)"), "run --name a"),
            "no (Name)"
        );
    }

    #[test]
    fn each_code_has_its_hint_directly_after_the_error() {
        for (code, expected) in [
            (ErrorCode::AbsoluteVolumeName, "type=bind"),
            (ErrorCode::AdvertiseAddressRequired, "--advertise-addr"),
            (ErrorCode::InvalidCapability, "NET_ADMIN"),
            (ErrorCode::InvalidExtraHost, "NAME=ADDRESS"),
            (ErrorCode::InvalidJoinToken, "swarm join-token worker"),
            (ErrorCode::InvalidLogDriver, "shoal info"),
            (ErrorCode::InvalidReference, "NAME[:TAG]"),
            (ErrorCode::InvalidSecurityOption, "no-new-privileges"),
            (ErrorCode::InvalidSignal, "TERM"),
            (
                ErrorCode::InvalidSubnetSize,
                "--default-addr-pool-mask-length",
            ),
            (ErrorCode::InvalidUlimit, "nofile=1024:4096"),
            (ErrorCode::ListenAddressInUse, "--listen-addr"),
        ] {
            let body = ErrorBody {
                code: Some(code),
                ..ErrorBody::new("first\nlast")
            };
            let text = hinted(body, "run a");
            let hint = text
                .strip_prefix("first")
                .and_then(|rest| rest.strip_suffix("\nlast"));
            assert!(hint.unwrap().contains(expected), "{text}");
        }
    }

    #[test]
    fn values_that_a_command_rejects_have_hints() {
        use crate::opts::{Bytes, Ports, Ulimit, isolation::security, list};
        for (error, hint) in [
            ("1x".parse::<Bytes>().unwrap_err().to_string(), SIZE),
            ("1mx".parse::<Bytes>().unwrap_err().to_string(), SIZE),
            ("nofile".parse::<Ulimit>().unwrap_err().to_string(), ULIMIT),
            ("files=1".parse::<Ulimit>().unwrap_err().to_string(), ULIMIT),
            (
                "80:80/ftp".parse::<Ports>().unwrap_err().to_string(),
                PROTOCOL,
            ),
            (
                security(&["fly".to_owned()]).unwrap_err().to_string(),
                SECURITY_OPTION,
            ),
            (list::extra_host("db").unwrap_err().to_string(), EXTRA_HOST),
            (
                reference::parse("http://a").unwrap_err().to_string(),
                REFERENCE,
            ),
        ] {
            assert!(error.ends_with(hint), "{error}");
        }
    }

    #[tokio::test]
    async fn a_port_that_does_not_speak_http_has_a_hint() {
        use shoal_api_types::client::Client;
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            // A TLS alert, as the cluster port sends it.
            stream
                .write_all(b"\x15\x03\x03\x00\x02\x02\x32")
                .await
                .unwrap();
            stream
        };
        let request = Client::new(Endpoint::Unix(path)).info().into_future();
        let (response, _stream) = tokio::join!(request, server);
        let error = response.unwrap_err();
        assert!(for_transport(&error).contains("2377"), "{error:?}");
    }
}
