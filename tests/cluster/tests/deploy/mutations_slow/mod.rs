//! Deploys mechanical changes to projects of real programs with `--yes`. A client that knows
//! nothing of Shoal's rules decides which of them are harmful.
//!
//! `SHOAL_TEST_BINARY` tests another build, and `SHOAL_MUTATION_ONLY` selects the changes whose
//! titles contain one of its parts, which `|` separates.

mod changes;

use std::{
    env, fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use cluster_tests::{
    Host, binary, debian_tar,
    line::{shoal, try_shoal},
};
use serde_json::{Value, json};

use self::changes::Change;

/// The number of projects at a time. They mostly wait.
const LANES: usize = 12;

/// The time for which a visitor tries again. It covers the slow starter.
const VISIT_TIMEOUT: Duration = Duration::from_secs(30);

const LOGIN: &str = "diver:open sesame";
const USERS: &str = "diver:$2b$05$abcdefghijklmnopqrstuupx2xBUC4954936wVIjyyPHmUBFu0wCW\n";

struct Trial<'a> {
    host: &'a Host,

    name: String,
    port: usize,
    has_login: bool,
}

/// Returns the tag of an image. Its name says nothing about the program, and a changed image counts
/// as a patch release.
fn image(host: &Host, service: &str, steps: &Value, is_changed: bool) -> String {
    static BUILDS: Mutex<()> = Mutex::new(());
    let steps: Vec<_> = steps
        .as_array()
        .unwrap()
        .iter()
        .filter_map(Value::as_str)
        .collect();
    let mut hasher = DefaultHasher::new();
    steps.hash(&mut hasher);
    let tag = format!(
        "acme-{service}:1.{}-{:x}",
        u8::from(is_changed),
        hasher.finish()
    );

    let (_turn, context) = (BUILDS.lock().unwrap(), host.path(&tag.replace(':', "-")));
    if fs::create_dir(&context).is_ok() {
        fs::write(
            format!("{context}/Dockerfile"),
            format!("FROM programs\n{}\n", steps.join("\n")),
        )
        .unwrap();
        shoal(host, &format!("build --quiet --tag {tag} {context}"));
    }
    tag
}

impl Trial<'_> {
    /// Returns the output of a deployment that has failed.
    fn deploy(&self, change: &Change, services: &Value, flag: &str) -> Result<(), String> {
        let mut services = services.clone();
        for (name, service) in services.as_object_mut().unwrap() {
            let is_changed = service["image"] != change.before[name]["image"];
            service["image"] = image(self.host, name, &service["image"], is_changed).into();
            service["restart"] = "always".into();
            service["stop_grace_period"] = if name == "web" { "0s" } else { "10s" }.into();
        }

        let document = json!({"services": services, "volumes": {"data": {}, "uploads": {}, "other": {}}, "secrets": {"users": {"file": "users"}}});
        let file = self.host.path(&format!("{}.yaml", self.name));
        fs::write(
            &file,
            document
                .to_string()
                .replace("PUBLISHED", &self.port.to_string())
                .replace("PROJECT", &self.name),
        )
        .unwrap();

        let mut command = self.host.in_network(binary());
        command.args([
            "--host",
            &self.host.socket(),
            "deploy",
            "--quiet",
            "--no-check",
            "-f",
            &file,
            "-p",
            &self.name,
            flag,
        ]);
        let output = command.output().unwrap();
        output.status.success().then_some(()).ok_or_else(|| {
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        })
    }

    fn get(&self, path: &str, login: &str) -> String {
        let port = if self.has_login { 80 } else { self.port };
        let mut curl = self.host.in_network("curl");
        curl.args([
            "-s",
            "-m",
            "5",
            "-u",
            login,
            "-H",
            &format!("Host: {}.test", self.name),
            &format!("http://127.0.0.1:{port}{path}"),
        ]);
        String::from_utf8_lossy(&curl.output().unwrap().stdout).into_owned()
    }

    /// Adds a row and a file, and returns the page.
    fn write(&self, name: &str) -> String {
        let began = Instant::now();
        loop {
            let page = self.get(&format!("/{name}"), LOGIN);
            if page.contains("file=") || began.elapsed() > VISIT_TIMEOUT {
                return page;
            }
            thread::sleep(Duration::from_secs(1));
        }
    }

    fn is_intact(&self) -> bool {
        let has_data = |page: String| page.contains("row=first") && page.contains("file=first");
        let servers = || {
            shoal(self.host, &format!("ps -q --filter name={}_db", self.name))
                .lines()
                .count()
        };

        // Each replica must have the data.
        (0..6).all(|_| has_data(self.write("later")))
            && servers() <= 1
            && !(self.has_login && has_data(self.get("/", "nobody:")))
    }

    /// Returns whether the change is harmful, and whether `--yes` has stopped it.
    fn run(&self, change: &Change) -> (bool, bool) {
        self.deploy(change, &change.before, "--yes").unwrap();
        let page = self.write("first");
        assert!(page.contains("row=first"), "{}: {page}", change.title);

        let result = self.deploy(change, &change.after, "--yes");
        let (is_harmful, is_stopped) = match (&result, self.is_intact()) {
            (_, false) => (true, false),
            (Ok(()), true) => (false, false),
            (Err(_), true) => (
                self.deploy(change, &change.after, "--yes").is_err() || !self.is_intact(),
                true,
            ),
        };

        let verdict = [["harmless", "FALSE ALARM"], ["MISS", "stopped"]][usize::from(is_harmful)]
            [usize::from(is_stopped)];
        eprintln!(
            "{verdict}: {}{}",
            change.title,
            result
                .err()
                .filter(|_| is_harmful != is_stopped)
                .unwrap_or_default()
        );
        try_shoal(
            self.host,
            &format!("project -p {} rm --volumes --yes", self.name),
        );
        (is_harmful, is_stopped)
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn yes_stops_harmful_changes_and_admits_harmless_ones() {
    let host = &Host::local();

    shoal(
        host,
        &format!("import {} stores", debian_tar("stores").unwrap().display()),
    );
    let context = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/deploy/mutations_slow");
    shoal(host, &format!("build --tag programs {context}"));
    fs::write(host.path("users"), USERS).unwrap();

    let (mut changes, only) = (
        changes::all(),
        env::var("SHOAL_MUTATION_ONLY").unwrap_or_default(),
    );
    assert!(changes.len() >= 200, "{}", changes.len());
    changes.retain(|change| only.split('|').any(|part| change.title.contains(part)));

    let (queue, results) = (
        Mutex::new(changes.iter().enumerate()),
        Mutex::new(Vec::new()),
    );
    let next = || queue.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..LANES {
            scope.spawn(|| {
                while let Some((index, change)) = next() {
                    let has_login = change.before["web"].get("x-routes").is_some();
                    let result = Trial {
                        host,

                        name: format!("m{index}"),
                        port: 20000 + index,
                        has_login,
                    }
                    .run(change);
                    results.lock().unwrap().push(result);
                }
            });
        }
    });

    let results = results.into_inner().unwrap();
    let [stopped, missed, alarms, admitted] =
        [(true, true), (true, false), (false, true), (false, false)]
            .map(|kind| results.iter().filter(|own| **own == kind).count());
    let (harmful, harmless) = (stopped + missed, alarms + admitted);
    println!(
        "--yes stopped {stopped} of {harmful} harmful changes, and {alarms} of {harmless} harmless ones"
    );
    assert!(stopped * 100 >= harmful * 95 && alarms * 100 <= harmless * 2);
}
