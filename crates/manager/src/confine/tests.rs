use std::collections::BTreeSet;

use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    Allow, ConfigId, Id, SecretId, Timestamp, Version,
    object::{Config, File, Fork, Kind, Secret},
    spec::{
        Bind, FileReference, InterfaceSysctl, LanDriver, LogDriver, Mount, MountKind,
        NetworkAttachmentSpec, NetworkSpec, PortConfig, Protocol, PublishMode, Route, STACK_LABEL,
        SeccompMode, ServiceMode, ServiceSpec, SwarmLan,
    },
};

use super::{Confinement, inherit_mark, rules::Labels};
use crate::testing;

type Edit = fn(&mut ServiceSpec);

fn pairs(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|&(k, v)| (k.into(), v.into())).collect()
}

fn of_stack(stack: &str) -> Labels {
    pairs(&[(STACK_LABEL, stack)])
}

fn spec(stack: &str, name: &str) -> ServiceSpec {
    let mut spec = testing::service_spec(name, ServiceMode::Replicated { replicas: 1 });
    spec.labels = of_stack(stack);
    spec
}

/// Joins the network `front`, which belongs to no stack.
fn join(spec: &mut ServiceSpec, aliases: &[&str]) {
    spec.task.networks.push(NetworkAttachmentSpec {
        network: testing::network_id(3),
        aliases: aliases.iter().map(|&alias| alias.to_owned()).collect(),
    });
}

fn mount(spec: &mut ServiceSpec, kind: MountKind) {
    let (target, read_only) = ("/data".into(), false);
    let mounts = &mut spec.task.container.mounts;
    mounts.push(Mount {
        kind,
        target,
        read_only,
    });
}

fn bind(source: &str) -> MountKind {
    MountKind::Bind(Bind {
        source: source.into(),
        propagation: String::new(),
        non_recursive: false,
        create_mountpoint: false,
    })
}

fn volume(name: &str, labels: Labels, options: &[(&str, &str)]) -> MountKind {
    MountKind::Volume {
        name: name.to_owned(),
        no_copy: false,
        labels,
        driver_options: pairs(options),
        subpath: String::new(),
    }
}

fn plain(name: &str) -> MountKind {
    volume(name, Labels::new(), &[])
}

/// Refers to object `n` under a name that looks like one of the stack's own.
fn file<K>(n: u8) -> FileReference<Id<K>> {
    FileReference {
        id: Id::from_random([n; 17]),
        name: "shop_key".to_owned(),
        target: "key".to_owned(),
        uid: String::new(),
        gid: String::new(),
        mode: 0o444,
    }
}

fn publish(spec: &mut ServiceSpec, published: u16) {
    spec.endpoint.ports.push(PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published,
        mode: PublishMode::Ingress,
    });
}

fn option(spec: &mut ServiceSpec, key: &str, text: &str) {
    spec.task.extensions.options.set(key, text).unwrap();
}

fn log(spec: &mut ServiceSpec, name: &str, options: &[(&str, &str)]) {
    let (name, options) = (name.to_owned(), pairs(options));
    spec.task.log_driver = Some(LogDriver { name, options });
}

fn route(spec: &mut ServiceSpec, text: &str) {
    spec.extensions.routes.push(Route::parse("", text).unwrap());
}

/// The stack `blog` has a service in `front`, and the stack `shop_eu` has a volume. Secret and config 1 belong to `shop`, and
/// secret and config 2 to `blog`.
fn state() -> State {
    let mut changes = testing::cluster_changes();
    for (n, stack, name) in [(1, "shop", "shop_key"), (2, "blog", "shop_lookalike")] {
        let mut secret = Secret::new(SecretId::from_random([n; 17]), name, File::new("s"));
        let mut config = Config::new(ConfigId::from_random([n; 17]), name, File::new("c"));
        (secret.labels, config.labels) = (of_stack(stack), of_stack(stack));
        changes.extend([Change::create_named(secret), Change::create_named(config)]);
    }
    let (mut blog, mut eu) = (spec("blog", "blog_web"), spec("shop_eu", "shop_eu_db"));
    join(&mut blog, &["postgres", "web"]);
    mount(&mut eu, volume("shop_eu_data", of_stack("shop_eu"), &[]));
    for (n, spec) in [(1, blog), (2, eu)] {
        let (id, spec) = (testing::service_id(n), Box::new(spec));
        changes.push(Change::CreateService { id, spec });
    }
    let (mut state, at) = (State::default(), Timestamp::EPOCH);
    state.apply(Version(1), &Command { at, changes }).unwrap();
    state
}

fn exceptions(text: &str) -> Vec<Allow> {
    text.split_whitespace()
        .map(|one| one.parse().unwrap())
        .collect()
}

fn shop(allow: &[Allow]) -> Confinement<'_> {
    Confinement {
        stack: "shop",
        allow,
    }
}

fn check(allow: &str, edit: Edit) -> Result<(), String> {
    let mut spec = spec("shop", "shop_web");
    edit(&mut spec);
    let checked = shop(&exceptions(allow)).service(&state(), &spec);
    checked.map_err(|refusal| refusal.to_string())
}

#[test]
fn an_ordinary_service_needs_no_exception() {
    let ordinary: Edit = |s| {
        mount(s, plain(""));
        mount(s, plain("shop_data_{{.Task.Slot}}"));
        mount(s, volume("shop_data", of_stack("shop"), &[("size", "1g")]));
        log(s, "", &[("max-size", "1m")]);
        route(s, "shop.example.com:80,auth=shop_key");
        let container = &mut s.task.container;
        container.secrets.push(file(1));
        container.configs.push(file(1));
        container.cap_add.push("cap_net_bind_service".to_owned());
        container.hostname = "{{.Service.Name}}-{{.Task.Slot}}".to_owned();
        container.oom_score_adj = 500;
    };
    assert_eq!(check("", ordinary), Ok(()));
    assert_eq!(
        check("network=front", |s| join(s, &["store", "web"])),
        Ok(())
    );
}

#[test]
fn each_refusal_names_the_exception_that_lifts_it() {
    let cases: &[(&str, Edit)] = &[
        ("bind=/", |s| mount(s, bind("/"))),
        ("bind=/run/docker.sock", |s| {
            mount(s, bind("/run/docker.sock"));
        }),
        ("discover", |s| {
            mount(s, bind("/run/docker.sock"));
            s.task.extensions.discover_socket = true;
        }),
        ("bind=/run", |s| {
            mount(s, bind("/run"));
            s.task.extensions.discover_socket = true;
        }),
        ("volume-driver=local", |s| {
            mount(s, volume("", Labels::new(), &[("o", "bind")]));
        }),
        ("volume-driver=nfs", |s| {
            mount(s, plain("shop_data").with_driver("nfs"));
        }),
        ("volume=shop_eu_new", |s| mount(s, plain("shop_eu_new"))),
        ("volume=shop_{{/**/}}eu_data", |s| {
            mount(s, plain("shop_{{/**/}}eu_data"));
        }),
        ("volume=blog_data", |s| mount(s, plain("blog_data"))),
        ("volume=shop_eu_data", |s| mount(s, plain("shop_eu_data"))),
        ("cap=SYS_ADMIN", |s| {
            s.task.container.cap_add.push("CAP_SYS_ADMIN".to_owned());
        }),
        ("cap=ALL", |s| {
            s.task.container.cap_add.push("all".to_owned());
        }),
        ("security-opt", |s| {
            s.task.container.privileges.seccomp = SeccompMode::Unconfined;
        }),
        ("security-opt", |s| {
            s.task.container.privileges.apparmor_disabled = true;
        }),
        ("sysctl=a.b", |s| {
            s.task.container.sysctls = pairs(&[("a.b", "1")]);
        }),
        ("sysctl=net.ipv4.conf.IFNAME.x", |s| {
            let list = InterfaceSysctl::parse_list("net.ipv4.conf.IFNAME.x=1").unwrap();
            s.task.extensions.interface_sysctls = [(testing::network_id(3), list)].into();
        }),
        ("oom-score-adj", |s| s.task.container.oom_score_adj = -1),
        ("metadata", |s| {
            let labels = &mut s.task.container.labels;
            labels.insert("shoal.metadata".to_owned(), "allow".to_owned());
        }),
        ("network=host", |s| s.task.host_network = true),
        ("network=front", |s| join(s, &[])),
        ("device=/dev/fuse", |s| option(s, "devices", "/dev/fuse:/a")),
        ("device=a.com/b=c", |s| option(s, "devices", "a.com/b=c")),
        ("security-opt", |s| option(s, "apparmor", "other")),
        ("cap=SYS_NICE", |s| option(s, "cpu_shares", "2048")),
        ("port=22", |s| {
            publish(s, 22);
            option(s, "port_addresses", "127.0.0.1:22:80/tcp");
        }),
        ("port=22", |s| publish(s, 22)),
        ("port=auto", |s| publish(s, 0)),
        ("log-driver=gelf", |s| log(s, "gelf", &[])),
        ("log-driver=syslog", |s| {
            log(s, "", &[("syslog-address", "unix:///a")]);
        }),
        ("secret=shop_lookalike", |s| {
            s.task.container.secrets.push(file(2));
        }),
        ("config=shop_lookalike", |s| {
            s.task.container.configs.push(file(2));
        }),
        ("secret=shop_lookalike", |s| {
            route(s, "a.example.com:80,cert=shop_lookalike");
        }),
        ("host=*", |s| route(s, "*:80")),
        ("forward-auth=blog_web", |s| {
            route(s, "a.example.com:80,forward-auth=blog_web");
        }),
        ("forward-auth=shop_eu_new", |s| {
            route(s, "a.example.com:80,forward-auth=shop_eu_new");
        }),
        ("host=*.example.com", |s| route(s, "*.example.com:80")),
        ("alias=example.com", |s| {
            s.task.container.hostname = "example.com".to_owned();
        }),
    ];
    for (allow, edit) in cases {
        let refusal = check("", *edit).expect_err(allow);
        assert!(refusal.ends_with(&format!("--allow {allow}")), "{refusal}");
        assert_eq!(check(allow, *edit), Ok(()), "{allow}");
    }
}

#[test]
fn no_exception_permits_a_privileged_container_or_a_host_namespace() {
    let cases: [Edit; 7] = [
        |s| option(s, "privileged", "true"),
        |s| option(s, "pid", "host"),
        |s| option(s, "ipc", "host"),
        |s| option(s, "uts", "host"),
        |s| option(s, "cgroup", "host"),
        |s| option(s, "userns_mode", "host"),
        |s| option(s, "runtime", "runc"),
    ];
    for edit in cases {
        let refusal = check("cap=ALL security-opt network=host", edit).unwrap_err();
        assert!(refusal.ends_with("as an administrator"), "{refusal}");
    }
    assert_eq!(check("", |s| option(s, "network_mode", "none")), Ok(()));
}

#[test]
fn a_token_shares_only_a_network_that_it_could_have_itself() {
    let (plain, mut shared) = (spec("shop", "shop_vpn"), spec("shop", "shop_proxy"));
    join(&mut shared, &[]);
    let create = |(n, spec)| Change::CreateService {
        id: testing::service_id(n),
        spec: Box::new(spec),
    };
    let (mut state, at) = (state(), Timestamp::EPOCH);
    let changes = [(3, plain), (4, shared)].map(create).into();
    state.apply(Version(2), &Command { at, changes }).unwrap();

    // The token has removed the network, but a rollback would restore it.
    let changes = vec![Change::UpdateServiceSpec {
        id: testing::service_id(4),
        version: Version(2),
        spec: Box::new(spec("shop", "shop_proxy")),
    }];
    state.apply(Version(3), &Command { at, changes }).unwrap();

    for (owner, allow, is_allowed) in [
        ("shop_vpn", "", true),
        ("shop_proxy", "", false),
        ("shop_proxy", "network=front", true),
        ("shop_missing", "", false),
        ("shop_eu_db", "", false),
        ("blog_web", "network=front", false),
    ] {
        let mut spec = spec("shop", "shop_web");
        option(&mut spec, "network_mode", &format!("service:{owner}"));
        let checked = shop(&exceptions(allow)).service(&state, &spec);
        assert_eq!(checked.is_ok(), is_allowed, "{owner}: {checked:?}");
    }
}

#[test]
fn names_and_labels_cannot_impersonate_another_stack() {
    let cases: &[(&str, Edit)] = &[
        ("set the label", |s| s.labels.clear()),
        ("set the label", |s| s.labels = of_stack("blog")),
        ("set the label", |s| {
            s.task.container.labels = of_stack("blog");
        }),
        ("set the label", |s| {
            mount(s, volume("shop_a", of_stack("blog"), &[]));
        }),
        ("must start with shop_", |s| s.name = "blog_db".to_owned()),
        ("prefix of another stack", |s| {
            s.name = "shop_eu_web".to_owned();
        }),
        ("only {{.Task.Slot}}", |s| {
            mount(s, plain("shop_{{.Service.Labels.a}}"));
        }),
        ("write the value itself", |s| {
            let (image, subpath) = ("{{.Service.Labels.a}}".to_owned(), String::new());
            mount(s, MountKind::Image { image, subpath });
        }),
        ("alias=blog_web", |s| join(s, &["BLOG_web", "web"])),
        ("alias=blog_later", |s| join(s, &["blog_later", "web"])),
        ("alias=postgres", |s| join(s, &["postgres", "web"])),
        ("alias=tasks.web", |s| join(s, &["tasks.web", "web"])),
        ("alias=web", |s| {
            join(s, &[]);
            s.task.container.hostname = "web".to_owned();
        }),
        ("alias={{.service.labels.a}}", |s| {
            join(s, &["web"]);
            s.task.container.hostname = "{{.Service.Labels.a}}".to_owned();
        }),
        ("resolves in the stack shop_us", |s| {
            s.name = "shop_us_web".to_owned();
            join(s, &["web"]);
        }),
    ];
    for (expected, edit) in cases {
        let refusal = check("network=front", *edit).expect_err(expected);
        assert!(refusal.contains(expected), "{expected}: {refusal}");
    }
}

#[test]
fn a_new_network_is_an_overlay_of_the_stack() {
    let state = state();
    let check = |allow: &str, edit: fn(&mut NetworkSpec)| {
        let mut spec = NetworkSpec {
            name: "shop_back".to_owned(),
            labels: of_stack("shop"),
            driver_options: pairs(&[(NetworkSpec::ENCRYPTED, "")]),
            ..NetworkSpec::default()
        };
        edit(&mut spec);
        let checked = shop(&exceptions(allow)).network(&state, &spec);
        checked.err().map(|refusal| refusal.field)
    };
    assert_eq!(check("", |_| {}), None);
    assert_eq!(check("", |n| n.labels.clear()), Some("Labels"));
    assert_eq!(check("", |n| n.name = "edge".to_owned()), Some("Name"));
    assert_eq!(check("network=edge", |n| n.name = "edge".to_owned()), None);
    assert_eq!(check("", |n| n.ingress = true), Some("Ingress"));
    let vxlan = |n: &mut NetworkSpec| n.driver_options = pairs(&[(NetworkSpec::VXLAN_IDS, "7")]);
    assert_eq!(check("", vxlan), Some("Options"));
    let subnet = |n: &mut NetworkSpec| n.ipam.subnet = "10.0.0.0/9".parse().ok();
    assert_eq!(check("", subnet), Some("IPAM.Config.Subnet"));
    assert_eq!(check("subnet", subnet), None);
    let lan = |n: &mut NetworkSpec| {
        n.extensions.lan = Some(SwarmLan::PerNode {
            driver: LanDriver::Macvlan,
            config: "lan".to_owned(),
            resolved: None,
        });
    };
    assert_eq!(check("subnet", lan), Some("Driver"));
    let secret = shop(&[]).new_object(&state, Kind::Secret, "blog_key", &of_stack("shop"));
    assert!(secret.is_err());
}

#[test]
fn a_mark_lasts_until_an_administrator_replaces_the_volume_or_image() {
    let mut stored = spec("shop", "shop_web");
    for name in ["", "shop_data", "shared"] {
        mount(&mut stored, plain(name));
    }
    let mut scaled = stored.clone();
    shop(&exceptions("volume=shared")).mark(None, &mut stored);
    let mark = stored.extensions.confined.clone().unwrap();
    assert_eq!(mark.volumes, BTreeSet::from(["shop_data".to_owned()]));
    assert_eq!(mark.images, BTreeSet::from(["shoal/hello".to_owned()]));

    let mut replaced = spec("shop", "shop_web");
    "other".clone_into(&mut replaced.task.container.image);
    inherit_mark(&stored, &mut scaled);
    inherit_mark(&stored, &mut replaced);
    assert_eq!(scaled.extensions.confined, Some(mark));
    assert_eq!(replaced.extensions.confined, None);
}

#[test]
fn a_token_keeps_the_image_of_an_administrator_but_cannot_unmark_its_own() {
    let marked_images = |stored: &ServiceSpec| {
        let mut scaled = spec("shop", "shop_web");
        shop(&[]).mark(Some(stored), &mut scaled);
        scaled.extensions.confined.unwrap().images.len()
    };
    let mut stored = spec("shop", "shop_web");
    assert_eq!(marked_images(&stored), 0);
    shop(&[]).mark(None, &mut stored);
    assert_eq!(marked_images(&stored), 1);
    "other".clone_into(&mut stored.task.container.image);
    stored.extensions.confined = None;
    assert_eq!(marked_images(&stored), 1);
}

#[test]
fn a_mark_survives_another_spelling_of_its_image() {
    let (mut stored, mut scaled) = (spec("shop", "shop_web"), spec("shop", "shop_web"));
    "docker.io/library/web".clone_into(&mut stored.task.container.image);
    shop(&[]).mark(None, &mut stored);
    "web:latest".clone_into(&mut scaled.task.container.image);
    inherit_mark(&stored, &mut scaled);
    let images = scaled.extensions.confined.unwrap().images;
    assert_eq!(images, BTreeSet::from(["web:latest".to_owned()]));
}

#[test]
fn a_gpu_that_a_node_declares_without_cdi_needs_no_exception() {
    let (kind, count) = ("gpu".to_owned(), 1);
    let gpu = shoal_types::spec::GenericResource::Discrete { kind, count };
    let mut web = spec("shop", "shop_web");
    web.task.reservations.generic.push(gpu.clone());

    for device in [None, Some("nvidia.com/gpu=0")] {
        let (mut state, mut node) = (state(), testing::node(9));
        node.description.resources.generic.push(gpu.clone());
        let extensions = &mut node.description.extensions;
        extensions.feature_level = shoal_types::format::FeatureLevel::CURRENT;
        extensions.cdi_devices.extend(device.map(str::to_owned));
        let (at, changes) = (Timestamp::EPOCH, vec![Change::CreateNode(Box::new(node))]);
        state.apply(Version(2), &Command { at, changes }).unwrap();

        assert_eq!(shop(&[]).service(&state, &web).is_ok(), device.is_none());
    }
}

#[test]
fn a_gpu_needs_an_exception_unless_a_token_has_reserved_it_for_that_service() {
    let reserve: Edit = |s| {
        let (kind, count) = ("NVIDIA-GPU".to_owned(), 1);
        s.task.reservations.generic =
            vec![shoal_types::spec::GenericResource::Discrete { kind, count }];
    };
    assert!(check("device=nvidia.com/gpu=0", reserve).is_err());
    assert_eq!(check("device=nvidia.com/gpu=all", reserve), Ok(()));
    assert!(
        check("device=a.com/gpu=all", |s| option(
            s,
            "devices",
            "a.com/gpu=0"
        ))
        .is_ok()
    );
    assert!(
        check("device=a.com/gpu=all", |s| option(
            s,
            "devices",
            "a.com/disk=0"
        ))
        .is_err()
    );

    for is_from_token in [false, true] {
        let (mut state, mut web) = (state(), spec("shop", "shop_web"));
        reserve(&mut web);
        web.extensions.confined = is_from_token.then(Default::default);
        let (id, spec, at) = (
            testing::service_id(3),
            Box::new(web.clone()),
            Timestamp::EPOCH,
        );
        let changes = vec![Change::CreateService { id, spec }];
        state.apply(Version(2), &Command { at, changes }).unwrap();

        assert_eq!(shop(&[]).service(&state, &web).is_ok(), is_from_token);
        "shop_other".clone_into(&mut web.name);
        assert!(shop(&[]).service(&state, &web).is_err());
    }
}

#[test]
fn a_token_keeps_but_cannot_invent_a_migrated_path() {
    let claiming = |name: &str, path: &str| {
        let mut spec = spec("shop", "shop_web");
        let labels = pairs(&[("shoal.migrated.from", path)]);
        mount(&mut spec, volume(name, labels, &[]));
        spec
    };
    let (mut state, at) = (state(), Timestamp::EPOCH);
    let changes = vec![Change::CreateService {
        id: testing::service_id(3),
        spec: Box::new(claiming("shop_data", "/srv/data")),
    }];
    state.apply(Version(2), &Command { at, changes }).unwrap();

    for (name, path, expected) in [
        ("shop_data", "/srv/data", true),
        ("shop_data", "/srv/scripts", false),
        ("shop_other", "/srv/data", false),
    ] {
        let checked = shop(&[]).service(&state, &claiming(name, path));
        assert_eq!(checked.is_ok(), expected, "{name} {path}");
    }
}

#[test]
fn a_refusal_names_the_label_of_its_option() {
    for (key, value) in [
        ("privileged", "true"),
        ("pid", "host"),
        ("devices", "/dev/fuse"),
        ("cpu_shares", "2048"),
        ("network_mode", "service:other"),
    ] {
        let mut spec = spec("shop", "shop_web");
        option(&mut spec, key, value);

        let refusal = shop(&[]).service(&state(), &spec).unwrap_err();
        assert_eq!(refusal.field, format!("Labels.shoal.container.{key}"));
    }
}

#[test]
fn a_copy_needs_the_exception_of_its_original() {
    const FORK: &str = "shop-TRY-0000";
    let (mut state, allow) = (state(), ["bind=/srv/a:ro".parse().unwrap()]);
    let token = |stack| Confinement {
        stack,
        allow: &allow,
    };
    let mut fork = Fork {
        source: "shop".into(),
        paths: ["/srv/a".into()].into(),
        ..Fork::default()
    };
    let rules = fork.rules(FORK);
    let volumes = [
        ("shop_data", Some("shop")),
        ("shop_imported1", None),
        ("shop_eu_data", Some("shop_eu")),
        ("media", None),
    ];
    fork.withheld = token("shop").withheld(&state, &rules, volumes.into_iter());

    let change = state.edit_project(FORK, |own| own.origin = Some(Box::new(fork)));
    let (at, changes) = (Timestamp::EPOCH, Vec::from_iter(change));
    state.apply(Version(2), &Command { at, changes }).unwrap();

    let path = rules.path_volume("/srv/a".as_ref());
    for (name, read_only, is_allowed) in [
        ("shop_data", false, true),
        ("shop_imported1", true, false),
        ("shop_imported{{.Task.Slot}}", true, false),
        ("shop_eu_data", true, false),
        ("media", true, false),
        (path.as_str(), true, true),
        (path.as_str(), false, false),
    ] {
        let mut new = spec(FORK, &rules.rename("shop_web"));
        mount(&mut new, plain(&rules.rename(name)));
        new.task.container.mounts[0].read_only = read_only;
        assert_eq!(
            token(FORK).service(&state, &new).is_ok(),
            is_allowed,
            "{name}"
        );
    }
    for (name, is_allowed) in [
        ("shop_old", true),
        ("/srv/a", true),
        ("media", false),
        ("/srv", false),
    ] {
        assert_eq!(
            token("shop").extra_copy(&state, name).is_ok(),
            is_allowed,
            "{name}"
        );
    }
}
