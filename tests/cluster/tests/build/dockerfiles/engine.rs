//! Builds the images with Shoal or dockerd, using the same command line.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{Output, busybox_tar};
use tempfile::TempDir;

use super::{ALL, Build, listing};

/// Shell functions for a case's `context` script.
const BEFORE: &str = r#"umask 022
file() { mkdir -p "$(dirname "$1")"; printf '%s\n' "$2" >"$1"; }
files() { for name; do file "$name" "$name"; done; }
"#;

/// Gives new files a fixed modification time, so that results are reproducible.
const AFTER: &str = "\nfind . -mmin -60 -exec touch -h -d 2022-03-04T05:06:07Z {} +\n";

/// Files of a case that do not belong to its context.
const OWN: [&str; 3] = ["context", "expected", "differs"];

pub(super) struct Engine {
    /// The client that runs the builds.
    builder: PathBuf,
    socket: String,
    directory: TempDir,
    /// Digests of each base image's layers.
    bases: Vec<Vec<String>>,
}

impl Engine {
    /// Builds the base images on the daemon at `socket`.
    pub(super) fn new(builder: PathBuf, socket: String) -> Self {
        let mut engine = Self {
            builder,
            socket,
            directory: tempfile::tempdir().unwrap(),
            bases: Vec::new(),
        };
        let context = engine.context(&Path::new(ALL).join("bases"));
        // Cached files would keep the modification times of an earlier build.
        let words = ["builder", "prune", "--all", "--force"];
        engine.docker(&words);
        let dockerfile = fs::read_to_string(context.join("Dockerfile")).unwrap();
        let names = dockerfile
            .lines()
            .filter_map(|line| line.split_once(" AS "));
        for (_, name) in names {
            let words = ["build", "--target", name, "--tag", name, "."];
            engine.run(&engine.builder, &context, &words).success(name);
            let words = [
                "image",
                "inspect",
                "--format",
                "{{json .RootFS.Layers}}",
                name,
            ];
            let layers = serde_json::from_str(&engine.docker(&words));
            engine.bases.push(layers.unwrap());
        }
        engine
    }

    /// Builds all images of a case.
    pub(super) fn build_all(&self, case: &Path, builds: &[Build]) -> Vec<Build> {
        let context = self.context(case);
        let build = |build: &Build| build.with(self.build(&context, build));
        builds.iter().map(build).collect()
    }

    fn build(&self, context: &Path, build: &Build) -> Vec<String> {
        let mut words: Vec<&str> = build.command.split_whitespace().skip(1).collect();
        let own = self.directory.path().join("Dockerfile");
        if !build.dockerfile.is_empty() {
            let lines = build
                .dockerfile
                .iter()
                .map(|line| &line[2.min(line.len())..]);
            fs::write(&own, lines.collect::<Vec<_>>().join("\n")).unwrap();
            words.extend(["--file", own.to_str().unwrap()]);
        }
        words.extend(["--tag", "made", "."]);
        let output = self.run(&self.builder, context, &words);
        if !output.status.success() {
            return vec![failure(&output.stderr)];
        }
        let archive = self.directory.path().join("made.tar");
        let words = ["save", "--output", archive.to_str().unwrap(), "made"];
        self.docker(&words);
        listing::of(&fs::read(archive).unwrap(), &self.bases)
    }

    /// Creates the build context of `case` in a new directory.
    fn context(&self, case: &Path) -> PathBuf {
        // Use a new directory name. Otherwise BuildKit treats files with the same size and time as
        // unchanged since an earlier build.
        let context = tempfile::tempdir_in(&self.directory).unwrap().keep();
        for entry in fs::read_dir(case).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            if !OWN.contains(&name) {
                fs::copy(&path, context.join(name)).unwrap();
            }
        }
        let script = fs::read_to_string(case.join("context")).unwrap_or_default();
        let made = Command::new("sh")
            .args(["-euc", &format!("{BEFORE}{script}{AFTER}")])
            .current_dir(&context)
            .env("BUSYBOX", busybox_tar(self.directory.path()).unwrap())
            .status();
        assert!(made.unwrap().success(), "{}", case.display());
        context
    }

    /// Runs `docker`, and fails the test if it fails.
    fn docker(&self, words: &[&str]) -> String {
        let what = format!("docker {words:?}");
        self.run(Path::new("docker"), Path::new("."), words)
            .success(&what)
    }

    fn run(&self, program: &Path, directory: &Path, words: &[&str]) -> Output {
        let mut command = Command::new(program);
        command.args(["--host", &self.socket]).args(words);
        let output = command.current_dir(directory).output().unwrap();
        Output {
            status: output.status,
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Returns a build's error, without the parts that vary between runs.
fn failure(said: &str) -> String {
    let last = said.lines().rfind(|line| !line.trim().is_empty());
    let last = last.unwrap_or_default();
    let reason = last
        .split_once("failed to solve: ")
        .or_else(|| last.split_once("failed to run Build function: "))
        .map_or(last, |(_, reason)| reason);
    let words = reason.split(' ').filter(|word| !word.contains("::"));
    let words = words.map(|word| {
        // Strip the directory in which dockerd mounts a step's files.
        let inside = word.split_once("/merged/").or_else(|| {
            let (_, mounted) = word.split_once("/buildkit-mount")?;
            mounted.split_once('/')
        });
        inside.map_or_else(|| word.to_owned(), |(_, path)| format!("/{path}"))
    });
    format!("fails: {}", words.collect::<Vec<_>>().join(" "))
}
