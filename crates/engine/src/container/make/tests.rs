use std::{net::Ipv4Addr, path::Path};

use oci_spec::runtime::{Capability, LinuxNamespaceType};
use shoal_types::{
    ContainerId,
    spec::{Resources, Ulimit},
};

use super::{capabilities::capability_set, *};
use crate::blueprint::HostOptions;

pub(crate) fn blueprint() -> Blueprint {
    Blueprint {
        id: ContainerId::from_random([7; 32]),
        name: "web.3".to_owned(),
        spec: ContainerSpec::new("busybox"),
        mounts: Vec::new(),
        host: HostOptions::default(),
        limits: Resources::default(),
        reservations: Resources::default(),
        log: None,
        network: NetworkMode::Own,
        keeps_layer: false,
    }
}

fn image() -> ImageDefaults {
    ImageDefaults {
        entrypoint: vec!["/entry".to_owned()],
        cmd: vec!["a".to_owned(), "b".to_owned()],
        env: ["PATH=/bin", "GONE=1", "SHOAL_NODE_HOSTNAME="]
            .map(str::to_owned)
            .into(),
        user: "www".to_owned(),
        dir: "/srv".to_owned(),
        ..ImageDefaults::default()
    }
}

fn around() -> NodeContext {
    NodeContext {
        hostname: "host-a".to_owned(),
        search: words(&["example.org"]),
        log: LogDriver {
            name: "json-file".to_owned(),
            options: [("max-size".to_owned(), "1k".to_owned())].into(),
        },
        files: NodeFiles {
            hosts: "127.0.0.1 localhost\n".to_owned(),
            resolv_conf: "nameserver 192.0.2.1\nsearch lan\n".to_owned(),
        },
        capabilities: None,
        apparmor: None,
        runtime: None,
        defaults: Arc::default(),
    }
}

fn build_at(blueprint: &Blueprint, place: RunContext) -> Result<CreateRequest, SpecError> {
    let directory = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(directory.path().to_owned()).unwrap();
    request(blueprint, &image(), &around(), &volumes, place, Vec::new())
}

fn build(blueprint: &Blueprint) -> Result<CreateRequest, SpecError> {
    build_at(blueprint, RunContext::default())
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|w| (*w).to_owned()).collect()
}

#[test]
fn command_and_args_follow_dockers_rules() {
    let image = image();
    let case = |c: &[&str], a: &[&str]| command(&words(c), &words(a), &image).unwrap();
    assert_eq!(case(&[], &[]), words(&["/entry", "a", "b"]));
    assert_eq!(case(&[], &["x"]), words(&["/entry", "x"]));
    assert_eq!(case(&["/other"], &[]), words(&["/other"]));
    assert_eq!(case(&["/other"], &["x"]), words(&["/other", "x"]));
    assert_eq!(
        command(&[], &[], &ImageDefaults::default()),
        Err(SpecError::NoCommand)
    );
}

#[test]
fn environment_is_the_images_under_the_containers() {
    let mut wanted = blueprint();
    wanted.spec.env = words(&["GONE", "SLOT=3", "A=b=c"]);
    let request = build(&wanted).unwrap();
    let process = request.spec.process().clone().unwrap();
    let env = process.env().clone().unwrap();
    assert!(env.contains(&"PATH=/bin".to_owned()));
    assert!(env.contains(&"SLOT=3".to_owned()) && env.contains(&"A=b=c".to_owned()));
    assert!(!env.iter().any(|v| v.starts_with("GONE")));
    assert!(!env.iter().any(|v| v.starts_with("SHOAL_TASK")), "{env:?}");
    assert!(env.contains(&"SHOAL_NODE_HOSTNAME=host-a".to_owned()));
    assert_eq!(process.cwd(), Path::new("/srv"));
    assert_eq!(request.user, "www");
    assert_eq!(request.id, wanted.id.to_string());
}

#[test]
fn output_goes_where_the_container_says_and_else_where_the_node_does() {
    let log = |driver: Option<(&str, &[(&str, &str)])>| {
        let log = driver.map(|(name, options)| LogDriver {
            name: name.to_owned(),
            options: options
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect(),
        });
        let wanted = Blueprint { log, ..blueprint() };
        build(&wanted).map(|request| request.log)
    };
    let files = |max_size, max_files| LogConfig {
        max_size: Some(max_size),
        max_files,
        ..LogConfig::default()
    };
    assert_eq!(log(None).unwrap(), files(1000, 1));
    let three = [("max-file", "3")];
    assert_eq!(log(Some(("json-file", &three))).unwrap(), files(1000, 3));
    assert_eq!(log(Some(("local", &three))).unwrap(), files(20_000_000, 3));
    assert!(log(Some(("none", &[]))).unwrap().discard);
    assert!(matches!(
        log(Some(("splunk", &[]))),
        Err(SpecError::Log(LogDriverError::Driver { .. }))
    ));
}

#[test]
fn limits_become_the_cgroups() {
    let mut wanted = blueprint();
    wanted.limits = Resources {
        nano_cpus: 500_000_000,
        memory_bytes: 64 << 20,
        pids: 50,
        generic: Vec::new(),
    };
    wanted.host.limits.memory_and_swap = -1;
    wanted.host.limits.cpuset_cpus = "0".to_owned();
    let request = build(&wanted).unwrap();
    let linux = request.spec.linux().clone().unwrap();
    let resources = linux.resources().clone().unwrap();
    let memory = resources.memory().unwrap();
    assert_eq!((memory.limit(), memory.swap()), (Some(64 << 20), Some(-1)));
    let cpu = resources.cpu().as_ref().unwrap();
    assert_eq!(
        (cpu.quota(), cpu.cpus().as_deref()),
        (Some(50_000), Some("0"))
    );
    assert_eq!(resources.pids().unwrap().limit(), 50);
    assert!(
        resources.devices().is_some(),
        "the default device rules stay"
    );
}

#[test]
fn capabilities_are_added_and_dropped_by_name() {
    use Capability::{Chown, Kill, NetAdmin, SysAdmin};
    let defaults: Capabilities = [Chown, Kill].into();
    let set = |add: &[&str], drop: &[&str]| capability_set(&defaults, &words(add), &words(drop));
    let only = |set: &[Capability]| Ok(set.iter().copied().collect());
    let all_except = |set: &[Capability]| {
        let all = capabilities::all_capabilities();
        Ok(all.filter(|known| !set.contains(known)).collect())
    };
    assert_eq!(set(&["NET_ADMIN"], &["cap_kill"]), only(&[Chown, NetAdmin]));
    assert_eq!(set(&["KILL"], &["KILL"]), only(&[Chown, Kill]));
    assert_eq!(set(&[], &["ALL"]), only(&[]));
    assert_eq!(set(&["KILL"], &["all", "KILL"]), only(&[Kill]));
    assert_eq!(set(&["ALL"], &[]), all_except(&[]));
    assert_eq!(set(&["ALL"], &["ALL"]), all_except(&[]));
    assert_eq!(set(&["all"], &["SYS_ADMIN"]), all_except(&[SysAdmin]));
    assert_eq!(set(&["ALL", "KILL"], &["ALL", "KILL"]), all_except(&[Kill]));
    let unknown = Err(SpecError::Capability {
        name: "FLY".to_owned(),
    });
    assert_eq!(set(&["FLY"], &[]), unknown);
    assert_eq!(set(&["ALL"], &["FLY"]), unknown);
}

#[test]
fn an_update_without_a_pids_limit_lifts_it() {
    let resources = resources_of(&blueprint()).unwrap();
    assert_eq!(resources.pids().unwrap().limit(), -1);
}

#[test]
fn hosts_and_resolver_name_the_container_and_the_embedded_server() {
    let mut wanted = blueprint();
    wanted.spec.hostname = "web".to_owned();
    wanted.spec.hosts = words(&["1.2.3.4 db db2", "host-gateway host.docker.internal"]);
    let place = RunContext {
        addresses: vec![[172, 17, 0, 5].into(), "fd00::5".parse().unwrap()],
        gateway: Some(Ipv4Addr::new(172, 17, 0, 1)),
        joins: Joins::default(),
        variables: Vec::new(),
    };
    let etc = build_at(&wanted, place).unwrap().etc;
    let hosts = String::from_utf8(etc.hosts).unwrap();
    assert!(hosts.contains("1.2.3.4\tdb db2\n172.17.0.1\thost.docker.internal\n"));
    assert!(
        hosts.ends_with("172.17.0.5\tweb\nfd00::5\tweb\n"),
        "{hosts}"
    );
    assert_eq!(
        String::from_utf8(etc.resolv_conf).unwrap(),
        "nameserver 127.0.0.11\nsearch example.org\noptions ndots:0\n"
    );
}

#[test]
fn in_its_hosts_network_a_container_has_its_hosts_names() {
    let mut wanted = blueprint();
    wanted.network = NetworkMode::Host;
    let request = build(&wanted).unwrap();
    let linux = request.spec.linux().clone().unwrap();
    let mut namespaces = linux.namespaces().iter().flatten();
    assert!(namespaces.all(|namespace| namespace.typ() != LinuxNamespaceType::Network));
    assert_eq!(request.spec.hostname().as_deref(), Some("host-a"));
    let files = around().files;
    assert_eq!(request.etc.hosts, files.hosts.as_bytes());
    assert_eq!(request.etc.resolv_conf, files.resolv_conf.as_bytes());

    wanted.spec.dns.nameservers = words(&["192.0.2.9"]);
    wanted.spec.hosts = words(&["1.2.3.4 db"]);
    wanted.spec.hostname = "own".to_owned();
    let request = build(&wanted).unwrap();
    assert_eq!(
        String::from_utf8(request.etc.resolv_conf).unwrap(),
        "search lan\nnameserver 192.0.2.9\n"
    );
    let hosts = String::from_utf8(request.etc.hosts).unwrap();
    assert!(hosts.contains("1.2.3.4\tdb\n"), "{hosts}");
    assert_eq!(request.spec.hostname().as_deref(), Some("own"));
}

#[test]
fn a_privileged_container_has_everything_and_others_only_what_they_name() {
    let usual = build(&blueprint()).unwrap();
    assert!(usual.seccomp.is_some());
    let mut wanted = blueprint();
    wanted.host.privileged = true;
    let request = build(&wanted).unwrap();
    assert!(request.seccomp.is_none());
    let linux = request.spec.linux().clone().unwrap();
    assert_eq!(linux.masked_paths().as_deref(), Some(&[][..]));
    assert_eq!(linux.readonly_paths().as_deref(), Some(&[][..]));
    let sets = request
        .spec
        .process()
        .clone()
        .unwrap()
        .capabilities()
        .clone();
    assert_eq!(sets.unwrap().effective().as_ref().unwrap().len(), 41);
}

#[test]
fn shared_namespaces_are_joined_by_the_others_process() {
    let other = ContainerId::from_random([8; 32]);
    let mut wanted = blueprint();
    wanted.host.pid = Share::Of(other);
    wanted.host.ipc = Share::Host;
    let place = RunContext {
        joins: Joins {
            pid: Some(17),
            ..Joins::default()
        },
        ..RunContext::default()
    };
    let request = build_at(&wanted, place).unwrap();
    let linux = request.spec.linux().clone().unwrap();
    let namespaces = linux.namespaces().clone().unwrap();
    let of = |kind| namespaces.iter().find(|namespace| namespace.typ() == kind);
    let pid = of(LinuxNamespaceType::Pid).and_then(|pid| pid.path().clone());
    assert_eq!(pid.as_deref(), Some(Path::new("/proc/17/ns/pid")));
    assert!(of(LinuxNamespaceType::Ipc).is_none());
    let mounts = request.spec.mounts().clone().unwrap();
    let shm = mounts
        .iter()
        .find(|mount| *mount.destination() == Path::new("/dev/shm"));
    assert_eq!(
        shm.unwrap().source().as_deref(),
        Some(Path::new("/dev/shm"))
    );
}

#[test]
fn what_cannot_be_is_refused_by_name() {
    let refused = |edit: fn(&mut Blueprint)| {
        let mut wanted = blueprint();
        edit(&mut wanted);
        check(&wanted).unwrap_err().to_string()
    };
    let limit = |name: &str| Ulimit {
        name: name.to_owned(),
        soft: 10,
        hard: -1,
    };
    let mut good = blueprint();
    good.spec.ulimits = vec![limit("nofile")];
    assert_eq!(process::rlimits(&good.spec).unwrap()[0].hard(), u64::MAX);
    let ulimit = refused(|wanted| {
        wanted.spec.ulimits = vec![Ulimit {
            name: "x".to_owned(),
            soft: 1,
            hard: 1,
        }];
    });
    assert!(ulimit.starts_with("unknown ulimit \"x\""), "{ulimit}");
    let signal = refused(|wanted| wanted.spec.stop_signal = "SIGNOPE".to_owned());
    assert_eq!(signal, "invalid signal: SIGNOPE");
    let capability = refused(|wanted| wanted.spec.cap_add = words(&["FLY"]));
    assert!(capability.contains("\"FLY\""), "{capability}");
}
