//! The resources that the user attaches to a build: directories, secrets, SSH agents and registry logins.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    path::{Path, PathBuf},
};

use shoal_buildkit::{
    client::{Directories, Logins},
    messages::{CredentialsResponse, InlineDirectory},
};
use shoal_image_name::dockerfile::{IMAGE_SCHEME, context_name, is_remote};

use super::files::{MemoryFiles, PartialDirectory};
use crate::{
    config::Config,
    credentials,
    error::{CliError, Result, usage},
    json::text,
    output, platform,
};

const IGNORE_FILE: &str = ".dockerignore";
/// The most bytes of one directory that are sent with the request.
const MAX_INLINE_BYTES: usize = 256 << 10;

/// The directories that a build can request, by name.
#[derive(Default)]
pub(super) struct LocalDirectories {
    pub(super) on_disk: BTreeMap<String, PathBuf>,
    pub(super) in_memory: BTreeMap<String, MemoryFiles>,
}

impl LocalDirectories {
    /// Returns a key that identifies these directories on this machine, so that the daemon can cache their files.
    pub(super) fn key(&self) -> String {
        let paths = self.on_disk.values().map(|path| path.canonicalize().ok());
        let paths: Vec<_> = paths.collect();
        let all = format!("{:?} {paths:?}", platform::host_name());
        shoal_image_name::digest::Digest::of(all.as_bytes()).to_string()
    }

    /// Returns the Dockerfile and the ignore file of the context, to be sent with the request.
    /// The daemon fetches those that are large or unreadable, and reports their errors.
    pub(super) fn inline(&self) -> HashMap<String, InlineDirectory> {
        let ignore_file = self.on_disk.get("context").and_then(|root| {
            let (path, mut list) = (root.join(IGNORE_FILE), MemoryFiles::default());
            // A pipe can be read only once.
            let is_special = path.metadata().is_ok_and(|found| !found.is_file());
            (!is_special && list.read(IGNORE_FILE, &path).is_ok()).then_some(list)
        });
        let dockerfile = self.in_memory.get("dockerfile").cloned();

        let mut directories = HashMap::new();
        for (name, files) in [("context", ignore_file), ("dockerfile", dockerfile)] {
            if let Some(MemoryFiles(files)) = files
                && files.values().map(Vec::len).sum::<usize>() <= MAX_INLINE_BYTES
            {
                let files = files.into_iter().collect();
                directories.insert(name.to_owned(), InlineDirectory { files });
            }
        }
        directories
    }

    pub(super) fn into_directories(
        self,
        inputs: std::sync::Arc<super::inputs::Inputs>,
    ) -> Directories {
        Box::new(move |name, selection| {
            if let Some(texts) = self.in_memory.get(name) {
                return Ok(Box::new(texts.clone()));
            }
            let root = self.on_disk.get(name);
            let root = root.ok_or_else(|| {
                io::Error::other(format!("the build requested an unknown directory: {name}"))
            })?;
            // Unlike other files in a context, the ignore file may be a link that points outside the directory.
            if selection.paths == [IGNORE_FILE] && selection.ignored.is_empty() {
                let mut list = MemoryFiles::default();
                list.read(IGNORE_FILE, &root.join(IGNORE_FILE))
                    .map_err(|error| io::Error::other(error.to_string()))?;
                return Ok(Box::new(list));
            }
            inputs.record(name, root, &selection)?;
            Ok(Box::new(PartialDirectory::new(root.clone(), selection)?))
        })
    }
}

/// Returns a registry's login when the daemon needs it for a pull.
pub(super) fn logins(config: Config) -> Logins {
    Box::new(move |host| {
        let login = config.login(credentials::key(Some(host)));
        let login = login.unwrap_or_else(|error| {
            output::note(format!("WARNING: {error}"));
            None
        });
        let login = login.unwrap_or_default();
        let (username, secret) = match text(&login, "/identitytoken") {
            "" => (text(&login, "/username"), text(&login, "/password")),
            token => ("", token),
        };
        CredentialsResponse {
            username: username.to_owned(),
            secret: secret.to_owned(),
            registry_token: text(&login, "/registrytoken").to_owned(),
        }
    })
}

/// Parses `--secret id=NAME[,src=FILE|,env=VARIABLE]`, and reads the secret.
pub(super) fn secret(text: &str) -> Result<(String, Vec<u8>)> {
    let invalid = |problem: &str| usage(format!("invalid secret {text:?}: {problem}"));
    let (mut id, mut file, mut variable, mut kind) = ("", "", "", "");
    for field in text.split(',') {
        let (key, value) = field.split_once('=').unwrap_or((field, ""));
        match key.to_ascii_lowercase().as_str() {
            "id" => id = value,
            "src" | "source" => file = value,
            "env" => variable = value,
            "type" if matches!(value, "env" | "file") => kind = value,
            _ => return Err(invalid("expected id=NAME with src=FILE or env=VARIABLE")),
        }
    }
    if id.is_empty() {
        return Err(invalid("id is missing"));
    }
    if kind == "env" && variable.is_empty() {
        (variable, file) = (file, "");
    }
    if file.is_empty() && variable.is_empty() {
        // As in Docker, use the environment variable named `id` if it is set, and otherwise the file named `id`.
        if std::env::var_os(id).is_some() {
            variable = id;
        } else {
            file = id;
        }
    }
    let data = if variable.is_empty() {
        crate::input_files::read_bytes(Path::new(file))?
    } else {
        let value = std::env::var_os(variable);
        let value = value.ok_or_else(|| invalid(&format!("{variable} is not set")))?;
        value.into_encoded_bytes()
    };
    Ok((id.to_owned(), data))
}

/// Parses `--ssh default` or `--ssh NAME=SOCKET`.
pub(super) fn agent(text: &str) -> Result<(String, PathBuf)> {
    let (id, path) = text.split_once('=').unwrap_or((text, ""));
    let path = match path {
        "" => std::env::var_os("SSH_AUTH_SOCK").filter(|path| !path.is_empty()),
        path => Some(path.into()),
    };
    let path = path.map(PathBuf::from).ok_or_else(|| {
        CliError::message(format!(
            "--ssh {text}: no SSH agent is running (SSH_AUTH_SOCK is not set): start one with `eval $(ssh-agent)` and add keys with `ssh-add`"
        ))
    })?;
    let metadata = fs::metadata(&path).map_err(CliError::path(&path))?;
    if cfg!(unix) && !platform::is_socket(&metadata) {
        return Err(CliError::message(format!(
            "--ssh {text}: {} is not a socket: add the key to an SSH agent with `ssh-add`, and pass the agent's socket",
            path.display()
        )));
    }
    Ok((id.to_owned(), path))
}

/// Parses `--build-context NAME=VALUE`. Returns the name, the value to send to the daemon, and the path if the value is a local
/// directory.
pub(super) fn context(text: &str) -> Result<(String, String, Option<PathBuf>)> {
    let invalid = |problem: &str| {
        usage(format!(
            "invalid value {text:?} for --build-context: {problem}"
        ))
    };
    let (name, value) = text
        .split_once('=')
        .ok_or_else(|| invalid("expected NAME=VALUE"))?;
    let name = context_name(name).map_err(|error| invalid(&error.to_string()))?;
    if value.starts_with(IMAGE_SCHEME) || is_remote(value) {
        return Ok((name, value.to_owned(), None));
    }
    if value.starts_with("target:") {
        return Err(invalid(
            "target: contexts are not supported; in a Compose file, use additional_contexts with service:NAME",
        ));
    }
    if value.contains("://") {
        return Err(invalid(
            "expected a directory, a URL or docker-image://NAME",
        ));
    }
    if !Path::new(value).is_dir() {
        return Err(invalid("no such directory"));
    }
    // The prefix avoids a clash with the directory named `context`.
    let local = format!("local:named-{name}");
    Ok((name, local, Some(value.into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_files_or_variables() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x");
        fs::write(&path, "s3cret").unwrap();
        let found = secret(&format!("id=a,src={}", path.display())).unwrap();
        assert_eq!(found, ("a".to_owned(), b"s3cret".to_vec()));
        let home = std::env::var("PATH").unwrap().into_bytes();
        assert_eq!(secret("id=b,env=PATH").unwrap().1, home);
        assert_eq!(secret("type=env,id=b,src=PATH").unwrap().1, home);
        assert_eq!(secret("id=PATH").unwrap().1, home);
        for wrong in [
            "src=a",
            "id=a,b=c",
            "id=a,env=NOT_SET_HERE",
            "id=a,src=/none",
        ] {
            assert!(secret(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn agents_are_sockets() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x");
        let error = |text: &str| agent(text).unwrap_err().to_string();
        fs::write(&path, "-----BEGIN").unwrap();
        assert!(error(&format!("a={}", path.display())).contains("not a socket"));
        fs::remove_file(&path).unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let found = agent(&format!("a={}", path.display())).unwrap();
        assert_eq!(found, ("a".to_owned(), path));
    }

    #[test]
    fn contexts_are_directories_urls_and_images() {
        let plain = |text: &str| {
            let (name, value, directory) = context(text).unwrap();
            assert!(directory.is_none());
            (name, value)
        };
        let pair = |a: &str, b: &str| (a.to_owned(), b.to_owned());
        assert_eq!(
            plain("go:latest=docker-image://golang:1"),
            pair("go", "docker-image://golang:1")
        );
        assert_eq!(plain("a=https://x/y.git"), pair("a", "https://x/y.git"));
        let (_, value, directory) = context("a=/").unwrap();
        assert_eq!((&*value, directory), ("local:named-a", Some("/".into())));
        for (wrong, expected) in [
            ("a", "NAME=VALUE"),
            ("a=target:b", "service:NAME"),
            ("a=oci-layout://b", "docker-image://NAME"),
            ("a=/none", "no such directory"),
        ] {
            let error = context(wrong).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
