use shoal_raft_store::Command;
use shoal_types::{
    Timestamp, Version,
    spec::{FileReference, ServiceMode},
};

use super::*;
use crate::testing;

fn apply(state: &mut State, changes: Vec<Change>) {
    let (version, at) = (Version(state.version().0 + 1), Timestamp::EPOCH);
    state.apply(version, &Command { at, changes }).unwrap();
}

fn cluster() -> State {
    let mut state = State::default();
    apply(&mut state, testing::cluster_changes());
    state
}

fn settings(is_token: bool) -> Variable {
    Variable {
        name: "A".to_owned(),
        confined: is_token.then(Vec::new),
        ..Variable::default()
    }
}

fn set(value: &str) -> Action {
    Action::Set(Sensitive(value.to_owned()))
}

fn request(
    state: &State,
    stack: &str,
    variable: Variable,
    action: Action,
) -> Result<Decision, ControlError> {
    let id = SecretId::from_random([u8::try_from(state.version().0).unwrap(); 17]);
    decide(state, stack, vec![(variable, action)], &mut || id)
}

fn change(state: &mut State, variable: Variable, action: Action) -> Option<Secret> {
    let changes = request(state, "shop", variable, action).unwrap().changes;
    if !changes.is_empty() {
        apply(state, changes);
    }
    current(state, "shop").pop()
}

#[test]
fn only_another_value_gets_another_secret() {
    let mut state = cluster();
    let first = change(&mut state, settings(false), set("")).unwrap();

    assert_eq!(change(&mut state, settings(true), set("")).unwrap(), first);
    assert_ne!(
        change(&mut state, settings(false), set("2")).unwrap().id,
        first.id
    );
    assert_eq!(change(&mut state, settings(false), Action::Unset), None);
}

#[test]
fn restoring_neither_reveals_approves_nor_moves_a_value() {
    let mut state = cluster();
    let first = change(&mut state, settings(true), set("1")).unwrap();
    change(&mut state, settings(false), set("2"));
    assert!(request(&state, "blog", settings(false), Action::Restore(first.id)).is_err());

    let plain = Variable {
        is_plain: true,
        ..settings(false)
    };
    let restored = change(&mut state, plain, Action::Restore(first.id)).unwrap();
    assert_eq!(
        (restored.id, restored.extensions),
        (first.id, first.extensions)
    );
}

#[test]
fn a_tokens_value_stays_out_of_privileged_services() {
    let mut state = cluster();
    let secret = change(&mut state, settings(true), set("1")).unwrap();
    let mut spec = testing::service_spec("shop_web", ServiceMode::Global);
    spec.labels.clone_from(&secret.labels);
    spec.task.container.secrets.push(FileReference {
        id: secret.id,
        name: secret.name,
        target: variable::target("A"),
        uid: String::new(),
        gid: String::new(),
        mode: 0,
    });
    validate(&state, None, &spec).unwrap();

    spec.task.host_network = true;
    assert!(validate(&state, None, &spec).is_err());
    change(&mut state, settings(false), set("1"));
    validate(&state, None, &spec).unwrap();

    let (id, spec) = (testing::service_id(1), Box::new(spec));
    apply(&mut state, vec![Change::CreateService { id, spec }]);
    let decision = request(&state, "shop", settings(true), Action::Unset).unwrap();
    let token = Confinement {
        stack: "shop",
        allow: &[],
    };
    assert!(decision.authorize(&state, token).is_err());
}

#[test]
fn invalid_values_are_refused_without_being_quoted() {
    for value in ["hunter2\0".to_owned(), "hunter2".repeat(MAX_VALUE)] {
        let error = request(&cluster(), "shop", settings(false), set(&value)).unwrap_err();
        assert!(!error.to_string().contains("hunter2"));
    }
}

#[test]
fn a_preview_inherits_the_variable_of_the_closest_pattern() {
    let mut state = cluster();
    for stack in ["pr-*", "pr-blog-*", "pr-2"] {
        let decision = request(&state, stack, settings(false), set(stack)).unwrap();
        apply(&mut state, decision.changes);
    }

    for (stack, expected) in [
        ("pr-1", "pr-*"),
        ("pr-2", "pr-2"),
        ("pr-blog-1", "pr-blog-*"),
        ("production", ""),
        ("pr-1_x", ""),
    ] {
        let all = with_inherited(&state, stack, current(&state, stack));
        let values: String = all
            .iter()
            .filter_map(|secret| variable::value(&secret.body))
            .collect();
        assert_eq!(values, expected);
    }
}

#[test]
fn only_one_of_two_concurrent_first_values_is_stored() {
    let (mut state, variable) = (cluster(), settings(false));
    assert!(!has_other_value(&state, "shop", &variable, "late"));
    let requests = vec![(variable.clone(), set("late"))];
    let late = decide(&state, "shop", requests, &mut || {
        SecretId::from_random([99; 17])
    });

    change(&mut state, variable.clone(), set("early"));

    assert!(has_other_value(&state, "shop", &variable, "late"));
    assert!(!has_other_value(&state, "shop", &variable, "early"));
    let (at, changes) = (Timestamp::EPOCH, late.unwrap().changes);
    assert!(state.apply(Version(9), &Command { at, changes }).is_err());
}

#[test]
fn no_other_secret_can_stand_for_a_variable() {
    let mut state = cluster();
    let stored = change(&mut state, settings(false), set("1")).unwrap();
    let ordinary = SecretId::from_random([200; 17]);
    let secret = Secret::new(ordinary, "shop_own", variable::content("2"));
    apply(&mut state, vec![Change::create_named(secret)]);

    for (id, name, is_valid) in [
        (stored.id, "A", true),
        (stored.id, "B", false),
        (ordinary, "A", false),
    ] {
        let mut spec = testing::service_spec("shop_web", ServiceMode::Global);
        spec.task.container.secrets.push(FileReference {
            id,
            name: stored.name.clone(),
            target: variable::target(name),
            uid: String::new(),
            gid: String::new(),
            mode: 0,
        });
        assert_eq!(validate(&state, None, &spec).is_ok(), is_valid);
    }
}

/// A deployment without the project's files does not know their content, so its client cannot mask it.
#[test]
fn the_secret_files_of_a_stack_are_masked() {
    let mut state = cluster();
    let content = shoal_types::object::File::new("hunter22\n");
    let mut secret = Secret::new(SecretId::from_random([1; 17]), "shop_password", content);
    secret
        .labels
        .insert(STACK_LABEL.to_owned(), "shop".to_owned());
    apply(&mut state, vec![Change::create_named(secret)]);

    for (stack, expected) in [
        ("shop", "login with ******"),
        ("blog", "login with hunter22"),
    ] {
        let mut text = "login with hunter22".to_owned();
        mask(&state, stack, [&mut text]);
        assert_eq!(text, expected);
    }
}
