use proptest::prelude::*;

use super::*;

fn steps(text: &str) -> Vec<Kind> {
    let file = Dockerfile::parse(&format!("FROM x\n{text}")).unwrap();
    let steps = file.stages.into_iter().next().unwrap().steps;
    steps.into_iter().map(|step| step.kind).collect()
}

fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
    list.iter()
        .map(|(a, b)| ((*a).to_owned(), (*b).to_owned()))
        .collect()
}

#[test]
fn stages_have_names_and_steps() {
    let text = "ARG v=1 w\nFROM --platform=$BUILDPLATFORM go:$v AS Build\nRUN x\nFROM scratch\nCOPY --from=build /a /b /c/\n";
    let file = Dockerfile::parse(text).unwrap();
    let args = vec![
        ("v".to_owned(), Some("1".to_owned())),
        ("w".to_owned(), None),
    ];
    assert_eq!(file.globals[0].kind, Kind::Arg(args));
    let [build, last] = &file.stages[..] else {
        panic!("{file:?}")
    };
    assert_eq!(build.name.as_deref(), Some("build"));
    assert_eq!(build.image, "go:$v");
    assert_eq!(build.platform.as_deref(), Some("$BUILDPLATFORM"));
    let Kind::Copy(copy) = &last.steps[0].kind else {
        panic!("{last:?}")
    };
    assert_eq!(copy.from.as_deref(), Some("build"));
    assert_eq!(
        (&copy.sources[..], copy.target.as_str()),
        (&["/a".to_owned(), "/b".to_owned()][..], "/c/")
    );
    assert_eq!(last.steps[0].source, "COPY --from=build /a /b /c/");
    assert_eq!(last.steps[0].lines, Lines { first: 5, last: 5 });
}

#[test]
fn commands_have_two_forms() {
    let exec =
        |words: &[&str]| Command::Exec(words.iter().map(|word| (*word).to_owned()).collect());
    let shell = |line: &str| Command::Shell(line.to_owned());
    let found = steps("CMD [\"a\", \"b c\"]\nENTRYPOINT ['a']\nCMD echo \"x\"");
    let expected = [
        Kind::Cmd(exec(&["a", "b c"])),
        Kind::Entrypoint(shell("['a']")),
        Kind::Cmd(shell("echo \"x\"")),
    ];
    assert_eq!(found, expected);
}

#[test]
fn names_and_values_are_read_in_both_forms() {
    let found = steps("ENV a=1 b=\"x y\" c=d\\ e\nENV a  b  c\nLABEL \"x.y\"=z");
    let expected = [
        Kind::Env(pairs(&[("a", "1"), ("b", "\"x y\""), ("c", "d\\ e")])),
        Kind::Env(pairs(&[("a", "b  c")])),
        Kind::Label(pairs(&[("\"x.y\"", "z")])),
    ];
    assert_eq!(found, expected);
}

#[test]
fn mounts_are_read() {
    let found = steps(
        "RUN --mount=type=cache,target=/c,sharing=locked,id=x --mount=type=secret,id=s,mode=0400 make",
    );
    let Kind::Run(run) = &found[0] else {
        panic!("{found:?}")
    };
    assert_eq!(run.command, Command::Shell("make".to_owned()));
    assert_eq!(run.mounts[0].kind, MountKind::Cache(Sharing::Locked));
    assert_eq!(
        (run.mounts[1].id.as_str(), run.mounts[1].mode),
        ("s", Some(0o400))
    );
}

#[test]
fn errors_name_the_line() {
    for (text, expected) in [
        ("", "file with no instructions"),
        ("# x\n", "file with no instructions"),
        (
            "RUN x",
            "dockerfile parse error on line 1: no build stage in current context: FROM is missing",
        ),
        (
            "FROM a\n\nFOO b",
            "dockerfile parse error on line 3: unknown instruction: FOO",
        ),
        (
            "FROM a\nRNU b",
            "dockerfile parse error on line 2: unknown instruction: RNU (did you mean RUN?)",
        ),
        (
            "FROM a b",
            "dockerfile parse error on line 1: FROM requires either one or three arguments",
        ),
        (
            "FROM a AS 1",
            "dockerfile parse error on line 1: invalid name for build stage: \"1\", name can't start with a number or contain symbols",
        ),
        (
            "FROM a\nCOPY b",
            "dockerfile parse error on line 2: COPY requires at least two arguments, but only one was provided. Destination could not be determined",
        ),
        (
            "FROM a\nCOPY --x=1 b c",
            "dockerfile parse error on line 2: unknown flag: --x",
        ),
        (
            "FROM a\nCOPY --chwon=1 b c",
            "dockerfile parse error on line 2: unknown flag: --chwon (did you mean chown?)",
        ),
        (
            "FROM a\nCOPY --from b c",
            "dockerfile parse error on line 2: missing a value on flag: --from",
        ),
        (
            "FROM a\nENV b",
            "dockerfile parse error on line 2: ENV must have two arguments",
        ),
        (
            "FROM a\nSHELL sh",
            "dockerfile parse error on line 2: SHELL requires the arguments to be in JSON form",
        ),
        (
            "FROM a\nONBUILD FROM b",
            "dockerfile parse error on line 2: FROM isn't allowed as an ONBUILD trigger",
        ),
        (
            "FROM a\nONBUILD COPY b",
            "dockerfile parse error on line 2: COPY requires at least two arguments, but only one was provided. Destination could not be determined",
        ),
        (
            "FROM a\nRUN --mount=type=cache x",
            "dockerfile parse error on line 2: invalid mount config: target is required",
        ),
        (
            "FROM a\nRUN --security=insecure x",
            "dockerfile parse error on line 2: --security=insecure is not supported by shoal: steps always run in a sandbox",
        ),
    ] {
        assert_eq!(
            Dockerfile::parse(text).unwrap_err().to_string(),
            expected,
            "{text}"
        );
    }
    let error = Dockerfile::parse("# syntax=me/mine\nFROM a").unwrap_err();
    assert!(
        error
            .to_string()
            .contains("line 1: the custom Dockerfile frontend me/mine"),
        "{error}"
    );
    Dockerfile::parse("# syntax=docker.io/docker/dockerfile:1.7-labs\nFROM a").unwrap();
    Dockerfile::parse("# syntax=corp.example/tools/dockerfile:1\nFROM a").unwrap();
}

#[test]
fn mounts_are_csv_in_any_case() {
    let found = steps(
        r#"RUN --mount='Type=CACHE,"target=/a,""b""",sharing=Locked' --mount=type=ssh,required=True x"#,
    );
    let Kind::Run(run) = &found[0] else {
        panic!("{found:?}")
    };
    assert_eq!(run.mounts[0].kind, MountKind::Cache(Sharing::Locked));
    assert_eq!(run.mounts[0].target, "/a,\"b\"");
    assert!(run.mounts[1].required);
    assert!(Dockerfile::parse("FROM a\nRUN --mount='\"target=/a' x").is_err());
}

#[test]
fn oversized_files_are_refused_with_their_limit() {
    for (text, expected) in [
        ("FROM a\n".repeat(1000), "stages: the limit is 1000"),
        ("ARG a\n".repeat(10_000), "instructions: the limit is 10000"),
        (format!("ENV a={}", "b".repeat(2 << 20)), "limit of 2 MiB"),
        (format!("COPY {}/", "a ".repeat(1001)), "sources: the limit"),
        (
            format!("RUN {}", "<<a ".repeat(1001)),
            "here-documents: the limit",
        ),
        (
            format!("RUN {}x", "--mount=target=/a ".repeat(1001)),
            "--mount flags: the limit",
        ),
        ("onbuild ".repeat(50_000), "Chaining ONBUILD"),
        ("onbuild \u{feff}".repeat(10_000), "Chaining ONBUILD"),
    ] {
        let error = Dockerfile::parse(&format!("FROM a\n{text}")).unwrap_err();
        assert!(error.problem.contains(expected), "{error}");
    }
}

proptest! {
    #[test]
    fn no_text_makes_it_panic(
        lines in proptest::collection::vec("(FROM|RUN|COPY|ENV|ARG|LABEL|HEALTHCHECK|ONBUILD|VOLUME|#)?[ a<E\"'=\\\\\\[\\],-]{0,16}", 0..8),
    ) {
        let _ = Dockerfile::parse(&lines.join("\n"));
    }
}
