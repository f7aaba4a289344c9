use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;

use super::*;

/// No field has a serde default.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    user: String,
    env: Vec<String>,
    labels: BTreeMap<String, String>,
    limits: Limits,
    more: Vec<Limits>,
    cmd: Option<Vec<String>>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
struct Limits {
    soft: u32,
    hard: i64,
    enforced: bool,
}

fn config(text: &str) -> Config {
    from_slice(text.as_bytes()).unwrap()
}

fn error<T: DeserializeOwned + std::fmt::Debug>(text: &str) -> String {
    from_slice::<T>(text.as_bytes()).unwrap_err().to_string()
}

#[test]
fn field_names_match_in_any_case_and_map_keys_keep_theirs() {
    let read = config(r#"{"uSER":"app","labels":{"a":"1","A":"2"},"unknown":[1]}"#);
    assert_eq!(read.user, "app");
    assert_eq!((&*read.labels["a"], &*read.labels["A"]), ("1", "2"));
    assert_eq!(config("{\"U\u{17f}er\":\"app\"}").user, "app");
}

#[test]
fn an_exact_match_is_preferred() {
    #[derive(Deserialize)]
    struct Both {
        #[serde(rename = "ID")]
        upper: u8,
        id: u8,
    }
    let both: Both = from_slice(br#"{"id":1,"Id":2}"#).unwrap();
    assert_eq!((both.id, both.upper), (1, 2));
}

#[test]
fn null_and_absent_fields_are_zero_values() {
    let nulls = r#"{"User":null,"Env":null,"Labels":null,"Limits":{"soft":null},"Cmd":null}"#;
    for text in ["null", "{}", nulls] {
        assert_eq!(config(text), Config::default());
    }
    let read = config(r#"{"Env":[null],"Labels":{"a":null},"More":[null,{"hard":-1}],"Cmd":[]}"#);
    assert_eq!(read.env, [""]);
    assert_eq!(read.labels["a"], "");
    assert_eq!((read.more[0].hard, read.more[1].hard), (0, -1));
    assert_eq!(read.cmd, Some(Vec::new()), "empty is not absent");
}

#[test]
fn serde_defaults_are_kept_and_enums_stay_required() {
    #[derive(Debug, Deserialize)]
    enum Action {
        Allow,
    }
    #[derive(Debug, Deserialize)]
    struct Rule {
        action: Action,
        #[serde(default = "seven")]
        errno: u8,
    }
    fn seven() -> u8 {
        7
    }
    let rule: Rule = from_slice(br#"{"action":"Allow","errno":null}"#).unwrap();
    assert!(matches!((rule.action, rule.errno), (Action::Allow, 7)));
    assert_eq!(
        error::<Vec<Rule>>("[{}]"),
        "invalid JSON: [0].action: a value is required"
    );
}

#[test]
fn the_last_duplicate_wins_and_objects_merge() {
    assert_eq!(config(r#"{"user":"a","User":"b"}"#).user, "b");
    assert_eq!(config(r#"{"User":"a","user":"b"}"#).user, "b");
    assert_eq!(config(r#"{"User":"a","User":null}"#).user, "a");
    assert_eq!(config(r#"{"Env":["a","b"],"Env":["c"]}"#).env, ["c"]);
    assert!(config(r#"{"Env":["a"],"Env":null}"#).env.is_empty());
    let read = config(r#"{"Limits":{"soft":1,"hard":2},"limits":{"HARD":3}}"#);
    assert_eq!((read.limits.soft, read.limits.hard), (1, 3));
}

#[test]
fn errors_name_the_field() {
    assert_eq!(
        error::<Config>(r#"{"more":[{},{"SOFT":"x"}]}"#),
        r#"invalid JSON: More[1].soft: invalid type: string "x", expected u32"#
    );
    assert_eq!(
        error::<Config>("[]"),
        "invalid JSON: .: invalid type: sequence, expected an object"
    );
}

#[test]
fn a_text_holds_exactly_one_document() {
    assert!(matches!(Document::parse(b"{} x"), Err(ReadError::Trailing)));
    for text in ["", "{", &"[".repeat(100_000)] {
        let parsed = Document::parse(text.as_bytes());
        assert!(matches!(parsed, Err(ReadError::Syntax(_))));
    }
    let text: String = from_slice(b" \"a\xffb\"\n").unwrap();
    assert_eq!(text, "a\u{fffd}b");
}

#[test]
fn the_canonical_form_respells_known_keys_and_keeps_the_others() {
    const STEP: Schema = Schema {
        fields: &["User", "Labels"],
        nested: &[],
    };
    const ALL: Schema = Schema {
        fields: &[],
        nested: &[("steps", STEP)],
    };
    let text = br#"{"Steps":[{"User":"a","user":"b","labels":{"user":null},"X":1}],"Other":null}"#;
    assert_eq!(
        Document::parse(text).unwrap().canonical(&ALL),
        json!({"steps": [{"User": "b", "Labels": {"user": null}, "X": 1}], "Other": null})
    );
}
