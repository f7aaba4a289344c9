//! Generates a project of several files from the forms that the Compose Specification allows.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

/// The forms of each key. A line that is indented continues the forms of the key above it.
const SERVICE_KEYS: &str = include_str!("services.txt");

/// The forms of the top-level objects that the services refer to.
const OBJECTS: [(&str, &[&str], &[&str]); 4] = [
    (
        "networks",
        &["front", "back"],
        &[
            "{}",
            "{internal: true}",
            "{internal: false}",
            "{name: 'net-${TAG:-0}'}",
            "{labels: [a=1]}",
            "{labels: {b: '2'}, attachable: true}",
            "{driver_opts: {mtu: 1400}}",
            "{ipam: {config: [{subnet: 10.9.0.0/24}]}}",
        ],
    ),
    (
        "volumes",
        &["data", "cache"],
        &[
            "{}",
            "{name: 'kept-${TAG:-0}'}",
            "{labels: [a=1]}",
            "{labels: {b: '${WORD-none}'}}",
            "{external: true}",
            "{external: false}",
            "{driver: local, driver_opts: {type: tmpfs}}",
            "{driver_opts: {device: tmpfs}}",
        ],
    ),
    (
        "secrets",
        &["key", "token"],
        &[
            "{file: ./key.txt}",
            "{file: ../key.txt, labels: [a=1]}",
            "{file: key.txt, name: fixed}",
        ],
    ),
    (
        "configs",
        &["conf", "page"],
        &[
            "{file: ./key.txt}",
            "{file: ../key.txt, name: 'conf-${TAG:-0}'}",
        ],
    ),
];

const ENV_LINES: [&str; 16] = [
    "TAG=1",
    "TAG=2.0",
    "TAG=",
    "WORD=plain",
    "WORD='single $TAG'",
    r#"WORD="double ${TAG:-x}""#,
    "export WORD=exported",
    "WORD=value # comment",
    "PORT=8080",
    "PORT=9090",
    "FIRST=from-DIR",
    "SECOND=${FIRST:-unset}-more",
    r#"SECOND="two\nlines""#,
    "THIRD=a=b",
    "# comment",
    "THIRD",
];

pub(crate) struct Generated {
    /// The arguments of `--file` and `--profile`.
    pub(crate) files: Vec<String>,
    pub(crate) profiles: Vec<String>,
    /// All Compose files and env files.
    pub(crate) written: Vec<PathBuf>,
}

struct Generator<'a> {
    rng: StdRng,
    root: &'a Path,
    written: Vec<PathBuf>,
}

pub(crate) fn project(seed: u64, root: &Path) -> Generated {
    let mut own = Generator {
        rng: StdRng::seed_from_u64(seed),
        root,
        written: Vec::new(),
    };
    for directory in ["..", ".", "common", "wiki", "overrides"] {
        own.env_files(directory);
    }
    let shared = own.services(&["shared"], true, &[]);
    own.write("common/base.yaml", &shared);
    let wiki = own.services(
        &["wiki"],
        true,
        &["{file: ../common/base.yaml, service: shared}"],
    ) + &own.objects(true);
    own.write("wiki/compose.yaml", &wiki);
    let over = own.services(&["wiki"], false, &[]);
    own.write("overrides/wiki.yaml", &over);

    let include = own.pick(&[
        "",
        "",
        "",
        "include: [wiki/compose.yaml]\n",
        "include: [{path: [wiki/compose.yaml, overrides/wiki.yaml]}]\n",
        "include: [{path: wiki/compose.yaml, env_file: common/one.env}]\n",
        "include: [{path: wiki/compose.yaml, project_directory: overrides}]\n",
    ]);
    let mut main = own.name() + include + &own.services(&["db"], true, &[]);
    let bases = [
        "db",
        "{service: db}",
        "{file: common/base.yaml, service: shared}",
    ];
    main += &own
        .services(&["web", "worker"], true, &bases)
        .replacen("services:\n", "", 1);
    // Compose refuses a second definition of what an included file defines.
    if include.is_empty() {
        main += &own.objects(true);
    }

    let mut files = vec![own.write("compose.yaml", &main)];
    for name in ["staging.yaml", "overrides/last.yaml"] {
        if own.rng.random_bool(0.6) {
            let text = own.name() + &own.services(&["db", "web"], false, &[]) + &own.objects(false);
            files.push(own.write(name, &text));
        }
    }
    let profiles = own
        .pick(&["", "jobs", "jobs debug", "*"])
        .split_whitespace();
    Generated {
        files,
        profiles: profiles.map(str::to_owned).collect(),
        written: own.written,
    }
}

impl Generator<'_> {
    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices.choose(&mut self.rng).expect("there are choices")
    }

    fn write(&mut self, name: &str, text: &str) -> String {
        let path = self.root.join(name);
        fs::create_dir_all(path.parent().expect("below the root")).expect("writable");
        fs::write(&path, text).expect("writable");
        self.written.push(path.clone());
        path.to_string_lossy().into_owned()
    }

    fn env_files(&mut self, directory: &str) {
        fs::create_dir_all(self.root).expect("writable");
        for name in [".env", "one.env", "two.env", "key.txt"] {
            let lines: Vec<_> = (0..self.rng.random_range(1..5))
                .map(|_| self.pick(&ENV_LINES))
                .collect();
            let text = lines.join("\n").replace("DIR", directory) + "\n";
            self.write(&format!("{directory}/{name}"), &text);
        }
        self.write(
            &format!("{directory}/labels.env"),
            &format!("a=file\nplace={directory}\n"),
        );
    }

    fn name(&mut self) -> String {
        let names = [
            "",
            "",
            "name: store\n",
            "name: store-${TAG:-staging}\n",
            "name: my.app\n",
        ];
        self.pick(&names).to_owned()
    }

    /// A file that `is_first` defines its services, and any other changes them.
    fn services(&mut self, names: &[&str], is_first: bool, bases: &[&str]) -> String {
        let mut text = "services:\n".to_owned();
        for name in names {
            let mut keys = vec![format!(
                "{}: {name}",
                if is_first { "image" } else { "stop_signal" }
            )];
            let is_extending = !bases.is_empty() && self.rng.random_bool(0.5);
            if is_extending {
                keys.push(format!("extends: {}", self.pick(bases)));
            }
            for (key, forms) in service_keys() {
                // These would make a service depend on itself, or on one that is not there.
                let is_possible =
                    matches!(*name, "web" | "worker") || !matches!(key, "depends_on" | "profiles");
                if !is_possible || !self.rng.random_bool(0.25) {
                    continue;
                }
                let tag = if is_first && !is_extending {
                    ""
                } else {
                    self.pick(&["", "", "", "", "", "", "!override ", "!reset "])
                };
                keys.push(format!("{key}: {tag}{}", self.pick(&forms)));
            }
            writeln!(text, "  {name}:\n    {}", keys.join("\n    ")).expect("a string grows");
        }
        text
    }

    fn objects(&mut self, is_first: bool) -> String {
        let mut text = String::new();
        for (kind, names, forms) in OBJECTS {
            let names = if is_first {
                names
            } else {
                &names[..self.rng.random_range(0..2)]
            };
            let objects: Vec<_> = names
                .iter()
                .map(|name| format!("{name}: {}", self.pick(forms)))
                .collect();
            writeln!(text, "{kind}: {{{}}}", objects.join(", ")).expect("a string grows");
        }
        text
    }
}

fn service_keys() -> Vec<(&'static str, Vec<&'static str>)> {
    let mut keys: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in SERVICE_KEYS.lines() {
        match (line.strip_prefix("  "), keys.last_mut()) {
            (Some(form), Some((_, forms))) => forms.push(form),
            _ => keys.push((line, Vec::new())),
        }
    }
    keys
}
