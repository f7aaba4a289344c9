//! Registry credentials, in the formats of Docker's `config.json` and of credential helpers.

use std::{
    io::{self, Write},
    process::{Command, Output, Stdio},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Map, Value, json};
use shoal_go_json::{Document, Schema};
use shoal_project::text::printable;

use crate::{
    error::{CliError, Result},
    json::text,
    output,
};

/// The key of Docker Hub in Docker's configuration file.
const HUB: &str = "https://index.docker.io/v1/";

/// The username that a credential helper uses for an identity token.
const TOKEN_USER: &str = "<token>";
const HELPER_ANSWER: Schema = Schema {
    fields: &["Username", "Secret"],
    nested: &[],
};

/// Finds a registry's entry by its exact key, or else by its host. Old clients wrote keys such as `https://r.io/v1/`.
pub(crate) fn find<'a>(entries: &'a Value, registry: &str) -> Option<&'a Value> {
    let entries = entries.as_object()?;
    let same = |(key, _): &(&String, &'a Value)| host(key) == host(registry);
    let entry = entries.get(registry);
    entry.or_else(|| entries.iter().find(same).map(|(_, entry)| entry))
}

/// Removes all entries of a registry.
pub(crate) fn remove(entries: &mut Map<String, Value>, registry: &str) {
    entries.retain(|key, _| host(key) != host(registry));
}

/// Returns the host and port of a registry address. All names of Docker Hub map to one host.
pub(crate) fn host(address: &str) -> &str {
    let bare = address.split_once("://").map_or(address, |(_, rest)| rest);
    match bare.split('/').next().unwrap_or_default() {
        "docker.io" | "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    }
}

/// Parses an entry. Returns `None` if it is empty, as it is when a helper stores the secret.
pub(crate) fn login(entry: &Value) -> Option<Value> {
    let mut login = json!({});
    for key in ["username", "password", "identitytoken", "registrytoken"] {
        if let Some(value) = entry[key].as_str().filter(|value| !value.is_empty()) {
            login[key] = value.into();
        }
    }
    let pair = STANDARD.decode(text(entry, "/auth")).ok();
    let pair = pair.and_then(|bytes| String::from_utf8(bytes).ok());
    if let Some((user, password)) = pair.as_deref().and_then(|pair| pair.split_once(':')) {
        login["username"] = user.into();
        login["password"] = password.trim_end_matches('\0').into();
    }
    let is_empty = login.as_object().is_none_or(Map::is_empty);
    (!is_empty).then_some(login)
}

/// Formats an entry for the file.
pub(crate) fn entry(user: &str, password: &str, token: &str) -> Value {
    let shown = if token.is_empty() { password } else { "" };
    let mut entry = json!({ "auth": STANDARD.encode(format!("{user}:{shown}")) });
    if !token.is_empty() {
        entry["identitytoken"] = token.into();
    }
    entry
}

/// Returns the credential helper for a registry, or an empty string if its credentials are in the file.
pub(crate) fn helper<'a>(file: &'a Value, registry: &str) -> &'a str {
    let own = find(&file["credHelpers"], registry).and_then(Value::as_str);
    own.unwrap_or_else(|| text(file, "/credsStore"))
}

/// Gets credentials from a helper. Returns `None` if it is not installed or does not know the registry.
pub(crate) fn ask(helper: &str, registry: &str, is_required: bool) -> Result<Option<Value>> {
    let program = program(helper);
    let answer = match run(&program, "get", registry) {
        Ok(answer) => answer,
        Err(error) => {
            output::note(format!("WARNING: {program}: {error}"));
            return Ok(None);
        }
    };
    if !answer.status.success() {
        if let Some(why) = failure(&answer.stdout, &answer.stderr) {
            let message =
                format!("failed to get the credentials for {registry} from {program}: {why}");
            if is_required {
                return Err(CliError::Message(message));
            }
            output::note(format!("WARNING: {message}"));
        }
        return Ok(None);
    }

    let answer = Document::parse(&answer.stdout)
        .map(|answer| answer.canonical(&HELPER_ANSWER))
        .map_err(|error| CliError::message(format!("{program}: {error}")))?;
    let (user, secret) = (text(&answer, "/Username"), text(&answer, "/Secret"));
    Ok(Some(if user == TOKEN_USER {
        json!({ "identitytoken": secret })
    } else {
        json!({"username": user, "password": secret})
    }))
}

/// Returns the message of a helper that has failed, or `None` if it only lacks the registry.
fn failure(stdout: &[u8], stderr: &[u8]) -> Option<String> {
    let texts = [stdout, stderr].map(|bytes| String::from_utf8_lossy(bytes.trim_ascii()));
    if texts
        .iter()
        .any(|text| text.contains("credentials not found"))
    {
        return None;
    }

    let text = texts.iter().find(|text| !text.is_empty());
    let text = text.map_or("it failed without a message", |text| &**text);
    Some(printable::lines(text).chars().take(1000).collect())
}

/// Stores credentials in a helper.
pub(crate) fn store(
    helper: &str,
    registry: &str,
    user: &str,
    password: &str,
    token: &str,
) -> Result {
    let (user, secret) = match token {
        "" => (user, password),
        token => (TOKEN_USER, token),
    };
    let login = json!({ "ServerURL": registry, "Username": user, "Secret": secret });
    let program = program(helper);
    let answer = run(&program, "store", &login.to_string()).map_err(CliError::file(&program))?;
    if answer.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&answer.stdout);
    let message = message.trim();
    Err(CliError::message(format!("{program} store: {message}")))
}

/// Erases credentials from a helper, and returns whether it had any.
pub(crate) fn erase(helper: &str, registry: &str) -> bool {
    let known = matches!(ask(helper, registry, false), Ok(Some(_)));
    known && run(&program(helper), "erase", registry).is_ok_and(|answer| answer.status.success())
}

fn program(helper: &str) -> String {
    format!("docker-credential-{helper}")
}

fn run(program: &str, action: &str, input: &str) -> io::Result<Output> {
    let mut child = Command::new(program)
        .arg(action)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the helper exits without reading, its status reports the failure.
        let _ = stdin.write_all(input.as_bytes());
    }
    child.wait_with_output()
}

/// Returns the key of a registry in Docker's configuration.
pub(crate) fn key(server: Option<&str>) -> &str {
    match server.map(host) {
        None | Some("docker.io") => HUB,
        Some(host) => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_is_found_under_every_name_that_clients_wrote() {
        for key in [
            "r.io:5000",
            "https://r.io:5000",
            "http://r.io:5000/v1/",
            "r.io:5000/v2/",
        ] {
            let entries = json!({"other.io": 1, key: 2});
            assert_eq!(find(&entries, "r.io:5000"), Some(&json!(2)), "{key}");
            assert_eq!(find(&entries, "r.io"), None, "{key}");
        }
        for key in [HUB, "docker.io", "index.docker.io", "https://docker.io/v2/"] {
            assert_eq!(find(&json!({key: 2}), HUB), Some(&json!(2)), "{key}");
        }
        // The exact key comes first.
        let both = json!({"https://r.io": 1, "r.io": 2});
        assert_eq!(find(&both, "r.io"), Some(&json!(2)));
    }

    #[test]
    fn logins_are_read_in_every_form() {
        let plain = json!({"username": "u", "password": "p"});
        assert_eq!(login(&plain), Some(plain.clone()));
        assert_eq!(login(&json!({"auth": "dTpwAA=="})), Some(plain));
        let token = json!({"auth": "dTo=", "identitytoken": "t"});
        let read = json!({"username": "u", "password": "", "identitytoken": "t"});
        assert_eq!(login(&token), Some(read));
        assert_eq!(login(&json!({})), None);
        assert_eq!(login(&json!({"auth": "", "email": "x@y"})), None);
    }

    #[test]
    fn a_registry_may_have_a_helper_of_its_own_or_none() {
        let file = json!({
            "credsStore": "desktop",
            "credHelpers": {"r.io": "", "https://x.io": "x"},
        });
        assert_eq!(helper(&file, "r.io"), "");
        assert_eq!(helper(&file, "x.io"), "x");
        assert_eq!(helper(&file, "y.io"), "desktop");
        assert_eq!(helper(&json!({}), "y.io"), "");
        // A missing helper is not an error.
        assert_eq!(ask("not-installed-anywhere", "r.io", true).unwrap(), None);
        assert!(!erase("not-installed-anywhere", "r.io"));
    }

    #[test]
    fn a_registry_is_known_by_its_host() {
        assert_eq!(key(None), HUB);
        assert_eq!(key(Some("docker.io")), HUB);
        assert_eq!(key(Some("https://r.io:5000/v2/")), "r.io:5000");
        assert_eq!(key(Some("r.io")), "r.io");
    }

    #[test]
    fn an_unknown_registry_is_not_a_failure_of_the_helper() {
        assert_eq!(
            failure(b"credentials not found in native keychain\n", b""),
            None
        );
        assert_eq!(failure(b"locked\n", b"trace").unwrap(), "locked");
        assert_eq!(failure(b"", b"session expired").unwrap(), "session expired");
    }
}
