//! Builds forty typical Dockerfiles, and compares the images with those that dockerd builds.
//!
//! `tests/cluster/dockerfiles/README.md` describes the data files and how to record them again.

mod engine;
mod listing;

use std::{
    env, fmt, fs,
    path::{Path, PathBuf},
};

use cluster_tests::{Host, binary};

use engine::Engine;

const ALL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/dockerfiles");

/// The cases are split into this many tests, because together they take a minute.
const PARTS: usize = 3;

macro_rules! parts {
    ($($name:ident => $part:literal),+) => {$(
        #[test]
        #[cfg_attr(not(target_arch = "x86_64"), ignore = "dockerd made images for linux/amd64")]
        fn $name() {
            compare($part);
        }
    )+};
}

parts! {
    forty_dockerfiles_give_the_images_of_dockerd_1_of_3 => 0
}

mod rest_slow {
    use super::compare;

    parts! {
        forty_dockerfiles_give_the_images_of_dockerd_2_of_3 => 1,
        forty_dockerfiles_give_the_images_of_dockerd_3_of_3 => 2
    }
}

/// Builds every third case, from `part` on.
fn compare(part: usize) {
    let mut host = Host::new().unwrap();
    host.start();
    let shoal = Engine::new(binary(), host.socket());
    let mut wrong = String::new();
    for case in cases().into_iter().skip(part).step_by(PARTS) {
        let expected = read(&case.join("expected"));
        let made = shoal.build_all(&case, &expected);
        let differ = differences(&expected, &made);
        if differ != read(&case.join("differs")) {
            wrong = format!("{wrong}\n{}\n{}", case.display(), text(&differ));
        }
    }
    assert!(wrong.is_empty(), "- dockerd, + shoal{wrong}");
}

#[test]
#[ignore = "needs a dockerd, whose address is in DOCKER_HOST"]
fn helper_records_the_expected_results_by_building_with_dockerd() {
    let host = env::var("DOCKER_HOST").expect("DOCKER_HOST is the address of a dockerd");
    let dockerd = Engine::new("docker".into(), host);
    for case in cases() {
        let path = case.join("expected");
        let made = dockerd.build_all(&case, &read(&path));
        fs::write(path, text(&made)).unwrap();
    }
}

/// One build of a case. In the data file, a line's prefix identifies its field.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Build {
    /// `$ build` with its options.
    command: String,
    /// The lines that start with `> `: an inline Dockerfile.
    dockerfile: Vec<String>,
    /// The remaining lines: the image listing, or the error.
    result: Vec<String>,
}

impl Build {
    fn with(&self, result: Vec<String>) -> Self {
        Self {
            result,
            ..self.clone()
        }
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.command)?;
        let lines = self.dockerfile.iter().chain(&self.result);
        lines.into_iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}

fn text(builds: &[Build]) -> String {
    let texts: Vec<String> = builds.iter().map(Build::to_string).collect();
    texts.join("\n")
}

/// Parses the builds in a file. A missing file has no builds.
fn read(path: &Path) -> Vec<Build> {
    let mut builds: Vec<Build> = Vec::new();
    for line in fs::read_to_string(path).unwrap_or_default().lines() {
        let text = line.to_owned();
        match (line.chars().next(), builds.last_mut()) {
            (None | Some('#'), _) => {}
            (Some('$'), _) => builds.push(Build {
                command: text,
                dockerfile: Vec::new(),
                result: Vec::new(),
            }),
            (Some('>'), Some(build)) => build.dockerfile.push(text),
            (_, Some(build)) => build.result.push(text),
            (_, None) => panic!("{}: {line:?} belongs to no build", path.display()),
        }
    }
    builds
}

/// Returns the builds whose results differ, with the differing lines. Error texts are not compared.
fn differences(expected: &[Build], made: &[Build]) -> Vec<Build> {
    let is_in = |lines: &[String], line: &String| {
        let fails = |line: &String| line.starts_with("fails: ");
        lines.contains(line) || (fails(line) && lines.iter().any(fails))
    };
    let pairs = expected.iter().zip(made).map(|(expected, made)| {
        let missing = expected
            .result
            .iter()
            .filter(|line| !is_in(&made.result, line));
        let added = made
            .result
            .iter()
            .filter(|line| !is_in(&expected.result, line));
        let missing = missing.map(|line| format!("- {line}"));
        expected.with(
            missing
                .chain(added.map(|line| format!("+ {line}")))
                .collect(),
        )
    });
    pairs.filter(|build| !build.result.is_empty()).collect()
}

/// Returns the case directories. The variable `DOCKERFILES` filters them by name.
fn cases() -> Vec<PathBuf> {
    let only = env::var("DOCKERFILES").unwrap_or_default();
    let entries = fs::read_dir(ALL).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let is_case = |name: &String| name.starts_with(|first: char| first.is_ascii_digit());
    let mut names: Vec<String> = names
        .filter(is_case)
        .filter(|name| only.split(',').any(|text| name.contains(text)))
        .collect();
    assert!(!names.is_empty(), "no case has {only:?} in its name");
    names.sort();
    names.iter().map(|name| Path::new(ALL).join(name)).collect()
}
