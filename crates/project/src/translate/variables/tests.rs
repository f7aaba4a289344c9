use shoal_api_types::wire::{ServiceSpec, VariableChange, VariableOccurrence, VariableSpec};
use shoal_compose::load_project;
use shoal_types::object::Sensitive;

use super::*;
use crate::{
    model::{
        existing::Snapshot,
        history::History,
        step::{Step, Submission},
        variables,
    },
    plan::variables::{change::Current, set},
};

const STACK: Stack<'static> = Stack("s");
const COMPOSE: &str = r#"
x-unused: ${PW:?}
services:
  web:
    image: web:${TAG:-1}
    env_file: .env
    environment: ["URL=db://u:${PW:?}@db/${BASE:-main}", PASSED, LITERAL=written]
  db:
    image: postgres
    secrets: [pw]
secrets:
  pw: {environment: PW}
"#;
const LOCAL: &str = "PW=hunter2\nLISTED=1\nDERIVED=a${PW}z\nLITERAL=local";

fn variable(name: &str) -> Variable {
    Variable {
        id: format!("id-{name}"),
        secret_name: format!("env.{name}"),
        spec: VariableSpec {
            name: name.to_owned(),
            overrides: true,
            ..VariableSpec::default()
        },
        ..Variable::default()
    }
}

fn imported() -> Vec<Variable> {
    let mut all = ["PW", "LISTED", "DERIVED", "LITERAL"].map(variable);
    for variable in &mut all {
        (variable.spec.file, variable.spec.overrides) = (".env".to_owned(), false);
    }
    all.into()
}

/// Returns `db` and `web` as a deployment would store them.
fn deploy(
    compose: &str,
    local: Option<&str>,
    stored: &[Variable],
    old: &[Service],
) -> Result<Vec<Service>> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yaml");
    std::fs::write(&file, compose).unwrap();
    std::fs::write(file.with_file_name("stats.env"), "URL=stats").unwrap();
    if let Some(text) = local {
        std::fs::write(file.with_file_name(".env"), text).unwrap();
    }

    let mut sources = Sources::of(&file);
    sources.stored = stored.to_vec();
    let desired = convert(
        &mut load_project(&sources, Some("s"))?,
        &STACK,
        old,
        &BTreeSet::new(),
    )?;
    let service = |new: &DesiredService| Service {
        spec: Submission::new(None, new.unresolved())
            .bind(|_, name| Some(name.replace("env.", "id-"))),
        ..Service::default()
    };
    Ok(desired.services.iter().map(service).collect())
}

fn change(services: &[Service], changed: &[Variable], after: &[Variable]) -> Result<Vec<Service>> {
    let mut services = services.to_vec();
    let now = Snapshot {
        services: services.clone(),
        tasks: Vec::new(),
    };
    let changes = changed.iter().map(|v| VariableChange {
        spec: v.spec.clone(),
        ..VariableChange::default()
    });
    let current = Current {
        now,
        history: History::default(),
    };

    for step in current
        .plan(&STACK, &changes.collect::<Vec<_>>(), after)?
        .0
        .steps
    {
        if let Step::Submit(new) = step {
            let old = services
                .iter_mut()
                .find(|old| old.spec.name == new.spec.name)
                .unwrap();
            old.spec = new.spec;
        }
    }
    Ok(services)
}

fn environment(spec: &ServiceSpec) -> String {
    spec.clone().container_mut().env.join(" ")
}

fn first() -> Vec<Service> {
    deploy(COMPOSE, Some(LOCAL), &[], &[]).unwrap()
}

#[test]
fn every_change_gives_the_specs_of_a_deployment() {
    let names = ["PW", "BASE", "PASSED", "LITERAL", "LISTED", "NEW", "URL"];
    let first = first();
    for selection in 1..1 << names.len() {
        let selected = names
            .iter()
            .enumerate()
            .filter(|(bit, _)| selection & (1 << bit) != 0);
        let stored: Vec<_> = selected.map(|(_, name)| variable(name)).collect();

        let changed = change(&first, &stored, &stored).unwrap();
        assert_ne!(changed, first);
        assert_eq!(
            changed,
            deploy(COMPOSE, Some(LOCAL), &stored, &changed).unwrap()
        );
        assert_eq!(changed, change(&changed, &stored, &stored).unwrap());
    }
}

#[test]
fn an_imported_file_is_no_longer_needed() {
    let mut stored = imported();
    stored[0].copies = vec!["s_pw".to_owned()];
    let changed = change(&first(), &stored, &stored).unwrap();

    assert_eq!(changed, deploy(COMPOSE, None, &stored, &changed).unwrap());
    assert_eq!(changed[0].spec.task_template, first()[0].spec.task_template);
    assert_eq!(
        environment(&changed[1].spec),
        "DERIVED=${stored:DERIVED} LISTED=${stored:LISTED} LITERAL=written PASSED PW=${stored:PW} URL=db://u:${stored:PW}@db/main"
    );
}

#[test]
fn unsetting_restores_the_files_value_or_fails() {
    let stored = ["BASE", "PASSED", "LITERAL", "NEW"].map(variable);
    let changed = change(&first(), &stored, &stored).unwrap();
    assert_eq!(change(&changed, &stored, &[]).unwrap(), first());

    let stored = [variable("PW")];
    let changed = change(&first(), &stored, &stored).unwrap();
    assert!(!format!("{changed:?}").contains("hunter2"));
    let error = change(&changed, &stored, &[]).unwrap_err().to_string();
    assert!(error.contains("db needs a value of PW"), "{error}");
}

#[test]
fn a_missing_file_never_drops_values_silently() {
    let error = deploy(COMPOSE, None, &[variable("PW")], &first())
        .unwrap_err()
        .to_string();
    assert!(error.contains("would lose DERIVED, LISTED"), "{error}");

    let other = COMPOSE.replace(".env", "web.env");
    let error = deploy(&other, None, &imported(), &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("--from-file web.env"), "{error}");
}

#[test]
fn an_image_needs_a_deployment_and_a_plain_value() {
    let mut stored = [variable("TAG")];
    assert_eq!(change(&first(), &stored, &stored).unwrap(), first());
    let error = deploy(COMPOSE, Some(LOCAL), &stored, &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("--plain TAG"), "{error}");

    stored[0].value = Some("2".to_owned());
    assert_eq!(
        deploy(COMPOSE, Some(LOCAL), &stored, &[]).unwrap()[1]
            .spec
            .image(),
        "web:2"
    );
}

#[test]
fn a_new_variable_skips_the_database() {
    let compose = COMPOSE.replace("env_file: .env", "");
    let services = deploy(&compose, None, &["PW", "NEW"].map(variable), &[]).unwrap();

    assert_eq!(environment(&services[0].spec), "");
    assert_eq!(
        environment(&services[1].spec),
        "LITERAL=written NEW=${stored:NEW} PASSED URL=db://u:${stored:PW}@db/main"
    );
}

#[test]
fn the_shell_overrides_only_variables_that_files_name() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yaml");
    let text = "services: {web: {image: 'web:${TAG}', build: {context: ., secrets: [npm]}}}\n\
        secrets: {npm: {environment: NPM_KEY}}";
    std::fs::write(&file, text).unwrap();
    let stored = vec![variable("TAG"), variable("CI_KEY"), variable("NPM_KEY")];
    let mut sources = Sources::of(&file);
    sources.stored.clone_from(&stored);
    for overridden in &mut sources.stored {
        overridden.value = Some("shell".to_owned());
    }

    let mut loaded = load_project(&sources, Some("s")).unwrap();
    limit_overrides(&mut loaded, stored, &drop);
    let values: Vec<_> = loaded.stored().iter().map(|v| v.value.as_deref()).collect();
    assert_eq!(values, [Some("shell"), None, None]);
}

#[test]
fn storing_the_deployed_domain_needs_no_deployment() {
    let compose = "services: {web: {image: x, environment: [SITE], x-routes: ['${SITE}:80']}}";
    let deployed = deploy(compose, Some("SITE=www.a.test"), &[], &[]).unwrap();

    for (value, expected) in [
        ("www.a.test", "SITE=${stored:SITE}"),
        ("a.test", "SITE=www.a.test"),
    ] {
        let mut stored = [variable("SITE")];
        stored[0].value = Some(value.to_owned());
        let changed = change(&deployed, &stored, &stored).unwrap();
        assert_eq!(environment(&changed[0].spec), expected);
    }
}

#[test]
fn a_label_file_never_uses_an_outdated_value() {
    let compose = "services: {web: {image: x, label_file: .env}}";
    let error = deploy(compose, Some("A=${PW:-old}"), &[variable("PW")], &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("uses PW in label_file"), "{error}");
}

/// Returns what `env set` stores for one variable, which comes from `file` unless that is empty.
fn set(services: &[Service], name: &str, file: &str) -> Result<Vec<Variable>> {
    let mut given = VariableChange {
        spec: variable(name).spec,
        ..VariableChange::default()
    };
    (given.spec.file, given.spec.overrides) = (file.to_owned(), file.is_empty());
    let (changes, _) = set::changes(
        &STACK,
        &[String::new()],
        &[given],
        &[],
        services,
        BTreeMap::new(),
    )?;
    Ok(changes
        .into_iter()
        .map(|change| Variable {
            spec: change.spec,
            ..variable(name)
        })
        .collect())
}

fn environments(services: &[Service]) -> Vec<String> {
    services
        .iter()
        .map(|service| environment(&service.spec))
        .collect()
}

#[test]
fn a_value_is_not_lost_although_nothing_is_stored() {
    let file = |keys: &str| format!("services: {{web: {{image: x, {keys}}}}}");
    for keys in [
        "environment: [PW]",
        "environment: {A: 'a${PW}'}",
        "environment: {A: '${PW:-changeme}'}",
        "command: 'serve ${PW}'",
    ] {
        let recorded = deploy(&file(keys), Some("PW=1"), &[], &[]).unwrap();
        let mut migrated = recorded.clone();
        Uses::default().store(&mut migrated[0].spec);

        for old in [recorded, migrated] {
            for local in [None, Some("OTHER=1")] {
                let error = deploy(&file(keys), local, &[], &old).unwrap_err();
                assert!(error.to_string().contains("--unset PW"), "{error}");
            }
            deploy(&file(keys), Some("PW="), &[], &old).unwrap();
        }
        let never_set = deploy(&file(keys), None, &[], &[]).unwrap();
        deploy(&file(keys), None, &[], &never_set).unwrap();
    }

    let optional = file("env_file: [{path: .env, required: false}]");
    let old = deploy(&optional, Some("A=1\nB=2"), &[], &[]).unwrap();
    for (local, is_allowed) in [(None, false), (Some(""), false), (Some("A=1"), true)] {
        assert_eq!(deploy(&optional, local, &[], &old).is_ok(), is_allowed);
    }
}

#[test]
fn a_variable_gains_no_recipient_when_its_last_use_goes() {
    for (db, web, file) in [
        ("environment: [URL]", "", ""),
        ("environment: {URL: written}", "", ""),
        ("env_file: stats.env", "env_file: .env", "stats.env"),
    ] {
        let mut stored = [variable("URL")];
        stored[0].spec.file = file.to_owned();
        let compose =
            format!("services: {{db: {{image: postgres, {db}}}, web: {{image: x, {web}}}}}");
        let mut services = deploy(&compose, Some(""), &stored, &[]).unwrap();

        let edited = compose.replace(db, "");
        for compose in [&edited, &edited, &edited.replace("web", "www")] {
            services = deploy(compose, Some(""), &stored, &services).unwrap();
            assert_eq!(environments(&services), ["", ""], "{db}");
        }
    }
}

#[test]
fn a_services_env_file_and_interpolation_keep_their_own_values() {
    let compose = "services: {stats: {image: x, env_file: stats.env}, web: {image: x, environment: {URL: $URL}}}";
    let old = deploy(compose, Some("URL=shop"), &[], &[]).unwrap();
    for (file, expected) in [
        ("stats.env", ["URL=${stored:URL}", "URL=shop"]),
        ("", ["URL=stats", "URL=${stored:URL}"]),
    ] {
        let stored = set(&old, "URL", file).unwrap();
        let changed = change(&old, &stored, &stored).unwrap();
        assert_eq!(environments(&changed), expected);
        assert_eq!(
            changed,
            deploy(compose, Some("URL=shop"), &stored, &changed).unwrap()
        );
    }

    let earlier = set(&old[..1], "URL", "stats.env").unwrap();
    let error = deploy(compose, Some("URL=shop"), &earlier, &old).unwrap_err();
    assert!(error.to_string().contains("read stats.env"), "{error}");
}

#[test]
fn an_entry_that_only_shares_the_name_keeps_its_value() {
    let compose =
        "services: {web: {image: x, ports: ['${PORT}:3'], environment: {PORT: 3, PW: $OTHER}}}";
    let mut stored = [variable("PORT")];
    stored[0].value = Some("81".to_owned());
    let services = deploy(compose, Some("OTHER=o"), &stored, &[]).unwrap();

    assert_eq!(environments(&services), ["PORT=3 PW=o"]);
    assert!(
        set(&services, "PW", "")
            .unwrap_err()
            .to_string()
            .contains("set OTHER")
    );
}

#[test]
fn storing_the_running_value_replaces_no_task() {
    let compose = "services: {db: {image: x, environment: {URL: 'u:${PW}@db'}}}";
    let old = deploy(compose, Some("PW=abc"), &[], &[]).unwrap();
    for (end, is_same) in [(5, true), (4, false)] {
        let mut stored = [variable("PW")];
        let (service, key) = ("s_db".to_owned(), "URL".to_owned());
        stored[0].occurrences = vec![VariableOccurrence {
            service,
            key,
            start: 2,
            end,
        }];

        let changed = change(&old, &stored, &stored).unwrap();
        assert_eq!(
            changed[0].spec.task_template == old[0].spec.task_template,
            is_same
        );
        for running in [&old, &changed] {
            assert_eq!(changed, deploy(compose, None, &stored, running).unwrap());
        }
    }
}

#[test]
fn a_plan_lists_only_the_imported_variables_that_change() {
    let set = |name| VariableChange {
        spec: variable(name).spec,
        value: Some(Sensitive(String::new())),
        ..VariableChange::default()
    };
    let mut update = variables::Update::default();
    update.apply.changes = vec![set("SAME"), set("NEW")];
    update.undo.changes = vec![set("NEW")];

    assert_eq!(update.lines(), ["Set variable NEW"]);
}
