//! Compares the expansion of generated Compose files and env files with Docker Compose's.
//!
//! `SHOAL_SEEDS` sets the number of projects, and `SHOAL_COMPOSE` selects another Compose binary.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use cluster_tests::binary;
use rand::{prelude::*, rngs::StdRng};
use serde_json::{Value, json};

use crate::clients::python_sdk::environment;

/// `V0` is defined in several files, and `SET` also in the shell.
const NAMES: &str = "SET|EMPTY|UNSET|DOT|INLINE|V0|V1|V2";
const TEXTS: &str = r#"a|é| |/|:|-|+|?|=|x#|.'|$$|$1|$.|$$SET|$${SET}|{id}|(u={u})|{"a":{"b":1}}"#;
/// These often make a value invalid, so each project gets only one value with them.
const STRAY: &str =
    "{|}|{}|{{.N}}|$|${|${}|${1}|${SET|${SET:}|${SET:-|${UNSET-|${UNSET?x}|${EMPTY:?}";
const ESCAPES: &str = r"\n|\t|\a|\b|\c|\f|\v|\\|\$SET|\0101|\012|\x";
const VALUES_PER_FILE: usize = 25;

fn pick(random: &mut StdRng, choices: &'static str) -> &'static str {
    choices.split('|').choose(random).unwrap()
}

fn template(random: &mut StdRng, depth: u32, extra: &'static str) -> String {
    let mut text = String::new();
    for _ in 0..random.random_range(0..4) {
        let name = pick(random, NAMES);
        let part = match random.random_range(0..9) {
            0 => format!("${name}"),
            1 => format!("${{{name}}}"),
            2..=4 if depth > 0 => {
                let operator = pick(random, "-|:-|+|:+");
                format!(
                    "${{{name}{operator}{}}}",
                    template(random, depth - 1, extra)
                )
            }
            5 if depth > 0 => format!("${{SET:?{}}}", template(random, depth - 1, extra)),
            6 | 7 => pick(random, extra).to_owned(),
            _ => pick(random, TEXTS).to_owned(),
        };
        text.push_str(&part);
    }
    text
}

fn env_file(random: &mut StdRng, prefix: &str) -> String {
    let mut lines = Vec::new();
    for index in 0..VALUES_PER_FILE {
        if random.random_ratio(1, 10) {
            lines.push(format!("{}={prefix}{index}\n", pick(random, NAMES)));
        }

        let text = template(random, 2, TEXTS);
        let value = match random.random_range(0..4) {
            0 => format!("'{}'", text.replace('\'', "\\'")),
            1 => format!("\"{}{}\"", text.replace('"', "\\\""), pick(random, ESCAPES)),
            _ => format!("{}{text}", pick(random, "#|x| x")),
        };
        let (start, end) = (pick(random, "|export "), pick(random, "| | # note|\r"));
        lines.push(format!("{start}{prefix}{index}={value}{end}\n"));
    }
    lines.concat()
}

struct Project<'a>(&'a Path);

impl Project<'_> {
    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        fs::write(self.0.join(name), text).unwrap();
    }

    fn run(&self, program: &Path, line: &str) -> Output {
        let mut command = Command::new(program);
        command
            .args(line.split(' '))
            .current_dir(self.0)
            .env_clear();
        command
            .env("HOME", self.0)
            .envs([("SET", "shell"), ("EMPTY", "")]);
        command.output().unwrap()
    }

    /// Returns the variables of the service in `file`, or `None` if Compose refuses the file.
    fn compose(&self, file: &str) -> Option<Value> {
        let program = env::var_os("SHOAL_COMPOSE")
            .map_or_else(|| environment("docker-compose"), PathBuf::from);
        let output = self.run(&program, &format!("-p app -f {file} config --format json"));
        let mut project: Value = serde_json::from_slice(&output.stdout).ok()?;
        Some(project["services"]["web"]["environment"].take())
    }

    fn shoal(&self) -> Option<Value> {
        let output = self.run(&binary(), "stack config -c compose.yaml");
        output.status.success().then(|| {
            // Like Docker's, the output omits the only line of a value that is one line break.
            let text = String::from_utf8_lossy(&output.stdout).replace("|2+\n ", "|2+\n\n ");
            // Compose converts the result to JSON, and has nothing left to expand or to add.
            self.write("result.yaml", text.replace('$', "$$"));
            self.write("a.env", "");
            self.write("b.env", "");
            self.compose("result.yaml").unwrap()
        })
    }

    /// Returns the results of Compose and of Shoal.
    fn expand(&self, variables: &Value) -> [Option<Value>; 2] {
        let web = json!({"image": "web", "env_file": ["a.env", "b.env"], "environment": variables});
        self.write(
            "compose.yaml",
            format!("{:#}", json!({"services": {"web": web}})),
        );
        [self.compose("compose.yaml"), self.shoal()]
    }
}

#[test]
fn generated_values_expand_as_in_docker_compose() {
    let directory = tempfile::tempdir().unwrap();
    let project = Project(directory.path());
    let (mut equal, mut refused, mut tolerated) = (0, 0, 0);

    for seed in 0..env::var("SHOAL_SEEDS").map_or(8, |count| count.parse().unwrap()) {
        let random = &mut StdRng::seed_from_u64(seed);
        let files = ["D", "A", "B"].map(|prefix| env_file(random, prefix));
        for (name, text) in [".env", "a.env", "b.env"].into_iter().zip(&files) {
            project.write(name, text);
        }
        let mut variables = json!({"INLINE": "inline"});
        for index in 0..VALUES_PER_FILE {
            variables[format!("Y{index}")] = template(random, 3, TEXTS).into();
            variables[format!("D{index}")] = format!("$D{index}").into();
        }

        let input = format!("seed {seed}: {variables:#}\n{}", files.join("\n"));
        let [expected, found] = project
            .expand(&variables)
            .map(|result| result.expect(&input));
        let names: BTreeSet<_> = [&expected, &found]
            .into_iter()
            .flat_map(|all| all.as_object().unwrap().keys())
            .collect();
        for name in names {
            assert_eq!(found[name], expected[name], "{name} of {input}");
            equal += 1;
        }

        let text = template(random, 2, STRAY) + pick(random, STRAY) + &template(random, 1, STRAY);
        match project.expand(&json!({"Y": text})) {
            [None, None] => refused += 1,
            // Compose 2 also refuses errors in a default that is not used. Compose 5 does not.
            [None, Some(_)] if text.contains(['-', '+', '?']) => tolerated += 1,
            [expected, found] => {
                assert_eq!(found, expected, "seed {seed}: {text}");
                equal += 1;
            }
        }
    }
    println!("{equal} equal values, {refused} refused by both, {tolerated} only by Compose");
}
