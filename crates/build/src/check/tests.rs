use super::*;
use crate::limits::WARNINGS_MAX;

/// The warnings as people see them. Images set `PATH` and `HOME`.
fn found(text: &str) -> Vec<String> {
    let variables = |_: &str| Some(["PATH", "HOME"].map(str::to_owned).into());
    let checked = check(text, &BTreeMap::new(), &variables).unwrap();
    checked.warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn a_usual_file_has_no_warnings() {
    let text = "ARG TAG=1\nFROM --platform=$BUILDPLATFORM go:$TAG AS build\nARG TARGETARCH\nENV PATH=/x:$PATH A=1\nWORKDIR /src\nWORKDIR sub\nCOPY . .\nRUN \\\n  # why\n  make $NONE\nFROM build\nCOPY --from=build ${B:-/out} $A /bin/\nSHELL [\"/bin/bash\", \"-c\"]\nCMD run\n";
    assert_eq!(found(text), Vec::<String>::new());
}

#[test]
fn each_rule_is_told_with_its_line() {
    for (text, expected) in [
        (
            "FROM a as b",
            "FromAsCasing: 'as' and 'FROM' keywords' casing do not match (line 1)",
        ),
        (
            "FROM a AS Build",
            "StageNameCasing: Stage name 'Build' should be lowercase (line 1)",
        ),
        (
            "FROM a\nrun b\nRUN c",
            "ConsistentInstructionCasing: Command 'run' should match the case of the command majority (uppercase) (line 2)",
        ),
        (
            "FROM a\nRUN b \\\n\n c",
            "NoEmptyContinuation: Empty continuation line (line 4)",
        ),
        (
            "FROM a AS b\nFROM a AS b",
            "DuplicateStageName: Duplicate stage name \"b\", stage names should be unique (line 2)",
        ),
        (
            "FROM a AS context",
            "ReservedStageName: Stage name should not use the same name as reserved stage \"context\" (line 1)",
        ),
        (
            "FROM a\nCMD b c",
            "JSONArgsRecommended: JSON arguments recommended for CMD to prevent unintended behavior related to OS signals (line 2)",
        ),
        (
            "FROM a\nMAINTAINER me",
            "MaintainerDeprecated: LABEL org.opencontainers.image.authors should be used instead of MAINTAINER (line 2)",
        ),
        (
            "ARG VERSION=1\nFROM a:1$VERSOIN",
            "UndefinedArgInFrom: FROM argument 'VERSOIN' is not declared (did you mean VERSION?) (line 2)",
        ),
        (
            "ARG TAG\nFROM a:$TAG",
            "InvalidDefaultArgInFrom: Default value for ARG a:$TAG results in empty or invalid base image name (line 2)",
        ),
        (
            "FROM --platform=linux/amd64 a AS x",
            "FromPlatformFlagConstDisallowed: FROM --platform flag should not use constant value \"linux/amd64\" (line 1)",
        ),
        (
            "FROM --platform=$TARGETPLATFORM a",
            "RedundantTargetPlatform: Setting platform to predefined $TARGETPLATFORM in FROM is redundant as this is the default behavior (line 1)",
        ),
        (
            "FROM a\nWORKDIR b",
            "WorkdirRelativePath: Relative workdir \"b\" can have unexpected results if the base image changes (line 2)",
        ),
        (
            "FROM a\nCOPY $HOMEE /b",
            "UndefinedVar: Usage of undefined variable '$HOMEE' (did you mean $HOME?) (line 2)",
        ),
        (
            "FROM a\nENTRYPOINT [\"b\"]\nENTRYPOINT [\"c\"]",
            "MultipleInstructionsDisallowed: Multiple ENTRYPOINT instructions should not be used in the same stage because only the last one will be used (line 2)",
        ),
        (
            "FROM a\nENV b c",
            "LegacyKeyValueFormat: \"ENV key=value\" should be used instead of legacy \"ENV key value\" format (line 2)",
        ),
        (
            "FROM a\nARG API_TOKEN\nENV PUBLIC_KEY=b",
            "SecretsUsedInArgOrEnv: Do not use ARG or ENV instructions for sensitive data (ARG \"API_TOKEN\") (line 2)",
        ),
    ] {
        assert_eq!(found(text), [expected], "{text}");
    }
}

#[test]
fn variables_of_an_unknown_image_may_be_anything() {
    let text = "FROM a\nWORKDIR $APP\n";
    let checked = check(text, &BTreeMap::new(), &|_| None).unwrap();
    assert_eq!(checked.warnings, []);
}

#[test]
fn what_is_not_to_be_checked_is_not() {
    let file = |args: &str| format!("# check={args}\nFROM a AS B\nCMD c\n");
    let rules = |text: &str, args: &[(&str, &str)]| {
        let args = args.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        let checked = check(text, &args.collect(), &|_| None).unwrap();
        let names = checked.warnings.iter().map(|found| found.rule.name);
        (names.collect::<Vec<_>>(), checked.refusal())
    };
    let (left, refusal) = rules(&file("skip=StageNameCasing;error=true"), &[]);
    assert_eq!(left, ["JSONArgsRecommended"]);
    let text = "lint violation found for rules: JSONArgsRecommended";
    assert_eq!(refusal.as_deref(), Some(text));
    assert_eq!(rules(&file("skip=all"), &[]), (vec![], None));
    let (left, refusal) = rules(&file("skip=all"), &[(ARGUMENT, "error=false")]);
    assert_eq!((left.len(), refusal), (2, None));
    assert!(check(&file("jump=all"), &BTreeMap::new(), &|_| None).is_err());
}

#[test]
fn warnings_are_explained_with_their_lines() {
    let text = "FROM a\nUSER b\nUSER c\nCMD d\n";
    let checked = check(text, &BTreeMap::new(), &|_| None).unwrap();
    let expected = "WARNING: JSONArgsRecommended - https://docs.docker.com/go/dockerfile/rule/json-args-recommended/
JSON arguments recommended for CMD to prevent unintended behavior related to OS signals
Dockerfile:4
--------------------
   2 |     USER b
   3 |     USER c
   4 | >>> CMD d
--------------------

Check complete, 1 warning has been found!
";
    assert_eq!(checked.explained("Dockerfile", text), expected);
}

#[test]
fn a_rule_is_reported_a_limited_number_of_times() {
    let text = format!("FROM a\n{}MAINTAINER b\n", "LABEL a=$none\n".repeat(500));
    let warnings = found(&text);
    assert_eq!(warnings.len(), WARNINGS_MAX + 1);
    assert!(warnings[WARNINGS_MAX].starts_with("MaintainerDeprecated"));
}
