//! What builds the images: Shoal, or a dockerd. Both take the same words.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{Output, busybox_tar};
use tempfile::TempDir;

use super::{ALL, Build, listing};

/// Makes a context, together with the text of the case that follows it.
const BEFORE: &str = r#"umask 022
file() { mkdir -p "$(dirname "$1")"; printf '%s\n' "$2" >"$1"; }
files() { for name; do file "$name" "$name"; done; }
"#;

/// Files that were given no date have the same one on every machine.
const AFTER: &str = "\nfind . -mmin -60 -exec touch -h -d 2022-03-04T05:06:07Z {} +\n";

/// Files of a case that do not belong to its context.
const OWN: [&str; 3] = ["context", "expected", "differs"];

pub(super) struct Engine {
    /// What its images are built with.
    builder: PathBuf,
    socket: String,
    directory: TempDir,
    /// Digests of each base image's layers.
    bases: Vec<Vec<String>>,
}

impl Engine {
    /// Gives the daemon at `socket` the base images.
    pub(super) fn new(builder: PathBuf, socket: String) -> Self {
        let mut engine = Self {
            builder,
            socket,
            directory: tempfile::tempdir().unwrap(),
            bases: Vec::new(),
        };
        let context = engine.context(&Path::new(ALL).join("bases"));
        // Files of earlier builds would have the dates of these.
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

    /// The files that `case` builds from, in a directory of their own.
    fn context(&self, case: &Path) -> PathBuf {
        // BuildKit takes files of the same size and date for unchanged if the directory's name is that of an earlier build.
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

    /// Fails the test when it fails.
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

/// Why there is no image, without what differs from one build to the next.
fn failure(said: &str) -> String {
    let last = said.lines().rfind(|line| !line.trim().is_empty());
    let last = last.unwrap_or_default();
    let reason = last
        .split_once("failed to solve: ")
        .map_or(last, |(_, reason)| reason);
    let words = reason.split(' ').filter(|word| !word.contains("::"));
    let words = words.map(|word| {
        // Where dockerd mounts the files of a step.
        let inside = word.split_once("/merged/").or_else(|| {
            let (_, mounted) = word.split_once("/buildkit-mount")?;
            mounted.split_once('/')
        });
        inside.map_or_else(|| word.to_owned(), |(_, path)| format!("/{path}"))
    });
    format!("fails: {}", words.collect::<Vec<_>>().join(" "))
}
