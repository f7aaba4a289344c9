//! `--mount type=bind|volume|tmpfs|image|cluster|npipe,source=…,target=…,…`.

use std::str::FromStr;

use shoal_api_types::wire::{self, DriverConfig, Map, VolumeOptions};

use super::{BadValue, Bytes, boolean, csv};

/// One `--mount` flag, validated as in Docker's client.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Mount(pub(crate) wire::Mount);

const TYPES: [&str; 6] = ["bind", "volume", "tmpfs", "image", "cluster", "npipe"];

/// The keys that mean `true` when they have no value.
const SWITCHES: [&str; 4] = ["readonly", "ro", "volume-nocopy", "bind-nonrecursive"];

impl FromStr for Mount {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        let mut mount = wire::Mount {
            kind: "volume".to_owned(),
            ..wire::Mount::default()
        };
        for field in csv::fields(text)? {
            let (key, value) = field.split_once('=').unwrap_or((&field, "true"));
            let key = key.to_lowercase();
            if !field.contains('=') && !SWITCHES.contains(&key.as_str()) {
                return Err(BadValue::new(format!(
                    "invalid field '{field}' must be a key=value pair"
                )));
            }
            let invalid = || BadValue::new(format!("invalid value for {key}: {value}"));
            let flag = || boolean(value).map_err(|_| invalid());
            let (bind, tmpfs) = (&mut mount.bind_options, &mut mount.tmpfs_options);
            let volume = &mut mount.volume_options;
            match key.as_str() {
                "type" => mount.kind = value.to_lowercase(),
                "source" | "src" => mount.source = absolute_source(value),
                "target" | "dst" | "destination" => mount.target = value.into(),
                "readonly" | "ro" => mount.read_only = flag()?,
                "consistency" => mount.consistency = value.to_lowercase(),
                "bind-propagation" => {
                    bind.get_or_insert_default().propagation = value.to_lowercase();
                }
                "bind-nonrecursive" => bind.get_or_insert_default().non_recursive = flag()?,
                "bind-create-src" => bind.get_or_insert_default().create_mountpoint = flag()?,
                "bind-recursive" => match value {
                    "enabled" => {}
                    "disabled" => bind.get_or_insert_default().non_recursive = true,
                    "writable" => bind.get_or_insert_default().read_only_non_recursive = true,
                    "readonly" => bind.get_or_insert_default().read_only_force_recursive = true,
                    _ => {
                        return Err(BadValue::new(format!(
                            "invalid value for {key}: {value} (must be \"enabled\", \"disabled\", \"writable\", or \"readonly\")"
                        )));
                    }
                },
                "volume-subpath" => volume.get_or_insert_default().subpath = value.into(),
                "volume-nocopy" => volume.get_or_insert_default().no_copy = flag()?,
                "volume-label" => insert_pair(&mut volume.get_or_insert_default().labels, value),
                "volume-driver" => driver(volume.get_or_insert_default()).name = value.into(),
                "volume-opt" => {
                    insert_pair(&mut driver(volume.get_or_insert_default()).options, value);
                }
                "image-subpath" => {
                    mount.image_options.get_or_insert_default().subpath = value.into();
                }
                "tmpfs-size" => {
                    let Bytes(size) = value.parse().map_err(|_| invalid())?;
                    tmpfs.get_or_insert_default().size_bytes = size;
                }
                "tmpfs-mode" => {
                    let mode = u32::from_str_radix(value, 8).map_err(|_| invalid())?;
                    tmpfs.get_or_insert_default().mode = mode;
                }
                _ => {
                    let keys = ["type", "source", "target", "destination", "readonly"];
                    let meant = crate::spelling::nearest(&key, keys.into_iter());
                    let meant =
                        meant.map_or_else(String::new, |key| format!(": did you mean {key}?"));
                    return Err(BadValue::new(format!(
                        "unexpected key '{key}' in '{field}'{meant}"
                    )));
                }
            }
        }

        // Docker's client sends a driver as soon as any volume option is given.
        if let Some(volume) = &mut mount.volume_options {
            driver(volume);
        }
        check(&mount)?;
        Ok(Self(mount))
    }
}

fn check(mount: &wire::Mount) -> Result<(), BadValue> {
    let kind = mount.kind.as_str();
    if kind.is_empty() {
        return Err(BadValue::new("type is required"));
    }
    if mount.target.is_empty() {
        return Err(BadValue::new("target is required"));
    }
    let groups = [
        (mount.volume_options.is_some(), "volume"),
        (mount.image_options.is_some(), "image"),
        (mount.bind_options.is_some(), "bind"),
        (mount.tmpfs_options.is_some(), "tmpfs"),
    ];
    for (used, group) in groups {
        if used && kind != group {
            return Err(BadValue::new(format!(
                "cannot mix '{group}-*' options with mount type '{kind}'"
            )));
        }
    }
    if !TYPES.contains(&kind) {
        return Err(BadValue::new(format!(
            "invalid mount type '{kind}': must be one of {}",
            TYPES.join(", ")
        )));
    }
    let Some(bind) = &mount.bind_options else {
        return Ok(());
    };
    for (is_set, word) in [
        (bind.read_only_non_recursive, "writable"),
        (bind.read_only_force_recursive, "readonly"),
    ] {
        if is_set && !mount.read_only {
            return Err(BadValue::new(format!(
                "option 'bind-recursive={word}' requires 'readonly' to be specified in conjunction"
            )));
        }
    }
    if bind.read_only_force_recursive && bind.propagation != "rprivate" {
        return Err(BadValue::new(
            "option 'bind-recursive=readonly' requires 'bind-propagation=rprivate' to be specified in conjunction",
        ));
    }
    Ok(())
}

/// Resolves a source such as `./data` against the client's working directory, which the daemon does not know.
pub(super) fn absolute_source(source: &str) -> String {
    if source.starts_with('.')
        && let Ok(here) = std::env::current_dir()
    {
        let source = path_clean::clean(here.join(source));
        return source.to_string_lossy().into_owned();
    }
    source.to_owned()
}

fn driver(volume: &mut VolumeOptions) -> &mut DriverConfig {
    volume.driver_config.get_or_insert_default()
}

fn insert_pair(map: &mut Map, pair: &str) {
    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
    if !name.is_empty() {
        map.insert(name.into(), value.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn mount(text: &str) -> Value {
        let Mount(mount) = text.parse().unwrap();
        json!(mount)
    }

    #[test]
    fn every_type_has_its_options() {
        assert_eq!(
            mount("type=bind,src=/a,dst=/b,ro,bind-propagation=rshared"),
            json!({"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": true,
                   "BindOptions": {"Propagation": "rshared"}})
        );
        assert_eq!(
            mount(
                "source=v,target=/d,volume-driver=local,volume-opt=type=nfs,\"volume-opt=o=addr=1,rw\",volume-label=a=b,volume-nocopy"
            ),
            json!({"Type": "volume", "Source": "v", "Target": "/d", "VolumeOptions": {
                "NoCopy": true, "Labels": {"a": "b"},
                "DriverConfig": {"Name": "local", "Options": {"type": "nfs", "o": "addr=1,rw"}}}})
        );
        assert_eq!(
            mount("type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=1770"),
            json!({"Type": "tmpfs", "Target": "/t",
                   "TmpfsOptions": {"SizeBytes": 1_048_576, "Mode": 0o1770}})
        );
        assert_eq!(
            mount("type=bind,src=./x,dst=/b")["Source"],
            json!(std::env::current_dir().unwrap().join("x"))
        );
    }

    #[test]
    fn bad_mounts_say_what_docker_says() {
        let cases = [
            ("type=bind,src=/a", "target is required"),
            ("type=,dst=/a", "type is required"),
            ("foo", "invalid field 'foo' must be a key=value pair"),
            (
                "type=frob,dst=/a",
                "invalid mount type 'frob': must be one of bind, volume, tmpfs, image, cluster, npipe",
            ),
            (
                "sorce=/a",
                "unexpected key 'sorce' in 'sorce=/a': did you mean source?",
            ),
            ("dst=/a,foo=bar", "unexpected key 'foo' in 'foo=bar'"),
            ("dst=/a,ro=x", "invalid value for ro: x"),
            (
                "type=tmpfs,dst=/a,tmpfs-size=x",
                "invalid value for tmpfs-size: x",
            ),
            (
                "type=tmpfs,dst=/a,tmpfs-mode=9",
                "invalid value for tmpfs-mode: 9",
            ),
            (
                "type=bind,src=/a,dst=/b,volume-nocopy",
                "cannot mix 'volume-*' options with mount type 'bind'",
            ),
            (
                "type=bind,src=/a,dst=/b,bind-recursive=x",
                "invalid value for bind-recursive: x (must be \"enabled\", \"disabled\", \"writable\", or \"readonly\")",
            ),
            (
                "type=bind,src=/a,dst=/b,bind-recursive=writable",
                "option 'bind-recursive=writable' requires 'readonly' to be specified in conjunction",
            ),
        ];
        for (text, message) in cases {
            assert_eq!(
                text.parse::<Mount>().unwrap_err().to_string(),
                message,
                "{text}"
            );
        }
    }
}
