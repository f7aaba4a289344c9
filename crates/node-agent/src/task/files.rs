//! Turns a task's secrets and configs into files for its container.

use std::path::Path;

use shoal_engine::runtime::ContainerFile;
use shoal_types::{
    object::{NodeDescription, Task},
    project_files::MODES_LABEL,
    spec::FileReference,
    variable,
    wire::Assignments,
};

use super::{
    payload::{PayloadError, expand_payload},
    variables::{self, VariableError},
};

/// Where secrets with a relative target appear, as in Docker.
const SECRETS: &str = "/run/secrets";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FilesError {
    #[error("{kind} {name} ({id}) not found in the cluster")]
    Missing {
        kind: &'static str,
        name: String,
        id: String,
    },
    #[error("invalid {what} {value:?} of {kind} {name}: it must be a number from 0 to 4294967294")]
    Owner {
        what: &'static str,
        value: String,
        kind: &'static str,
        name: String,
    },
    #[error("failed to expand templated {kind} {name}")]
    Template {
        kind: &'static str,
        name: String,
        #[source]
        source: PayloadError,
    },
    #[error(transparent)]
    Variable(#[from] VariableError),
}

/// Returns the files of `task`, with their contents from `set` and their templates expanded.
pub(crate) fn files(
    task: &Task,
    set: &Assignments,
    node: &NodeDescription,
) -> Result<Vec<ContainerFile>, FilesError> {
    let spec = &task.spec.container;
    let mut files = Vec::with_capacity(spec.secrets.len() + spec.configs.len());
    // For each file: its kind, name and target in the service spec, and whether it is a template.
    let mut origins = Vec::with_capacity(files.capacity());
    for reference in &spec.secrets {
        let found = set.secrets.iter().find(|secret| secret.id == reference.id);
        let data = found.map(|secret| &secret.body.data);
        files.push(file("secret", reference, data, SECRETS)?);
        let templated = found.is_some_and(|secret| secret.body.templated);
        origins.push(("secret", &reference.name, &reference.target, templated));
    }
    for reference in &spec.configs {
        let found = set.configs.iter().find(|config| config.id == reference.id);
        let data = found.map(|config| &config.body.data);
        files.push(file("config", reference, data, "")?);
        let templated = found.is_some_and(|config| config.body.templated);
        origins.push(("config", &reference.name, &reference.target, templated));
    }
    let mut env = spec.env.clone();
    variables::expand(&mut env, task, set)?;

    // A template sees the unexpanded contents of other templates.
    let mut filled = Vec::new();
    for (at, (kind, name, _, _)) in origins.iter().enumerate().filter(|(_, origin)| origin.3) {
        let other = |kind: &str, target: &str| {
            let mut known = origins.iter().zip(&files);
            let found = known.find(|(other, _)| other.0 == kind && other.2 == target);
            found.map(|(_, file)| file.data.as_slice())
        };
        let mut task = task.clone();
        task.spec.container.env.clone_from(&env);
        let data = expand_payload(&files[at].data, &task, node, other);
        let data = data.map_err(|source| FilesError::Template {
            kind,
            name: (*name).clone(),
            source,
        })?;
        filled.push((at, data));
    }
    for (at, data) in filled {
        files[at].data = data;
    }

    let mut origins = origins.iter();
    files.retain(|_| {
        let origin = origins.next();
        !origin.is_some_and(|origin| origin.0 == "secret" && origin.2.starts_with(variable::TARGET))
    });
    Ok(files)
}

/// Makes the container's user the owner of each file in [`MODES_LABEL`] that it could not read.
pub(crate) fn make_readable(task: &Task, files: &mut [ContainerFile], (uid, gid): (u32, u32)) {
    let spec = &task.spec.container;
    let overrides = |names: &[String]| {
        let mut names = names.iter().map(|name| name.to_ascii_uppercase());
        names.any(|name| name == "ALL" || name.ends_with("DAC_OVERRIDE"))
    };
    // Root reads any file, and may switch to the file's owner later.
    if uid == 0 && (overrides(&spec.cap_add) || !overrides(&spec.cap_drop)) {
        return;
    }

    let list = task
        .service_labels
        .get(MODES_LABEL)
        .map_or("", String::as_str);
    let paths: Vec<String> = serde_json::from_str(list).unwrap_or_default();
    for file in files {
        let read_bit = if file.gid == gid { 0o040 } else { 0o004 };
        if file.mode & read_bit == 0 && paths.iter().any(|path| target(path, "") == file.target) {
            file.uid = uid;
        }
    }
}

/// Returns the path of a file in the container. A relative target is resolved against `base`.
fn target(target: &str, base: &str) -> String {
    let target = Path::new("/").join(base).join(target);
    path_clean::clean(target).to_string_lossy().into_owned()
}

/// The paths of the task's files.
pub(crate) fn targets(task: &Task) -> impl Iterator<Item = String> {
    let spec = &task.spec.container;
    let secrets = spec
        .secrets
        .iter()
        .map(|file| target(&file.target, SECRETS));
    let configs = spec.configs.iter().map(|file| target(&file.target, ""));
    secrets.chain(configs)
}

fn file<Id: ToString>(
    kind: &'static str,
    reference: &FileReference<Id>,
    data: Option<&Vec<u8>>,
    base: &str,
) -> Result<ContainerFile, FilesError> {
    let owner = |what, value: &str| match value {
        "" => Ok(0),
        // The largest value is not a valid id (chown(2)).
        number => number
            .parse()
            .ok()
            .filter(|id| *id != u32::MAX)
            .ok_or_else(|| FilesError::Owner {
                what,
                value: value.to_owned(),
                kind,
                name: reference.name.clone(),
            }),
    };
    Ok(ContainerFile {
        target: target(&reference.target, base),
        uid: owner("uid", &reference.uid)?,
        gid: owner("gid", &reference.gid)?,
        mode: reference.mode & 0o7777,
        data: data.cloned().ok_or_else(|| FilesError::Missing {
            kind,
            name: reference.name.clone(),
            id: reference.id.to_string(),
        })?,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_types::{
        ConfigId, SecretId,
        object::{Config, File, Secret},
    };

    use super::*;
    use crate::task::tests::{node, task};

    fn reference<Id>(id: Id, name: &str, target: &str) -> FileReference<Id> {
        FileReference {
            id,
            name: name.to_owned(),
            target: target.to_owned(),
            uid: "1000".to_owned(),
            gid: String::new(),
            mode: 0o440,
        }
    }

    fn set() -> Assignments {
        let secret = Secret::new(SecretId::from_random([1; 17]), "key", File::new(b"s"));
        let config = Config::new(ConfigId::from_random([2; 17]), "app", File::new(b"c"));
        Assignments {
            secrets: vec![Arc::new(secret)],
            configs: vec![Arc::new(config)],
            ..Assignments::default()
        }
    }

    fn with_files() -> Task {
        let mut task = task();
        let (secret, config) = (
            SecretId::from_random([1; 17]),
            ConfigId::from_random([2; 17]),
        );
        task.spec.container.secrets = vec![
            reference(secret, "key", "key"),
            reference(secret, "key", "/etc/key"),
        ];
        task.spec.container.configs = vec![reference(config, "app", "app.conf")];
        task
    }

    #[test]
    fn a_user_becomes_the_owner_of_a_project_file_that_it_cannot_read() {
        for (user, dropped, owner) in [
            ((33, 33), "CAP_CHOWN", 33),
            ((33, 0), "CAP_CHOWN", 1000),
            ((0, 1), "CAP_CHOWN", 1000),
            ((0, 1), "ALL", 0),
        ] {
            let mut task = with_files();
            task.service_labels = [(MODES_LABEL.to_owned(), r#"["/etc/key"]"#.to_owned())]
                .into_iter()
                .collect();
            task.spec.container.cap_drop = vec![dropped.to_owned()];

            let mut files = files(&task, &set(), &node()).unwrap();
            make_readable(&task, &mut files, user);
            assert_eq!([files[0].uid, files[1].uid], [1000, owner], "{user:?}");
        }
    }

    #[test]
    fn relative_targets_are_dockers() {
        let files = files(&with_files(), &set(), &node()).unwrap();
        let seen: Vec<_> = files
            .iter()
            .map(|f| (f.target.as_str(), f.uid, f.gid))
            .collect();
        assert_eq!(
            seen,
            [
                ("/run/secrets/key", 1000, 0),
                ("/etc/key", 1000, 0),
                ("/app.conf", 1000, 0)
            ]
        );
        assert_eq!(
            (files[0].mode, files[2].data.as_slice()),
            (0o440, b"c".as_slice())
        );
        let paths: Vec<_> = targets(&with_files()).collect();
        assert_eq!(paths, ["/run/secrets/key", "/etc/key", "/app.conf"]);
    }

    #[test]
    fn templates_are_filled_in_with_the_others_as_they_were_made() {
        let mut set = set();
        let secret = Arc::make_mut(&mut set.secrets[0]);
        (secret.body.data, secret.body.templated) = (b"{{.Task.Slot}}".to_vec(), true);
        let config = Arc::make_mut(&mut set.configs[0]);
        (config.body.data, config.body.templated) = (b"{{secret \"/etc/key\"}}!".to_vec(), true);
        let made = files(&with_files(), &set, &node()).unwrap();
        let texts: Vec<&[u8]> = made.iter().map(|file| file.data.as_slice()).collect();
        assert_eq!(texts, [&b"3"[..], b"3", b"{{.Task.Slot}}!"]);
        Arc::make_mut(&mut set.configs[0]).body.data = b"{{env}}".to_vec();
        let error = files(&with_files(), &set, &node()).unwrap_err();
        assert_eq!(error.to_string(), "failed to expand templated config app");
    }

    #[test]
    fn what_is_missing_is_named() {
        let error = files(&with_files(), &Assignments::default(), &node()).unwrap_err();
        assert!(
            matches!(&error, FilesError::Missing { kind: "secret", name, .. } if name == "key")
        );
    }

    #[test]
    fn owners_are_numbers() {
        for (value, good) in [
            ("", true),
            ("0", true),
            ("www", false),
            ("-1", false),
            ("4294967295", false),
        ] {
            let mut task = with_files();
            value.clone_into(&mut task.spec.container.secrets[0].gid);
            assert_eq!(files(&task, &set(), &node()).is_ok(), good, "{value:?}");
        }
    }
}
