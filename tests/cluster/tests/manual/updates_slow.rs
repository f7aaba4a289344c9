//! Follows `docs/updates.md` with the Django example, and then publishes faulty and good releases.

use std::{collections::BTreeSet, fs, time::Duration};

use cluster_tests::{
    GitServer, Host, Output, REGISTRY, Registry, Runbook, Webhook, debian_tar,
    line::{contains_all, refused, shoal},
    wait_for, wait_up_to,
};
use serde_json::Value;

use super::examples_slow::{BASES, EXAMPLES, NOTES_URL, add_note, request};

/// The time for a build, a rehearsal and a deployment on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(5);
const MIGRATION: &str = "notes/migrations/0002_text.py";

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn only_the_release_that_works_on_the_real_data_goes_live() {
    let notes = Notes::deploy();
    notes.follow_the_guide();
    let (host, git) = (&notes.host, &notes.git);

    notes.edit(
        "compose.yaml",
        r#""0 4 * * *", min-age: 3d"#,
        r#""@every 2s""#,
    );
    git.push("Look for images more often");
    notes.run_ok(r#"shoal project follow "$REPOSITORY#main" --interval 2s --yes"#);
    let (tasks, database) = (notes.tasks(), host.task_pids("notes_db"));

    // Two notes have the same text.
    git.write(MIGRATION, &migration("unique=True"));
    git.push("Make notes unique");
    notes.wait_for_alert(1, &["update_failed", "is duplicated"]);

    notes.publish_postgres(16);
    notes.wait_for_alert(2, &["update_failed", "database files are incompatible"]);

    git.write(MIGRATION, &migration("db_index=True"));
    notes.edit("compose.yaml", " data:", " rows:");
    git.push("Rename the volume");
    notes.wait_for_alert(3, &["update_waiting", "the empty volume notes_rows"]);
    assert_eq!(notes.tasks(), tasks, "production has run a faulty release");

    notes.edit("compose.yaml", " rows:", " data:");
    notes.edit("notes/templates/index.html", "<h1>", "<h1>Indexed ");
    let commit = git.push("Index the notes");
    wait_up_to(
        TIMEOUT,
        "the good release",
        || shoal(host, "project -p notes history"),
        |history| {
            let mut lines = history.lines();
            lines.any(|line| line.contains(&commit[..7]) && line.contains("live"))
        },
    );

    let page = request(host, &[NOTES_URL]);
    contains_all(&page, &["Indexed Notes"]);
    assert_eq!(page.matches("buy milk").count(), 2, "{page}");
    let migrations = notes.run_ok("shoal project exec web python manage.py showmigrations");
    contains_all(&migrations, &["[X] 0002_text"]);
    assert_eq!(host.task_pids("notes_db"), database);

    wait_for(
        "the removal of all copies",
        || shoal(host, "volume ls --quiet"),
        |volumes| volumes == "notes_data\n",
    );
    assert_eq!(notes.alerts().len(), 3, "{:#?}", notes.alerts());
}

/// Returns a migration that adds `option` to the text of a note.
fn migration(option: &str) -> String {
    format!(
        "from django.db import migrations, models
class Migration(migrations.Migration):
    dependencies = [('notes', '0001_initial')]
    operations = [migrations.AlterField('note', 'text', models.CharField(max_length=200, {option}))]
"
    )
}

struct Notes {
    git: GitServer,
    webhook: Webhook,
    _registry: Registry,
    host: Host,
}

impl Notes {
    /// Deploys the example by hand, with images from the registry, and adds two equal notes.
    fn deploy() -> Self {
        let host = Host::local();
        let notes = Self {
            git: GitServer::start(host.network(), "127.0.0.1"),
            webhook: Webhook::start(host.network()).unwrap(),
            _registry: Registry::start(&host, false),
            host,
        };

        for root in ["django", "databases"] {
            let tar = debian_tar(root).unwrap();
            notes.run_ok(&format!("shoal import '{}' debian-{root}", tar.display()));
        }
        notes.publish("python:3.13-slim", "--target python");
        notes.publish_postgres(15);

        notes.run_ok(&format!("cp -r '{EXAMPLES}/django/.' ."));
        notes.edit("Dockerfile", "FROM ", &format!("FROM {REGISTRY}/"));
        notes.edit("compose.yaml", "image: ", &format!("image: {REGISTRY}/"));
        notes.git.write(
            ".env",
            "DB_PASSWORD=4b1f0c9e7d2a6358\nSECRET_KEY=9a7c5e3b1d8f6042\n",
        );
        notes.git.push("Add the application");
        notes.run_ok(
            "git config user.name Test; git config user.email test@example.com
             git branch --set-upstream-to origin/main; shoal deploy --safe",
        );

        add_note(&notes.host, "buy+milk");
        add_note(&notes.host, "buy+milk");
        notes.run_ok(r#"shoal alert add recorder "$WEBHOOK/json""#);
        notes
    }

    fn follow_the_guide(&self) {
        let page = Runbook::read("docs/updates.md").unwrap();
        let block = |heading| page.block(heading, "in the project's directory");
        assert_eq!(page.len(), 5);

        self.run_ok(block("Get alerts"));

        let tasks = self.tasks();
        contains_all(
            &self.run_ok(block("Try a rehearsal")),
            &[
                "Copied notes with 1 volume",
                "Current version on the copy: ready\nNew version on the copy: ready",
            ],
        );

        let first = self.run(block("Follow the repository"));
        refused(&first, "key");
        self.git.authorize(&first.stdout);
        self.run_ok(block("Follow the repository"));
        self.run_ok(block("Rehearse every update"));
        assert_eq!(self.tasks(), tasks, "the takeover has replaced a task");

        contains_all(
            &self.run_ok(block("See what is live")),
            &["notes is up to date", "rehearsal passed", "postgres:17"],
        );
    }

    /// Lets the example's tag name this major version. Only the program itself knows its version.
    fn publish_postgres(&self, version: u32) {
        let flags = format!("--target versioned-postgres --build-arg VERSION={version}");
        self.publish("postgres:17", &flags);
    }

    fn publish(&self, name: &str, flags: &str) {
        let image = format!("{REGISTRY}/{name}");
        self.run_ok(&format!(
            "shoal build {flags} --tag {image} '{BASES}'; shoal push {image}; shoal rmi {image}"
        ));
    }

    fn edit(&self, path: &str, from: &str, to: &str) {
        let text = fs::read_to_string(self.git.work().join(path)).unwrap();
        assert!(text.contains(from), "{path} lacks {from:?}");
        self.git.write(path, &text.replace(from, to));
    }

    /// Returns the IDs of production's tasks, including those that have ended.
    fn tasks(&self) -> BTreeSet<String> {
        let ids = shoal(&self.host, "stack ps --quiet notes");
        ids.lines().map(str::to_owned).collect()
    }

    /// Returns each problem whose start the webhook has received.
    fn alerts(&self) -> Vec<Value> {
        let mut problems = Vec::new();
        for request in self.webhook.requests("/hook/json") {
            let body: Value = serde_json::from_str(&request.body).unwrap();
            problems.extend_from_slice(body["problems"].as_array().unwrap());
        }

        // The test machine's own disk may be nearly full.
        problems.retain(|problem| problem["status"] == "firing" && problem["kind"] != "disk_full");
        problems
    }

    #[track_caller]
    fn wait_for_alert(&self, number: usize, parts: &[&str]) {
        let (alerts, _) = wait_up_to(
            TIMEOUT,
            &format!("alert {number}"),
            || (self.alerts(), self.run_ok("sleep 1; shoal project follow")),
            |(alerts, _)| alerts.len() >= number,
        );

        assert_eq!(alerts.len(), number, "{alerts:#?}");
        contains_all(&alerts[number - 1].to_string(), parts);
        contains_all(&request(&self.host, &[NOTES_URL]), &["buy milk"]);
    }

    #[track_caller]
    fn run_ok(&self, script: &str) -> String {
        self.run(script).success(script)
    }

    /// Runs a script in the working copy.
    fn run(&self, script: &str) -> Output {
        let port = self.webhook.port();
        self.git.shell(
            &self.host,
            &format!("WEBHOOK=http://127.0.0.1:{port}/hook\n{script}"),
        )
    }
}
