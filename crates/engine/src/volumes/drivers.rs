//! The node's volume plugins: the installed plugins that are enabled, and the external plugins in Docker's plugin directories.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use serde::Deserialize;
use shoal_types::spec::{is_plugin, names_driver};
use tokio::sync::watch;

use super::plugin_client::{Address, Driver, PluginError};
use crate::names;

/// The directories in which external plugins put a socket or a file with their address.
pub(crate) const PLUGIN_DIRECTORIES: [&str; 3] = [
    "/run/docker/plugins",
    "/etc/docker/plugins",
    "/usr/lib/docker/plugins",
];
const EXTENSIONS: [&str; 3] = ["sock", "spec", "json"];
/// How long a request waits for a plugin that may still be starting.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request waits for the file of an external plugin. The name may also be misspelled.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct Drivers {
    directories: Vec<PathBuf>,
    opened: Instant,
    managed: Mutex<Vec<Driver>>,
    /// The external plugins that completed the handshake: the modification time of each one's file, and whether it is a volume
    /// driver.
    activated: Mutex<BTreeMap<PathBuf, (SystemTime, bool)>>,
    changed: watch::Sender<()>,
}

impl Drivers {
    pub(crate) fn new(directories: Vec<PathBuf>) -> Self {
        Self {
            directories,
            opened: Instant::now(),
            managed: Mutex::default(),
            activated: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// Notifies the receiver when a plugin is enabled, disabled or discovered.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn register(&self, driver: Driver) {
        self.managed.lock().push(driver);
        self.changed.send_replace(());
    }

    pub(crate) fn unregister(&self, name: &str) {
        self.managed.lock().retain(|driver| driver.name != name);
        self.changed.send_replace(());
    }

    /// Finds a plugin by name. An installed plugin takes precedence over an external one.
    pub(super) fn find(&self, name: &str) -> Result<Driver, PluginError> {
        let is_named = |driver: &&Driver| names_driver(name, &driver.name);
        if let Some(driver) = self.managed.lock().iter().find(is_named) {
            return Ok(driver.clone());
        }
        let name = name.to_owned();
        let Some((path, modified)) = self.file_of(&name) else {
            return Err(PluginError::NotFound { name });
        };
        let Some(address) = address_in(&path) else {
            return Err(PluginError::Address { name, path });
        };
        let driver = Driver { name, address };
        let known = self.activated.lock().get(&path).copied();
        let is_volume_driver = match known {
            Some((time, answer)) if time == modified => answer,
            _ => {
                let answer = driver.activate()?;
                self.activated.lock().insert(path, (modified, answer));
                self.changed.send_replace(());
                answer
            }
        };
        if !is_volume_driver {
            return Err(PluginError::OtherKind { name: driver.name });
        }
        Ok(driver)
    }

    /// Like [`Self::find`], but waits for a plugin that is starting or restarting.
    pub(super) fn wait_for(&self, name: &str) -> Result<Driver, PluginError> {
        self.wait_at_least(name, Duration::ZERO)
    }

    /// Like [`Self::wait_for`], for the plugin of an existing volume. It waits longer shortly after
    /// the daemon's start, because the services of a host that boots start in any order.
    pub(super) fn wait_for_known(&self, name: &str) -> Result<Driver, PluginError> {
        self.wait_at_least(name, START_TIMEOUT.saturating_sub(self.opened.elapsed()))
    }

    fn wait_at_least(&self, name: &str, minimum: Duration) -> Result<Driver, PluginError> {
        let began = Instant::now();
        loop {
            let found = self.find(name);
            let timeout = match &found {
                Ok(driver) if driver.is_listening() => return found,
                Ok(_) | Err(PluginError::NoAnswer { .. }) => START_TIMEOUT,
                // No other name can belong to an external plugin.
                Err(PluginError::NotFound { .. }) if names::is_valid(name) => DISCOVERY_TIMEOUT,
                Err(_) => Duration::ZERO,
            };
            if began.elapsed() >= timeout.max(minimum) {
                return found;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs `work` for all volume plugins concurrently, and returns the results in the order of the plugins' names.
    pub(crate) fn for_each<T: Send>(&self, work: impl Fn(Driver) -> T + Sync) -> Vec<T> {
        let (names, work) = (self.candidates(), &work);
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for name in &names {
                threads.push(scope.spawn(move || self.find(name).ok().map(work)));
            }
            let results = threads.into_iter().map(thread::ScopedJoinHandle::join);
            results.flatten().flatten().collect()
        })
    }

    /// Returns the names that may belong to volume plugins.
    fn candidates(&self) -> BTreeSet<String> {
        let directories = self.directories.iter().flat_map(fs::read_dir);
        let files = directories.flatten().flatten().filter_map(|entry| {
            let file = entry.file_name().into_string().ok()?;
            let name = match file.rsplit_once('.') {
                Some((stem, extension)) if EXTENSIONS.contains(&extension) => stem,
                _ => file.as_str(),
            };
            self.file_of(name).map(|_| name.to_owned())
        });
        let mut names: BTreeSet<String> = files.collect();
        names.extend(self.managed.lock().iter().map(|driver| driver.name.clone()));
        names
    }

    /// Returns the socket or address file of an external plugin, and its modification time.
    fn file_of(&self, name: &str) -> Option<(PathBuf, SystemTime)> {
        // An invalid name could point outside of the directories.
        if !is_plugin(name) || !names::is_valid(name) {
            return None;
        }
        let directories = self.directories.iter();
        directories
            .flat_map(|directory| [directory.clone(), directory.join(name)])
            .flat_map(|directory| EXTENSIONS.map(|end| directory.join(format!("{name}.{end}"))))
            .find_map(|path| {
                let modified = fs::metadata(&path).ok()?.modified().ok()?;
                Some((path, modified))
            })
    }
}

/// Returns the address that a plugin's file stands for, or `None` if the file is invalid or requires TLS.
fn address_in(path: &Path) -> Option<Address> {
    #[derive(Deserialize)]
    struct Spec {
        addr: String,
        #[serde(rename = "TLSConfig")]
        tls: Option<serde::de::IgnoredAny>,
    }
    let url = match path.extension()?.to_str()? {
        "sock" => return Some(Address::Unix(path.to_owned())),
        "spec" => fs::read_to_string(path).ok()?,
        _ => {
            let spec: Spec = shoal_go_json::from_slice(&fs::read(path).ok()?).ok()?;
            spec.tls.is_none().then_some(spec.addr)?
        }
    };
    match url.trim().split_once("://")? {
        ("unix", socket) => Some(Address::Unix(socket.into())),
        ("tcp" | "http", host) => Some(Address::Tcp(host.trim_end_matches('/').to_owned())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_are_found_by_socket_spec_and_json_files() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::create_dir(root.join("nested")).unwrap();
        fs::create_dir(root.join("0123abcd")).unwrap();
        for (file, text) in [
            ("a.b.sock", ""),
            ("local.sock", ""),
            ("0123abcd/of-dockerd.sock", ""),
            ("nested/nested.spec", "unix:///run/x.sock\n"),
            (
                "remote.json",
                r#"{"Name": "remote", "Addr": "http://127.0.0.1:80/"}"#,
            ),
            (
                "secure.json",
                r#"{"Addr": "tcp://127.0.0.1:80", "TLSConfig": {}}"#,
            ),
        ] {
            fs::write(root.join(file), text).unwrap();
        }
        let drivers = Drivers::new(vec![root.to_owned()]);
        assert!(
            drivers
                .candidates()
                .iter()
                .eq(["a.b", "nested", "remote", "secure"])
        );
        let address = |name| address_in(&drivers.file_of(name)?.0);
        assert_eq!(address("nested"), Some(Address::Unix("/run/x.sock".into())));
        assert_eq!(address("remote"), Some(Address::Tcp("127.0.0.1:80".into())));
        assert_eq!(address("secure"), None);
        assert_eq!(address("nested/nested"), None);
    }
}
