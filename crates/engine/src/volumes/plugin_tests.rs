//! Tests of plugin volumes against a plugin that, like real ones, refuses repeated calls.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
    sync::Arc,
};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};

use super::{VolumeError, Volumes, plugin::UNMOUNT_ATTEMPTS};
use crate::blueprint::VolumeUse;

#[derive(Default)]
struct Plugin {
    volumes: BTreeSet<String>,
    /// The volume and ID of each mount.
    mounts: BTreeSet<(String, String)>,
    /// The plugin performs the next call with this name, and closes the connection without an answer.
    loses_answer_to: Option<&'static str>,
    is_busy: bool,
    refuses_get: bool,
    /// Text that follows the JSON value of each answer.
    trailer: &'static str,
}

impl Plugin {
    fn answer(&mut self, call: &str, request: &Value) -> Value {
        let text = |key: &str| request[key].as_str().unwrap_or_default().to_owned();
        let (name, id) = (text("Name"), text("ID"));
        let is_mounted = self.mounts.iter().any(|(volume, _)| *volume == name);
        let succeeded = match call {
            "Create" => self.volumes.insert(name.clone()),
            "Get" => !self.refuses_get && self.volumes.contains(&name),
            "Remove" => !is_mounted && self.volumes.remove(&name),
            "Mount" => {
                !self.is_busy
                    && self.volumes.contains(&name)
                    && self.mounts.insert((name.clone(), id))
            }
            "Unmount" => !self.is_busy && self.mounts.remove(&(name.clone(), id)),
            _ => true,
        };
        if !succeeded {
            return json!({"Err": format!("{call} is not possible")});
        }
        let all: Vec<Value> = self
            .volumes
            .iter()
            .map(|name| json!({"Name": name}))
            .collect();
        json!({"Implements": ["VolumeDriver"], "Capabilities": {"Scope": "global"}, "Volumes": all,
            "Volume": {"Name": name, "Status": {"size": 1}}, "Mountpoint": "/mnt/volume"})
    }

    fn serve(&mut self, mut stream: &UnixStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let call = head.first()?.split([' ', '.']).nth(2)?;
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("Content-Length: "))?;
        let request = serde_json::from_reader(reader.take(length.parse().ok()?)).ok()?;
        let answer = self.answer(call, &request);
        if self.loses_answer_to.take_if(|lost| *lost == call).is_none() {
            write!(stream, "HTTP/1.0 200 OK\r\n\r\n{answer}{}", self.trailer).ok()?;
        }
        Some(())
    }
}

fn start(directory: &Path) -> Arc<Mutex<Plugin>> {
    let listener = UnixListener::bind(directory.join("strict.sock")).unwrap();
    let plugin = Arc::new(Mutex::new(Plugin::default()));
    let served = plugin.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            served.lock().serve(&stream.unwrap());
        }
    });
    plugin
}

fn open(directory: &Path) -> Volumes {
    let mut volumes = Volumes::open(directory.join("volumes")).unwrap();
    volumes.search_plugins_in(vec![directory.to_owned()]);
    volumes
}

fn wanted(name: &str, driver: &str) -> VolumeUse {
    VolumeUse {
        name: name.to_owned(),
        driver: driver.to_owned(),
        ..VolumeUse::default()
    }
}

#[test]
fn every_operation_succeeds_when_it_is_repeated_after_a_lost_answer() {
    let directory = tempfile::tempdir().unwrap();
    let plugin = start(directory.path());
    let mut random = StdRng::seed_from_u64(58);
    for round in 0..20 {
        for step in ["Create", "Mount", "Mount", "Unmount", "Mount", "Remove"] {
            let run = || {
                // Each attempt is the work of a new daemon.
                let volumes = open(directory.path());
                match step {
                    "Create" => volumes.provide(&wanted("data", "strict"), None).map(drop),
                    "Mount" => volumes.mount_in_plugin("data").map(drop),
                    "Unmount" => volumes.unmount_in_plugin("data"),
                    _ => volumes.remove("data", Vec::new),
                }
            };
            let calls = ["Get", "Unmount", step, step, "none"];
            plugin.lock().loses_answer_to = Some(calls[random.random_range(0..calls.len())]);
            let first = run();
            plugin.lock().loses_answer_to = None;
            (0..UNMOUNT_ATTEMPTS)
                .fold(first, |result, _| result.or_else(|_| run()))
                .unwrap();
            let plugin = plugin.lock();
            let expected = (usize::from(step != "Remove"), usize::from(step == "Mount"));
            assert_eq!(
                (plugin.volumes.len(), plugin.mounts.len()),
                expected,
                "{round} {step}"
            );
        }
    }
}

#[test]
fn a_volume_that_only_the_plugin_knows_is_listed_used_and_removed() {
    let directory = tempfile::tempdir().unwrap();
    let plugin = start(directory.path());
    plugin.lock().volumes = ["shared", "other", "../escape"].map(str::to_owned).into();
    let volumes = open(directory.path());
    let used = volumes.provide(&wanted("shared", ""), None).unwrap();
    assert_eq!(
        (used.driver(), used.is_global, used.is_new),
        ("strict", true, false)
    );
    assert_eq!(
        volumes.provide(&wanted("own", ""), None).unwrap().driver(),
        "local"
    );
    let (listed, warnings) = volumes.list_with_plugins().unwrap();
    assert!(
        listed
            .iter()
            .map(|volume| &volume.name)
            .eq(["other", "own", "shared"])
    );
    assert!(warnings.is_empty());

    for (name, driver) in [("shared", "local"), ("own", "strict")] {
        let refused = volumes.provide(&wanted(name, driver), None);
        assert!(matches!(refused, Err(VolumeError::OtherDriver { .. })));
    }
    let refused = volumes.remove("shared", || vec!["user".to_owned()]);
    assert!(matches!(refused, Err(VolumeError::InUse { .. })));
    volumes.remove("other", Vec::new).unwrap();
    assert!(plugin.lock().volumes.iter().eq(["../escape", "shared"]));
}

#[test]
fn a_volume_is_created_again_in_a_plugin_that_lost_its_state() {
    let directory = tempfile::tempdir().unwrap();
    let plugin = start(directory.path());
    let volumes = open(directory.path());
    volumes.provide(&wanted("data", "strict"), None).unwrap();
    volumes.mount_in_plugin("data").unwrap();
    *plugin.lock() = Plugin::default();
    volumes.mount_in_plugin("data").unwrap();
    assert_eq!(plugin.lock().mounts.len(), 1);
}

#[test]
fn a_refused_unmount_is_sent_again() {
    let directory = tempfile::tempdir().unwrap();
    let plugin = start(directory.path());
    let volumes = open(directory.path());
    volumes.provide(&wanted("data", "strict"), None).unwrap();
    volumes.mount_in_plugin("data").unwrap();
    plugin.lock().is_busy = true;
    assert!(volumes.unmount_in_plugin("data").is_err());
    plugin.lock().is_busy = false;
    volumes.unmount_in_plugin("data").unwrap();
    assert!(plugin.lock().mounts.is_empty() && volumes.mounted_by_plugins().is_empty());
}

#[test]
fn a_refused_mount_needs_an_unmount_only_after_a_refused_unmount() {
    let directory = tempfile::tempdir().unwrap();
    let plugin = start(directory.path());
    let volumes = open(directory.path());
    volumes.create(&wanted("data", "strict"), None).unwrap();

    for is_mounted in [false, true] {
        plugin.lock().is_busy = true;
        assert!(volumes.mount_in_plugin("data").is_err());
        assert_eq!(volumes.mounted_by_plugins().len(), usize::from(is_mounted));

        plugin.lock().is_busy = false;
        volumes.mount_in_plugin("data").unwrap();
    }
}

#[test]
fn inspect_follows_a_volume_that_is_deleted_and_created_again() {
    let directory = tempfile::tempdir().unwrap();
    let plugin = start(directory.path());
    let volumes = open(directory.path());
    let mut request = wanted("data", "strict");
    volumes.create(&request, None).unwrap();
    request.options.insert("size".to_owned(), "1".to_owned());
    assert!(volumes.create(&request, None).unwrap().options.is_empty());

    plugin.lock().volumes.clear();
    assert!(matches!(
        volumes.describe("data"),
        Err(VolumeError::NotFound { .. })
    ));

    assert!(volumes.create(&request, None).unwrap().is_new);
    let (volume, status) = volumes.describe("data").unwrap();
    assert_eq!(volume.options, request.options);
    assert_eq!(volume.mountpoint, Path::new("/mnt/volume"));
    assert_eq!(status, Some(json!({"size": 1})));
}

#[test]
fn a_refused_get_does_not_replace_an_existing_volume() {
    let directory = tempfile::tempdir().unwrap();
    let plugin = start(directory.path());
    let volumes = open(directory.path());
    let mut request = wanted("data", "strict");
    volumes.create(&request, None).unwrap();

    plugin.lock().refuses_get = true;
    request.options.insert("size".to_owned(), "1".to_owned());
    let found = volumes.create(&request, None).unwrap();
    assert!(!found.is_new && found.options.is_empty());
}

#[test]
fn only_the_first_json_value_of_an_answer_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let plugin = start(directory.path());
    plugin.lock().trailer = "\n{\"Volume\": {}}";

    open(directory.path())
        .create(&wanted("data", "strict"), None)
        .unwrap();
    assert!(plugin.lock().volumes.contains("data"));
}

#[test]
fn a_request_waits_for_a_plugin_that_is_starting() {
    let directory = tempfile::tempdir().unwrap();
    let volumes = open(directory.path());
    let socket = directory.path().join("strict.sock");
    let unready = UnixListener::bind(&socket).unwrap();
    let request = std::thread::spawn(move || volumes.create(&wanted("data", "strict"), None));

    // The first handshake gets no answer.
    drop(unready.accept().unwrap());
    drop(unready);
    std::fs::remove_file(socket).unwrap();
    start(directory.path());

    assert!(request.join().unwrap().unwrap().is_new);
}
