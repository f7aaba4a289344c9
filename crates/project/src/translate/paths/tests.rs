use std::fs;

use shoal_api_types::wire::ServiceSpec;
use shoal_compose as compose;

use super::{identity, *};
use crate::{error::Result, model::spec};

const STACK: Stack<'static> = Stack("s");

#[derive(Default)]
struct Deployed {
    specs: Vec<ServiceSpec>,
    plan: String,
}

impl Deployed {
    /// Describes the mounts of all services as `SOURCE[SUBPATH]:TARGET[:ro]`.
    fn mounts(&self) -> Vec<String> {
        let earlier = self.as_earlier();
        let lines = earlier.mounts().map(|(_, mount)| {
            let options = mount.volume_options.clone().unwrap_or_default();
            let source = mount.source.split('-').next().unwrap();
            let access = if mount.read_only { ":ro" } else { "" };
            format!("{source}[{}]:{}{access}", options.subpath, mount.target)
        });
        lines.collect()
    }

    /// Deploys the next version.
    fn then(&self, text: &str, files: &[(&str, u64)]) -> Self {
        deploy(text, files, &self.as_earlier()).unwrap()
    }

    fn task(&self) -> &shoal_api_types::wire::TaskSpec {
        &self.specs[0].task_template
    }

    fn as_earlier(&self) -> Earlier {
        Earlier {
            services: self.specs.clone(),
            ..Earlier::default()
        }
    }
}

/// Converts a project in a new directory. `files` have a name and a size. A Compose file that
/// refers to its parent directory is in `deploy`.
fn deploy(text: &str, files: &[(&str, u64)], earlier: &Earlier) -> Result<Deployed> {
    let root = tempfile::tempdir().unwrap();
    for (name, size) in files {
        let path = root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::File::create(path).unwrap().set_len(*size).unwrap();
    }
    let file = root.path().join(if text.contains("../") {
        "deploy/compose.yaml"
    } else {
        "compose.yaml"
    });
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, text).unwrap();

    let mut loaded = compose::load_project(&shoal_compose::Sources::of(&file), Some("s"))?;
    identity::keep_home(&mut loaded, earlier);
    identity::keep_devices(&mut loaded, &STACK, earlier);
    let uploads = convert(&mut loaded, &STACK, earlier);
    let mut desired = Desired::of(&mut loaded, &STACK)?;
    for (path, content) in uploads.0 {
        pin(
            &mut desired,
            &path,
            archive::Archive::read(content).unwrap().digest.as_str(),
            None,
        );
    }
    Ok(Deployed {
        specs: desired
            .services
            .into_iter()
            .map(|service| service.spec)
            .collect(),
        plan: loaded.report.plan_notes.join("\n"),
    })
}

fn first(text: &str, files: &[(&str, u64)]) -> Deployed {
    deploy(text, files, &Earlier::default()).unwrap()
}

fn mounting(mounts: &str) -> String {
    format!("services:\n  a:\n    image: x\n    volumes: [{mounts}]\n")
}

#[test]
fn the_plan_names_the_kind_and_size_of_each_path() {
    let text = mounting("./conf:/etc/x, ./data:/data, ./logs:/logs");
    let plan = first(&text, &[("conf/a", 1500), ("conf/b", 0), ("data/c", 7)]).plan;
    for part in [
        "Ship ./conf with the deployment (2 files, 1.5kB): each replica keeps its own writes",
        "volume s_data-c2bbd0a0, which gets this machine's changed files (1 file, 7B)",
        "which starts empty",
        "becomes the owner",
    ] {
        assert!(plan.contains(part), "{plan}");
    }
}

#[test]
fn nested_paths_and_readers_share_the_volume() {
    let text = mounting("./data:/w, ./data:/r:ro, ./data/sub:/sub:ro, .:/all:ro");
    let deployed = first(&text, &[]);
    assert_eq!(
        deployed.mounts(),
        [
            "s_data[]:/w",
            "s_data[]:/r:ro",
            "s_data[sub]:/sub:ro",
            "[]:/all:ro",
            "s_data[]:/all/data:ro"
        ]
    );

    let later = deploy(&mounting("./data/sub:/sub:ro"), &[], &deployed.as_earlier());
    assert_eq!(later.unwrap().mounts(), ["s_data[sub]:/sub:ro"]);
}

#[test]
fn local_changes_do_not_affect_paths_that_are_set_to_data() {
    let text = mounting("./conf:/etc/x, ./data:/data, ./app.db:/app.db")
        + "x-shoal-mounts: {./conf: data, ./data: data}";
    let deployed = first(&text, &[("conf/.gitkeep", 0), ("data/a", 1), ("app.db", 1)]);
    for files in [&[][..], &[("conf/x.conf", 1), ("data/a", MAX_BYTES + 1)]] {
        let later = deploy(&text, files, &deployed.as_earlier()).unwrap();
        assert_eq!(later.specs, deployed.specs);
    }
}

#[test]
fn shipped_files_change_the_spec_only_if_their_content_changes() {
    let text = mounting("./conf:/etc/x:ro");
    let deployed = first(&text, &[("conf/a", 1)]);
    let again = |files| deploy(&text, files, &deployed.as_earlier()).unwrap();
    assert_eq!(
        again(&[("conf/a", 1), ("conf/.git/HEAD", 1)]).specs,
        deployed.specs
    );
    assert_ne!(again(&[("conf/a", 2)]).specs, deployed.specs);
    assert_eq!(again(&[]).mounts(), ["[]:/etc/x:ro"]);
}

#[test]
fn oversized_paths_name_the_key_to_set() {
    for (name, size, fix) in [
        (
            "conf",
            DEFAULT_MAX_BYTES + 1,
            "x-shoal-mounts: {./conf: keep}",
        ),
        (
            "data",
            DEFAULT_MAX_BYTES + 1,
            "x-shoal-mounts: {./data: data}",
        ),
    ] {
        let (text, file) = (mounting(&format!("./{name}:/x")), format!("{name}/a"));
        let error = deploy(&text, &[(&file, size)], &Earlier::default())
            .err()
            .unwrap();
        assert!(error.to_string().contains(fix), "{error}");

        let text = format!("{text}x-shoal-mounts: {{./{name}: empty}}");
        assert_eq!(
            first(&text, &[(&file, size)]).mounts(),
            [format!("s_{name}[]:/x")]
        );
    }
}

#[test]
fn bind_mounts_of_a_single_node_keep_their_data_when_deployed_from_elsewhere() {
    let local = Earlier {
        local_node: Some("n1".to_owned()),
        ..Earlier::default()
    };
    let text = mounting("./data:/data, ./conf:/conf:ro");
    let deployed = deploy(&text, &[("conf/a", 1)], &local).unwrap();
    let data = &deployed.mounts()[0];
    assert!(data.starts_with('/'), "{data}");

    let later = deploy(&text, &[("conf/a", 1)], &deployed.as_earlier()).unwrap();
    assert_eq!(later.mounts(), [data, "[]:/conf:ro"]);

    let renamed = mounting("./data:/other").replace(" a:", " b:");
    let later = deploy(&renamed, &[], &deployed.as_earlier()).unwrap();
    assert_eq!(later.mounts(), [data.replace(":/data", ":/other")]);
    assert_eq!(later.specs[0].task_template.constraints(), ["node.id==n1"]);
}

#[test]
fn pwd_is_a_path_of_the_project_and_other_absolute_paths_are_the_nodes() {
    let text = mounting(
        "'${PWD}/Cargo.toml:/a:ro', /srv/written:/b, /srv/read:/c:ro, /sys:/d, /e.ini:/e.ini:ro",
    );
    let deployed = first(&text, &[]);
    assert_eq!(deployed.mounts()[0], "[.shoal-file]:/a:ro");

    let earlier = deployed.as_earlier();
    let created = earlier
        .mounts()
        .map(|(_, mount)| mount.bind_options.is_some());
    assert_eq!(
        created.collect::<Vec<_>>(),
        [false, true, true, false, false]
    );
    assert!(deployed.plan.contains("Host path /srv/read is not copied"));
}

#[test]
fn a_reader_switches_to_the_volume_when_a_writer_is_added() {
    let deployed = first(&mounting("./data/sub:/r:ro, /:/host:ro"), &[]);
    let later = deploy(
        &mounting("./data/sub:/r:ro, ./data:/w"),
        &[],
        &deployed.as_earlier(),
    );
    assert_eq!(
        later.unwrap().mounts(),
        ["s_data[sub]:/r:ro", "s_data[]:/w"]
    );
}

#[test]
fn data_stays_visible_when_its_parent_is_mounted_instead() {
    let mut deployed = first(&mounting("./data/up:/data/up"), &[]);
    for _ in 0..2 {
        deployed = deploy(&mounting("./data:/data"), &[], &deployed.as_earlier()).unwrap();
        assert_eq!(deployed.mounts(), ["s_data[]:/data", "s_data[]:/data/up"]);
    }
}

#[test]
fn two_settings_for_one_path_are_refused() {
    let text = mounting("./d:/d") + "x-shoal-mounts: {./d: data, d: files}";

    let error = deploy(&text, &[("d/a", 1)], &Earlier::default()).err();

    let message = error.unwrap().to_string();
    assert!(
        message.contains("conflicts with another entry"),
        "{message}"
    );
}

#[test]
fn every_writable_path_accepts_writes_and_receives_changes() {
    for (mount, before, file) in [
        ("./conf.d:/etc/proxy", "conf.d/a", "conf.d/a"),
        ("./db.json:/data/db.json", "db.json", "db.json"),
        ("./acme.sh:/acme.sh", "other", "acme.sh/a"),
        ("./data/web:/srv/web", "data/web/a.py", "data/web/a.py"),
        ("./plugins:/plugins", "plugins/.gitkeep", "plugins/a"),
        ("./things:/things", "things/a", "things/a"),
    ] {
        let text = mounting(mount);
        let deployed = Deployed::default().then(&text, &[(before, 1)]);
        assert!(!deployed.mounts()[0].ends_with(":ro"), "{mount}");
        assert_eq!(deployed.then(&text, &[(before, 1)]).specs, deployed.specs);

        let changed = deployed.then(&text, &[(file, 2)]);
        assert_eq!(changed.mounts(), deployed.mounts());
        assert_ne!(changed.specs, deployed.specs, "{mount}");
        assert_eq!(changed.then(&text, &[]).specs, changed.specs, "{mount}");
    }
}

#[test]
fn services_share_a_directory_unless_replicas_should_spread() {
    for (scale, expected) in [(1, "s_site[]:/www"), (2, "[]:/www")] {
        let text = format!(
            "{}  b: {{image: x, scale: {scale}, volumes: [./site:/www]}}",
            mounting("./site:/www")
        );
        assert_eq!(
            Deployed::default().then(&text, &[("site/a", 1)]).mounts(),
            [expected; 2]
        );
    }
}

#[test]
fn a_local_database_is_not_sent_to_a_deployed_volume() {
    let text = mounting("./data:/data");
    let deployed = Deployed::default().then(&text, &[]);
    for file in [
        ("data/17/PG_VERSION", 1),
        ("data/a.db-wal", 1),
        ("data/a", MAX_BYTES),
    ] {
        assert_eq!(deployed.then(&text, &[file]).specs, deployed.specs);
    }
}

#[test]
fn data_keeps_its_volume_when_the_compose_file_moves() {
    let top = mounting("./data:/d, ./data/sub:/s, ./deploy/logs:/l, ./conf:/c:ro");
    let below = mounting("../data:/d, ../data/sub:/s, ./logs:/l, ../conf:/c:ro");
    for (from, to) in [(&top, &below), (&below, &top)] {
        let deployed = first(from, &[]);
        let moved = deployed.then(to, &[]);
        assert_eq!(moved.task(), deployed.task());
        assert_eq!(moved.then(to, &[]).specs, moved.specs);
        assert_eq!(moved.then(from, &[]).specs, deployed.specs);

        let renamed = deployed.then(&to.replace(" a:", " b:"), &[]);
        assert_eq!(
            spec::mounts(&renamed.specs[0]),
            spec::mounts(&deployed.specs[0])
        );
    }
}

#[test]
fn only_the_same_directory_gets_the_deployed_volume() {
    let volume = data_volume("s", "./data", false);
    let has_it = |deployed: &Deployed| -> Vec<bool> {
        spec::mounts(&deployed.specs[0])
            .iter()
            .map(|mount| mount.source == volume)
            .collect()
    };
    let deployed = first(&mounting("./data:/d"), &[]);
    let then = |mounts| has_it(&deployed.then(&mounting(mounts), &[("data/.keep", 0)]));
    assert_eq!(then("./other:/d"), [false]);
    assert_eq!(then("./v2/data:/d"), [false]);
    assert_eq!(then("./data:/new, ../data:/d"), [false, true]);

    let removed = Earlier {
        volumes: Some([volume.clone()].into()),
        ..Earlier::default()
    };
    assert_eq!(
        has_it(&deploy(&mounting("../data:/d"), &[], &removed).unwrap()),
        [true]
    );
}

#[test]
fn the_home_directory_is_that_of_the_first_deployment() {
    let device = |path| {
        format!("volumes: {{vol: {{driver_opts: {{type: none, o: bind, device: '{path}/v'}}}}}}")
    };
    let deployed = first(
        &(mounting("/Users/dev/db:/db, vol:/v") + &device("/Users/dev")),
        &[],
    );
    for home in ["~", "${HOME}", "${UNSET_IN_TEST:-~}"] {
        let text = mounting(&format!("'{home}/db:/db', vol:/v")) + &device("$HOME");
        assert_eq!(deployed.then(&text, &[]).specs, deployed.specs, "{home}");
    }

    let renamed = mounting("~/db:/db, ~/new:/new").replace(" a:", " b:");
    assert_eq!(
        deployed.then(&renamed, &[]).mounts(),
        ["/Users/dev/db[]:/db", "/Users/dev/new[]:/new"]
    );
}

#[test]
fn a_temporary_checkout_keeps_the_nodes_paths_or_is_refused() {
    let checkout = |earlier| Earlier {
        is_checkout: true,
        ..earlier
    };
    let local = Earlier {
        local_node: Some("n1".to_owned()),
        ..Earlier::default()
    };
    let (text, files) = (
        mounting("./data:/data, ./conf:/conf:ro"),
        &[("conf/a", 1)][..],
    );
    let deployed = deploy(&text, files, &local).unwrap();
    let on_node = format!("{text}\nx-shoal-mounts: {{./conf: node}}");

    let kept = deploy(&on_node, files, &checkout(deployed.as_earlier())).unwrap();
    assert_eq!(kept.task(), deployed.task());

    for (text, files, earlier, reason) in [
        (&text, files, deployed.as_earlier(), "gets no commits"),
        (&on_node, files, Earlier::default(), "is temporary"),
        (&text, &[], Earlier::default(), "not in the repository"),
    ] {
        let error = deploy(text, files, &checkout(earlier)).err().unwrap();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
