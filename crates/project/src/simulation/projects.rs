//! Translates the projects that `tests/cluster/differential` compares with Compose.

use std::{env, fs, path::Path, process::Command};

use serde_json::Value;

use super::cluster::{Cluster, Planned};
use crate::{
    model::{
        options::Options,
        places::prefix_of,
        step::{Reason, Step},
    },
    platform,
};

const DIRECTORY: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/cluster/differential/projects"
);

/// Writes the files of the project's release `version`. Owners are left out, because they need root.
fn write(directory: &Path, case: &str, version: u32) {
    let mut compose = fs::read_to_string(format!("{DIRECTORY}/prelude.yaml")).unwrap();
    let mut script = "umask 022; chown() { :; }; install() { mkdir data; }".to_owned();
    for line in case
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        match line.split_once(' ') {
            Some(("@both", command)) => script += &format!("\n{command}"),
            Some(("@first", command)) if version == 1 => script += &format!("\n{command}"),
            _ if line.starts_with('@') => {}
            _ => compose += &format!("{line}\n"),
        }
    }

    fs::create_dir_all(directory).unwrap();
    fs::write(
        directory.join("compose.yaml"),
        compose.replace("${PWD}", ".").replace("$PWD", "."),
    )
    .unwrap();
    script += "\nprintf 'V=%s\\nCOMPOSE_PROFILES=v%s\\nREGISTRY=registry.test\\n' $V $V >>.env";
    let status = Command::new("sh")
        .args(["-ec", &script])
        .env("V", version.to_string())
        .current_dir(directory)
        .status();
    assert!(status.unwrap().success(), "{script}");
}

fn drop_empty_fields(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.values_mut().for_each(drop_empty_fields);
        fields.retain(|_, field| {
            !field.is_null() && field.as_object().is_none_or(|inner| !inner.is_empty())
        });
    }
}

fn describe(planned: &Planned) -> String {
    let specs = planned.desired.services.iter().map(|service| {
        let mut spec = serde_json::json!(service.unresolved());
        drop_empty_fields(&mut spec);
        spec.sort_all_objects();
        spec.to_string()
    });
    specs
        .chain(planned.notes.clone())
        .map(|line| line + "\n")
        .collect()
}

/// Deploys the project three times, and returns its first translation.
fn check(directory: &Path, name: &str, case: &str, hazardous: &mut Vec<String>) -> String {
    let (mut cluster, file) = (Cluster::default(), directory.join("compose.yaml"));
    let options = Options {
        prunes: true,
        ..Options::default()
    };
    write(directory, case, 1);
    cluster.build = 1;
    let first = match cluster.plan(&file, name, &options) {
        Ok(first) => first,
        Err(error) => return format!("refused: {error}\n"),
    };
    cluster.deploy(&first);
    // Any image may declare a volume.
    for service in cluster.stack.services.clone() {
        cluster.fill(&format!("{}1.1", prefix_of(&service).unwrap()));
    }

    let mut again = cluster.plan(&file, name, &options).unwrap().plan;
    again
        .steps
        .retain(|step| !matches!(step, Step::Submit(new) if new.reason == Reason::Rerun));
    assert_eq!(again.lines(), [""; 0], "{name}");

    write(directory, case, 2);
    cluster.build = 2;
    let hazards = cluster.plan(&file, name, &options).expect(name).hazards;
    hazardous.extend(hazards.into_iter().map(|hazard| hazard.id));
    describe(&first)
}

#[test]
fn each_project_has_the_recorded_specs_and_its_routine_release_has_no_hazard() {
    let root = tempfile::tempdir().unwrap();
    let (user, group) = platform::file_owner(&root.path().metadata().unwrap());

    let mut hazardous = Vec::new();
    for table in ["files", "lifecycle", "networks", "volumes"] {
        let cases = format!(
            "\n{}",
            fs::read_to_string(format!("{DIRECTORY}/cases/{table}.txt")).unwrap()
        );
        let mut text = String::new();
        for (name, case) in cases
            .split("\n== ")
            .skip(1)
            .filter_map(|case| case.split_once('\n'))
        {
            text += &format!(
                "== {name}\n{}",
                check(&root.path().join(name), name, case, &mut hazardous)
            );
        }
        let text = text
            .replace(root.path().to_str().unwrap(), "")
            .replace(&format!(r#""UID":"{user}""#), r#""UID":"0""#)
            .replace(&format!(r#""GID":"{group}""#), r#""GID":"0""#);

        let path = format!("{DIRECTORY}/translated/{table}.txt");
        if env::var_os("SHOAL_UPDATE_SPECS").is_some() {
            fs::write(&path, &text).unwrap();
        }
        let recorded = fs::read_to_string(&path).unwrap();
        for (new, old) in text.split('\n').zip(recorded.split('\n')) {
            assert_eq!(new, old, "set SHOAL_UPDATE_SPECS=1 to update {path}");
        }
    }

    // These releases replace a volume on purpose, or add a replica. Here, every service has data in
    // an anonymous volume.
    let subjects = hazardous.iter().filter_map(|id| id.split('.').next());
    assert_eq!(
        subjects.collect::<Vec<_>>(),
        [
            "detach:volume-scaled-up_web",
            "detach:volume-replaced_data1",
            "detach:anonymous-volume-scaled-up_web"
        ]
    );
}
