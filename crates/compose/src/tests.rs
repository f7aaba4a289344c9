//! Tests parsing and merging of Compose files.

use super::*;

fn project(text: &str) -> Project {
    let mut root = Node::parse(text).unwrap();
    let _ = check::check(&mut root, false, &mut check::Warnings::default());
    Project::read(&root).unwrap()
}

fn faults(text: &str) -> Vec<String> {
    let mut root = Node::parse(text).unwrap();
    let mut faults = check::check(&mut root, false, &mut check::Warnings::default());
    faults.take(Project::read(&root));
    let faults = faults.sorted().into_iter();
    faults
        .map(|fault| format!("{}: {fault}", fault.line))
        .collect()
}

fn merged(base: &str, over: &str) -> String {
    let mut base = project(base);
    base.merge(project(over));
    yaml::document(&base.services.write())
}

#[test]
fn x_routes_of_another_tool_are_ignored() {
    for routes in ["{web: /app}", "[{path: /app}]"] {
        assert!(
            faults(&format!(
                "services: {{a: {{image: x, x-routes: {routes}}}}}"
            ))
            .is_empty()
        );
    }
}

#[test]
fn a_later_file_replaces_texts_and_adds_to_lists() {
    assert_eq!(
        merged(
            "services: {a: {image: x, command: [a, b], dns: 1.1.1.1, tty: true, environment: {A: '1', B: '2'}}}",
            "services: {a: {image: '', command: c, dns: [2.2.2.2], tty: false, environment: [A=, B=3, C]}}",
        ),
        "a:\n  command:\n    - c\n  dns:\n    - 1.1.1.1\n    - 2.2.2.2\n  environment:\n    A: \"\"\n    B: \"3\"\n    C: null\n  image: x\n  tty: true\n"
    );
}

/// Loads the files from a directory that also contains `e.env`.
fn loaded(texts: &[&str]) -> Loaded {
    loaded_as(false, texts)
}

fn loaded_as(is_project: bool, texts: &[&str]) -> Loaded {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("e.env"), "A=file\nB=file\n").unwrap();
    let write = |(n, text)| {
        let file = directory.path().join(format!("{n}.yml"));
        std::fs::write(&file, text).unwrap();
        file.to_string_lossy().into_owned()
    };
    let sources = Sources {
        compose_file: texts.iter().enumerate().map(write).collect(),
        is_project,
        ..Sources::of(Path::new(""))
    };
    let loaded = load(&sources, "", true).unwrap();
    loaded.report.check().unwrap();
    loaded
}

fn of_files(texts: &[&str]) -> String {
    loaded(texts).to_yaml()
}

#[test]
fn a_project_keeps_inherited_aliases_and_a_stack_replaces_them() {
    let base = "a: {image: x, networks: {default: {aliases: [p, q]}}}";
    for (is_project, aliases, expected) in [
        (true, "[q, r]", "p q r"),
        (true, "[]", "p q"),
        (true, "!override [r]", "r"),
        (false, "[q, r]", "q r"),
    ] {
        let over = format!("networks: {{default: {{aliases: {aliases}}}}}");
        let first = format!("services: {{{base}, b: {{extends: a, {over}}}}}");
        let second = format!("services: {{a: {{{over}}}}}");

        let services = loaded_as(is_project, &[&first, &second]).project.services;

        for name in ["a", "b"] {
            let network = services.0[name].networks.0["default"].as_ref().unwrap();
            assert_eq!(network.aliases.join(" "), expected, "{name}: {aliases}");
        }
    }
}

#[test]
fn a_project_merges_services_as_compose_does() {
    let twice = "secrets: [{source: p, target: x}, {source: p, target: z}]";
    for (base, over, expected) in [
        (twice, "tty: false", Some(twice)),
        ("secrets: [p]", "secrets: [q]", Some("secrets: [p, q]")),
        (
            "secrets: [p]",
            "secrets: [{source: q, target: /run/secrets/p}]",
            None,
        ),
        ("configs: [p]", "configs: [{source: q, target: /p}]", None),
        ("devices: ['/dev/x:r']", "devices: ['/dev/y:/dev/x']", None),
        (
            "tmpfs: [/u, '/t:size=1m']",
            "tmpfs: [/t]",
            Some("tmpfs: [/u, /t]"),
        ),
        (
            "healthcheck: {test: x}",
            "healthcheck: {disable: true}",
            None,
        ),
        ("user: me, mem_limit: 9m", "user: '', mem_limit: 0", None),
    ] {
        let expected = expected.unwrap_or(over);
        let first = format!("services: {{a: {{image: x, {base}}}, b: {{extends: a, {over}}}}}");
        let second = format!("services: {{a: {{{over}}}, c: {{image: x, {expected}}}}}");

        let services = loaded_as(true, &[&first, &second]).project.services.0;

        assert_eq!(services["a"], services["c"], "{over}");
        assert_eq!(services["b"], services["c"], "{over}");
    }
}

/// Writes the files into a new directory, and returns sources with the first `count` of them.
fn written(count: usize, files: &[(&str, &str)]) -> (tempfile::TempDir, Sources) {
    let directory = tempfile::tempdir().unwrap();
    let write = |(name, text): &(&str, &str)| {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path.to_string_lossy().into_owned()
    };
    let mut paths: Vec<_> = files.iter().map(write).collect();
    paths.truncate(count);
    (directory, Sources::files(paths))
}

#[test]
fn the_last_name_in_the_files_selects_the_project_for_every_command() {
    let first = "name: shop\nservices: {a: {image: '${COMPOSE_PROJECT_NAME}'}}";
    for (later, variables, expected) in [
        ("name: staging", "", "staging"),
        ("services: {}", "", "shop"),
        ("name: ${SUFFIX:-}", "", "shop"),
        ("name: shop-${SUFFIX}", "SUFFIX=b", "shop-b"),
        ("name: staging", "COMPOSE_PROJECT_NAME=own", "own"),
    ] {
        let (_directory, sources) = written(
            2,
            &[("a.yml", first), ("b.yml", later), (".env", variables)],
        );
        let loaded = load_project(&sources, None).unwrap();
        let outline = Outline::read(&sources).unwrap();

        let image = &loaded.project.services.0["a"].image;
        assert_eq!(
            [&*loaded.name, outline.name().unwrap(), image],
            [expected; 3]
        );
    }
}

#[test]
fn an_empty_name_variable_leaves_the_name_to_the_files() {
    let (_directory, sources) = written(
        1,
        &[("a.yml", "name: shop"), (".env", "COMPOSE_PROJECT_NAME=")],
    );
    assert_eq!(load_project(&sources, None).unwrap().name, "shop");
}

#[test]
fn the_files_of_one_include_share_the_directory_and_variables_of_the_first() {
    let over = "services: {wiki: {image: 'wiki:${TAG:-none}', volumes: ['./conf:/etc/wiki']}}";
    let (directory, sources) = written(
        1,
        &[
            ("a.yml", "include: [{path: [wiki/a.yml, overrides/a.yml]}]"),
            ("wiki/a.yml", "services: {wiki: {image: wiki}}"),
            ("wiki/.env", "TAG=2"),
            ("overrides/a.yml", over),
        ],
    );
    let loaded = load_project(&sources, Some("shop")).unwrap();

    let wiki = &loaded.project.services.0["wiki"];
    assert_eq!(wiki.image, "wiki:2");
    assert_eq!(
        Path::new(&wiki.volumes.0[0].source),
        directory.path().join("wiki/conf")
    );
}

#[test]
fn an_env_file_is_named_by_its_path_from_the_project() {
    let main = "include: [wiki/a.yml]
services:
  web: {image: x, env_file: .env}
  copy: {extends: {file: wiki/a.yml, service: wiki}}";
    let (_directory, sources) = written(
        1,
        &[
            ("a.yml", main),
            (".env", "A=main"),
            (
                "wiki/a.yml",
                "services: {wiki: {image: x, env_file: [../.env, .env]}}",
            ),
            ("wiki/.env", "A=wiki"),
        ],
    );
    let loaded = load_project(&sources, Some("shop")).unwrap();

    let uses = &loaded.report.variables.uses;
    assert_eq!(uses["web"].env_files, [".env"]);
    for name in ["wiki", "copy"] {
        assert_eq!(uses[name].env_files, [".env", "wiki/.env"]);
        let value = &loaded.project.services.0[name].environment.0["A"];
        assert_eq!(value.as_deref(), Some("wiki"));
    }
}

#[test]
fn the_empty_profile_is_active_unless_another_one_is_selected() {
    let text = "services: {a: {image: x, profiles: ['', full]}}";
    let (_directory, mut sources) = written(1, &[("a.yml", text)]);
    for (profile, count) in [("", 1), ("full", 1), ("other", 0)] {
        sources.profile = vec![profile.to_owned()];
        let loaded = load_project(&sources, Some("shop")).unwrap();
        assert_eq!(loaded.project.services.0.len(), count, "{profile}");
    }
}

#[test]
fn only_the_settings_of_compose_are_local_to_a_machine() {
    let text = "services: {a: {image: 'x:${COMPOSE_SHOP_TAG}${COMPOSE_PROJECT_NAME}'}}";
    let (_directory, sources) = written(1, &[("a.yml", text), (".env", "COMPOSE_SHOP_TAG=1")]);
    let loaded = load_project(&sources, Some("shop")).unwrap();

    let local = &loaded.report.variables.uses["a"].local;
    assert_eq!(Vec::from_iter(local), ["COMPOSE_SHOP_TAG"]);
}

#[test]
fn a_later_file_can_reset_a_build_option() {
    let files = [
        "services: {a: {build: {context: ., target: dev}}}",
        "services: {a: {build: {target: !reset null}}}",
    ];

    let services = loaded_as(true, &files).project.services;

    assert_eq!(services.0["a"].build.0.target, "");
}

#[test]
fn a_key_that_a_network_loses_is_named() {
    let files = [
        "networks: {n: {internal: true}}",
        "networks: {n: {labels: [a]}}",
    ];
    let printed = loaded(&files).report.warnings().join("\n");
    assert!(
        printed.contains("internal") && printed.contains("is dropped"),
        "{printed}"
    );
}

#[test]
fn later_files_and_services_that_extend_replace_and_take_away() {
    for (base, over, whole) in [
        (
            "ports: ['80:80']",
            "ports: !override ['81:80']",
            "ports: ['81:80']",
        ),
        ("volumes: ['/a:/a']", "volumes: !reset []", ""),
        (
            "environment: [A=1, B=2]",
            "environment: {A: !reset null}",
            "environment: [B=2]",
        ),
        (
            "labels: {a: b}",
            "labels: !override {c: 1.10}",
            "labels: [c=1.10]",
        ),
        (
            "deploy: {replicas: 2, labels: [a]}",
            "deploy: {labels: !reset {}}",
            "deploy: {replicas: 2}",
        ),
        (
            "deploy: {replicas: 2}",
            "deploy: {replicas: !override 3}",
            "deploy: {replicas: 3}",
        ),
        ("read_only: true", "read_only: false", ""),
        ("command: a", "command: []", ""),
        (
            "healthcheck: {test: a, retries: 2}",
            "healthcheck: {test: b}",
            "healthcheck: {test: b, retries: 2}",
        ),
        (
            "environment: [A=own]",
            "env_file: e.env",
            "env_file: e.env, environment: [A=own, B=file]",
        ),
    ] {
        let file = |fields| format!("services: {{a: {{image: x, {fields}}}}}");
        assert_eq!(
            of_files(&[&file(base), &file(over)]),
            of_files(&[&file(whole)]),
            "{over}"
        );
        assert_eq!(
            of_files(&[&format!(
                "services: {{a: {{{base}}}, b: {{extends: a, {over}}}}}"
            )]),
            of_files(&[&format!("services: {{a: {{{base}}}, b: {{{whole}}}}}")]),
            "{over}"
        );
    }
}

#[test]
fn files_are_one_project() {
    for (base, over, whole) in [
        (
            "services: {a: {image: x}, b: {image: x}}",
            "services: {b: !reset null}",
            "services: {a: {image: x}}",
        ),
        (
            "networks: {n: {internal: true}}",
            "networks: {n: {labels: [a]}}",
            "networks: {n: {labels: [a]}}",
        ),
        (
            "secrets: {s: {external: true}}",
            "secrets: {s: {file: /s}}",
            "secrets: {s: {file: /s}}",
        ),
        (
            "name: p\nservices: {a: {image: $COMPOSE_PROJECT_NAME}}",
            "services: {a: {user: $COMPOSE_PROJECT_NAME}}",
            "services: {a: {image: p, user: p}}",
        ),
        (
            "services: {a: {env_file: none, secrets: [s]}}\nsecrets: {s: {file: none}}",
            "services: {a: {profiles: [dev]}}",
            "services: {}",
        ),
    ] {
        assert_eq!(of_files(&[base, over]), of_files(&[whole]), "{over}");
    }
}

#[test]
fn a_zero_counts_where_it_says_something() {
    assert_eq!(
        merged(
            "services: {a: {deploy: {replicas: 3, update_config: {parallelism: 2, delay: 3s}}}}",
            "services: {a: {deploy: {replicas: 0, update_config: {parallelism: 0}}}}",
        ),
        "a:\n  deploy:\n    replicas: 0\n    update_config:\n      parallelism: 0\n      delay: 3s\n"
    );
}

#[test]
fn no_port_is_lost_when_two_files_have_some() {
    let all = merged(
        "services: {a: {ports: ['53:53/tcp', '53:53/udp', '80', '81']}}",
        "services: {a: {ports: ['53:5353/udp']}}",
    );
    let targets: Vec<&str> = all
        .lines()
        .filter_map(|line| line.trim().strip_prefix("target: "))
        .collect();
    assert_eq!(targets, ["80", "81", "53", "5353"], "{all}");
}

#[test]
fn options_of_one_log_driver_are_not_given_to_another() {
    let base = "services: {a: {logging: {driver: d, options: {a: 1}}}}";
    let same = merged(base, "services: {a: {logging: {options: {b: 2}}}}");
    assert!(
        same.contains("a: \"1\"") && same.contains("b: \"2\""),
        "{same}"
    );
    let other = merged(
        base,
        "services: {a: {logging: {driver: e, options: {b: 2}}}}",
    );
    assert!(
        !other.contains("a: \"1\"") && other.contains("driver: e"),
        "{other}"
    );
}

#[test]
fn mounts_are_told_apart_by_their_source() {
    let project = project(
        "services: {a: {volumes: ['/only', 'named:/n:ro,nocopy', './here:/h:rshared', '~/x:/y', 'c:/d']}}",
    );
    let mounts = &project.services.0["a"].volumes.0;
    let shown: Vec<(&str, &str, &str)> = mounts
        .iter()
        .map(|mount| (&*mount.kind, &*mount.source, &*mount.target))
        .collect();
    let expected = [
        ("volume", "", "/only"),
        ("volume", "named", "/n"),
        ("bind", "./here", "/h"),
        ("bind", "~/x", "/y"),
        // A single letter before a colon is a Windows drive.
        ("volume", "", "c:/d"),
    ];
    assert_eq!(shown, expected);
    assert!(mounts[1].read_only && mounts[1].volume.as_ref().unwrap().no_copy);
}

#[test]
fn all_faults_are_found_at_once() {
    let file = "services:\n  a:\n    image: [x]\n    deploy:\n      replicas: many\n    ports: [1, x, 2:y]\n  b: null\n  c:\n    stop_grace_period: 5\n    depends_on: {a: 1}\nfrob: 1\n";
    assert_eq!(
        faults(file),
        [
            "3: services.a.image must be a string",
            "5: services.a.deploy.replicas must be an integer",
            "6: services.a.ports.1 Does not match format 'ports': invalid containerPort: x",
            "6: services.a.ports.2 Does not match format 'ports': invalid containerPort: y",
            "7: services.b must be a mapping",
            "9: services.c.stop_grace_period Does not match format 'duration': a number with its unit, such as 1m30s",
            "11: (root) Additional property frob is not allowed",
        ]
    );
}

#[test]
fn a_value_that_cannot_be_read_hides_no_other_problem() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a.yml");
    let text = "services:\n  a:\n    image: [x]\n    tty: maybe\n    env_file: not-there\n";
    std::fs::write(&file, text).unwrap();
    let mut report = load(&Sources::of(&file), "", true).unwrap().report;
    // This error follows from the first one.
    report.problem(&["services", "a", "image"], "no image specified");
    let printed = report.check().unwrap_err().to_string();
    let lines: Vec<&str> = printed.lines().collect();
    assert_eq!(lines.len(), 3, "{printed}");
    assert!(
        lines[0].contains(":3: services.a.image must be a string"),
        "{printed}"
    );
    assert!(
        lines[1].contains(":4: services.a.tty must be a boolean"),
        "{printed}"
    );
    assert!(
        lines[2].contains(":5: services.a.env_file: cannot be read"),
        "{printed}"
    );
}

/// Covers the output of `docker compose config` and the short forms that people write.
#[test]
fn values_are_taken_in_every_form_that_compose_has() {
    let file = "
services:
  a:
    image: x
    command: null
    depends_on: {b: {condition: service_started, required: true}}
    deploy: {replicas: '2', resources: {limits: {cpus: 0.5, memory: 67108864, pids: '10'}}}
    environment: {A: true, B: 1.10, C: 0041, D: , E: 2024-01-01}
    env_file: [{path: a.env, required: false}, b.env]
    extra_hosts: {h: [10.0.0.1, '::1']}
    ports: [{mode: ingress, target: 80, published: '21080', protocol: tcp}]
    tty: 'true'
    volumes: [{type: bind, source: /tmp, target: /conf, bind: {create_host_path: true, selinux: z}}]
    ulimits: {nofile: '1024'}
  b: {image: y}
";
    assert!(faults(file).is_empty(), "{:?}", faults(file));
    let project = project(file);
    let a = &project.services.0["a"];
    let variables: Vec<Option<&str>> = a.environment.0.values().map(Option::as_deref).collect();
    let typed = [
        Some("true"),
        Some("1.10"),
        Some("0041"),
        None,
        Some("2024-01-01"),
    ];
    assert_eq!(variables, typed);
    assert_eq!(a.extra_hosts, ["h:10.0.0.1", "h:::1"]);
    assert_eq!((a.ports.0[0].published, a.tty), (21080, true));
    assert!(a.env_file[0].is_optional && !a.env_file[1].is_optional);
    assert_eq!(a.ulimits["nofile"].hard, 1024);
}

#[test]
fn paths_lose_their_dots() {
    let path = |path| absolute(Path::new("/a/b"), path);
    assert_eq!(path("./c"), Path::new("/a/b/c"));
    assert_eq!(path("../c/."), Path::new("/a/c"));
    assert_eq!(path("/x/../y"), Path::new("/y"));
}

proptest::proptest! {
    /// No file makes the reader panic.
    #[test]
    fn any_text_is_read_or_refused(
        text in "(services|networks|ports|image|[-:{}\\[\\] \n&*a-z0-9\"'|>$]){0,40}"
    ) {
        if let Ok(mut node) = Node::parse(&text) {
            let mut warnings = check::Warnings::default();
            let mut expansion = Default::default();
            let _ = interpolate::interpolate(&mut node, &|_| None, &mut expansion, &mut warnings);
            let _ = check::check(&mut node, false, &mut warnings);
            let _ = Project::read(&node);
        }
    }
}

#[test]
fn files_that_include_each_other_without_end_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    for n in 0..40 {
        let text = format!("include: [{0}.yml, {0}.yml]", n + 1);
        std::fs::write(directory.path().join(format!("{n}.yml")), text).unwrap();
    }
    std::fs::write(directory.path().join("40.yml"), "services: {}").unwrap();
    let loaded = load(&Sources::of(&directory.path().join("0.yml")), "", true).unwrap();
    let error = loaded.report.check().unwrap_err().to_string();
    assert!(error.contains("at most 2000 files"), "{error}");
}

#[test]
fn an_unrelated_extension_is_ignored_but_a_misspelled_option_is_refused() {
    for (text, is_ignored, is_valid) in [
        (
            "x-updates: &updates {order: start-first, monitor: 5s}",
            true,
            true,
        ),
        ("x-rehearse: {image: app}", true, true),
        ("x-updates: {}", false, true),
        ("x-updates: {shedule: '@daily'}", false, false),
        ("x-updates: {mode: notify, order: a}", false, false),
        ("x-rehearse: {chek: a}", false, false),
    ] {
        let (mut root, mut warnings) = (Node::parse(text).unwrap(), check::Warnings::default());
        let _ = check::check(&mut root, true, &mut warnings);
        assert_eq!(warnings.0.len(), usize::from(is_ignored), "{text}");
        assert_eq!(Project::read(&root).is_ok(), is_valid, "{text}");
    }
}

#[test]
fn small_files_that_multiply_each_other_are_refused() {
    let services = |count, keys: &str| {
        let all = (0..count).map(|n| format!("s{n}: {{image: x, {keys}}}"));
        all.collect::<Vec<_>>().join(", ")
    };
    // Long values reach the limit much sooner than many short ones, which take minutes without optimisation.
    let mebibytes = |count: usize| {
        let aliases = ", *text".repeat(64 * count - 1);
        format!("[&text {}{aliases}]", "x".repeat(16 << 10))
    };
    let base = format!("base: {{image: x, dns_search: {}}}", mebibytes(1));
    let included = format!("x-list: {}", mebibytes(8));
    for text in [
        format!("services: {{{}}}", services(5, "ports: ['1-65535']")),
        format!("services: {{{base}, {}}}", services(130, "extends: base")),
        format!("services: {{{}}}", services(300, "env_file: many.env")),
        format!("include: [{}]", ["base.yaml"; 17].join(", ")),
    ] {
        let files = [
            ("compose.yaml", &*text),
            ("base.yaml", &included),
            ("many.env", &"#\n".repeat(2000)),
        ];
        let (_directory, sources) = written(1, &files);

        let error = load_project(&sources, Some("s")).unwrap_err().to_string();
        assert!(error.starts_with("the project has more than"), "{error}");
    }
}

#[test]
fn a_later_file_can_enable_a_health_check_again() {
    let files = ["{test: x}", "{disable: true}", "{disable: false}"];
    let files = files.map(|check| format!("services: {{a: {{image: x, healthcheck: {check}}}}}"));
    let services = |texts: &[&str]| loaded_as(true, texts).project.services.0;

    assert_eq!(
        services(&[&files[0], &files[1], &files[2]]),
        services(&[&files[0]])
    );
}

#[test]
fn forms_that_only_compose_accepts_get_their_plain_meaning() {
    for (written, plain) in [
        (
            "healthcheck: {test: x, disable: true}",
            "healthcheck: {disable: true}",
        ),
        ("dns: '${UNSET_RESOLVER:-}'", "tty: false"),
        (
            "ports: [{target: 80, published: '', protocol: TCP}]",
            "ports: [{target: 80, protocol: tcp}]",
        ),
        ("memswap_limit: -1", "tty: false"),
        (
            "extra_hosts: ['a=10.0.0.1,10.0.0.2']",
            "extra_hosts: ['a=10.0.0.1', 'a=10.0.0.2']",
        ),
        (
            "volumes: ['data:/v', 'data:/v'], secrets: [p, p]",
            "volumes: ['data:/v'], secrets: [p]",
        ),
        (
            "deploy: {restart_policy: {condition: always}}",
            "deploy: {restart_policy: {condition: any}}",
        ),
    ] {
        let text = format!("services: {{a: {{image: x, {written}}}, b: {{image: x, {plain}}}}}");
        let services = loaded_as(true, &[&text]).project.services.0;
        assert_eq!(services["a"], services["b"], "{written}");
    }
}

#[test]
fn only_what_is_deployed_must_be_valid() {
    let text = "
        name: my.app
        include: [{path: [/dev/null]}]
        services: {a: {image: x}, tunnel: {profiles: [dev], provider: {type: tunnel}}}
        networks: {n: {ipam: {config: [{subnet: 172.30.9.1/24}]}}}
        secrets: {lost: {file: none}, unset: {environment: UNSET_KEY}, shared: {file: e.env}}";
    let loaded = loaded_as(true, &[text]);

    assert_eq!(loaded.name, "myapp");
    assert_eq!(
        loaded.project.networks["n"].ipam.config[0].subnet,
        "172.30.9.0/24"
    );
    assert_eq!(
        loaded.project.secrets.keys().collect::<Vec<_>>(),
        ["shared"]
    );
}

#[test]
fn what_would_run_with_another_meaning_is_refused() {
    for (rest, error) in [
        (
            "a: {image: x, depends_on: {b: {condition: healthy}}}, b: {image: x}}",
            "must have the condition",
        ),
        (
            "a: {image: x, volumes: ['data:/v']}}\nvolumes: {data: {driver_opts: {o: bind, device: ./data}}}",
            "not an absolute path",
        ),
        (
            "a: {extends: b, profiles: !reset []}, b: {profiles: [base], provider: {}}}",
            "runs only containers",
        ),
    ] {
        let (_directory, sources) = written(1, &[("compose.yaml", &format!("services: {{{rest}"))]);
        let report = load_project(&sources, Some("s")).unwrap().report;
        let printed = report.check().unwrap_err().to_string();
        assert!(printed.contains(error), "{printed}");
    }
}

#[test]
fn a_secret_of_an_included_project_gets_its_value_from_that_project() {
    let files = [
        ("compose.yaml", "include: [wiki/compose.yaml]"),
        (
            "wiki/compose.yaml",
            "secrets: {key: {environment: WIKI_KEY}}",
        ),
        ("wiki/.env", "WIKI_KEY=sesame"),
    ];
    let (_directory, sources) = written(1, &files);
    let loaded = load_project(&sources, Some("s")).unwrap();

    assert_eq!(
        loaded.content(&loaded.project.secrets["key"]).unwrap(),
        b"sesame"
    );
    assert!(!loaded.to_yaml().contains("sesame"));
}

#[test]
fn an_extension_that_is_named_after_a_label_gets_that_label_suggested() {
    for key in ["x-schedule", "x-shedule", "x-cron"] {
        let text = format!("services: {{a: {{image: x, {key}: '0 4 * * *'}}}}");
        let warnings = loaded_as(true, &[&text]).report.warnings().join("\n");
        assert!(
            warnings.contains("did you mean the label shoal.schedule"),
            "{key}"
        );
    }
}
