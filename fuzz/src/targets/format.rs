//! The Go templates of `--format`.

#[path = "../../../crates/commands/src/template/mod.rs"]
mod parser;

use serde_json::json;

use self::parser::{Limits, Missing, Scope, Template};

/// A template needs seconds to reach the default limits.
const LIMITS: Limits = Limits {
    bytes: 4096,
    iterations: 50,
};

pub fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let Ok(template) = Template::parse(&text) else {
        return;
    };
    let data = json!({
        "ID": "é <b>", "Delay": -3, "Ratio": 0.5, "Data": "YWJj", "Env": null,
        "Labels": {"a": "1"}, "List": ["x", true, {"Port": u64::MAX}],
    });
    let scope = Scope {
        labels: data["Labels"].as_object(),
        missing: [Missing::NoValue, Missing::Typed, Missing::Error][input.len() % 3],
        header: input.len().is_multiple_of(5),
        ..Scope::default()
    };

    let Ok(output) = template.execute_within(&data, scope, LIMITS) else {
        return;
    };
    assert!(output.len() <= LIMITS.bytes);
    assert!(text.contains("{{") || output == text);

    // This can exceed a limit, and `define` is allowed only at the top level.
    let nested = Template::parse(&["{{if true}}", &text, ".{{end}}"].concat());
    if let Ok(nested) = nested.and_then(|nested| nested.execute_within(&data, scope, LIMITS)) {
        assert_eq!(nested, output + ".");
    }
}
