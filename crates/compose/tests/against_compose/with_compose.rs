//! Each project is resolved twice: by Shoal from its files, and by Compose into one file, which
//! Shoal then reads. Compose has made that file explicit, so the two results must be the same.
//!
//! `SHOAL_COMPOSE_SEEDS=100..2100` selects other projects than those of CI.

use std::{env, fs, ops::Range, process::Command};

use serde_json::Value;
use shoal_compose::{Sources, load_project};

use crate::{
    canonical::{canonical, differences},
    generate::{Generated, project},
};

fn seeds() -> Range<u64> {
    let text = env::var("SHOAL_COMPOSE_SEEDS").unwrap_or_else(|_| "0..40".to_owned());
    let (first, end) = text.split_once("..").expect("a range such as 0..40");
    first.parse().expect("a number")..end.parse().expect("a number")
}

/// Returns the project's name and content, or the error.
fn by_shoal(sources: &Sources) -> Result<(String, Value), String> {
    let loaded = load_project(sources, None).map_err(|error| error.to_string())?;
    loaded.report.check().map_err(|error| error.to_string())?;
    Ok((loaded.name.clone(), canonical(&loaded)))
}

fn by_compose(generated: &Generated) -> Result<(String, Value), String> {
    let mut command = Command::new(env::var_os("SHOAL_TEST_COMPOSE").expect("set by tests/run.sh"));
    for file in &generated.files {
        command.args(["--file", file]);
    }
    for profile in &generated.profiles {
        command.args(["--profile", profile]);
    }
    let output = command.arg("config").output().expect("Compose runs");
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }

    // No `.env` may lie beside it.
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let resolved = scratch.path().join("resolved.yaml");
    fs::write(&resolved, output.stdout).expect("the directory is writable");
    by_shoal(&Sources::of(&resolved).with_all_profiles())
        .map_err(|error| panic!("Shoal refuses the output of Compose: {error}"))
}

/// Changes each file in a way that editors do. Compose gets the clean files.
fn save_as_people_do(generated: &Generated, seed: u64) {
    for (index, path) in generated.written.iter().enumerate() {
        let text = fs::read_to_string(path).expect("the file was written");
        let changed = match (seed + index as u64) % 5 {
            0 => text.replace('\n', "\r\n"),
            1 => format!("\u{feff}{text}"),
            2 => text.replace('\n', "  \n"),
            3 => text.trim_end().to_owned(),
            _ => format!("\u{feff}{}", text.trim_end().replace('\n', " \r\n")),
        };
        fs::write(path, changed).expect("the file is writable");
    }
}

#[test]
#[ignore = "needs Compose"]
fn generated_projects_mean_what_they_mean_to_compose() {
    let (mut failures, mut compared) = (Vec::new(), 0);
    for seed in seeds() {
        let scratch = tempfile::tempdir().unwrap();
        let generated = project(seed, &scratch.path().join("shop"));
        let mut sources = Sources::files(generated.files.clone());
        sources.profile.clone_from(&generated.profiles);

        let (expected, found) = (by_compose(&generated), by_shoal(&sources));
        let problems = match (&expected, &found) {
            (Ok(expected), Ok(found)) if expected.0 != found.0 => {
                vec![format!("the name is {}, not {}", found.0, expected.0)]
            }
            (Ok(expected), Ok(found)) => {
                compared += 1;
                differences("", &expected.1, &found.1)
            }
            (Ok(_), Err(error)) => vec![format!("only Shoal refuses it: {error}")],
            // Shoal may accept more, such as a dependency on an inactive service.
            (Err(error), _) => {
                eprintln!("seed {seed}: Compose refuses it: {}", error.trim());
                Vec::new()
            }
        };
        failures.extend(
            problems
                .iter()
                .map(|problem| format!("seed {seed}: {problem}")),
        );

        save_as_people_do(&generated, seed);
        if by_shoal(&sources) != found {
            failures.push(format!(
                "seed {seed}: the way its files are saved changes the project"
            ));
        }
    }

    eprintln!("compared {compared} projects");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(
        compared * 2 > seeds().count(),
        "Compose refuses most projects"
    );
}
