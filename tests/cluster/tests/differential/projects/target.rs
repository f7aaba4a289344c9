//! The two systems that run the projects: Compose on one dockerd, and Shoal on three nodes.

use std::{path::Path, process::Command, sync::Mutex};

use cluster_tests::{
    Cluster, REGISTRY, Registry, binary, busybox_tar, cache, line::docker, program_tar,
};

use crate::differential::{data, machine::Machine, runner::Dockerd};

/// Runs in the test's mount namespace. `$1` is the data directory, and `$2` is Shoal's binary.
const PREPARE: &str = r#"
umask 022
mkdir -p /mnt/bin /mnt/projects /mnt/host/a /mnt/host/b /mnt/host/c /mnt/host/d
install "$1/tools.sh" /mnt/bin/get
ln -s "$2" /mnt/shoal
echo 'nameserver 127.0.0.1' >/mnt/resolv.conf
"#;

/// Adds the tools to a busybox root filesystem. `$1` is the data directory.
const IMAGE: &str = r#"
cd "$2/rootfs"
install "$1/tools.sh" bin/tools
for tool in serve once show get writable; do ln -s tools bin/$tool; done
install -s ../program-rootfs/program bin/list-containers
chmod 1777 tmp
install -d -o 33 -g 33 -m 750 seed
echo image | install -m 644 /dev/stdin seed/file
tar -cf ../box.tar .
"#;

const IMAGES: [(&str, &str); 3] = [
    ("box", "WORKDIR /"),
    ("box-volume", "VOLUME /var/db"),
    (
        "box-health",
        "HEALTHCHECK --interval=1s --retries=2 CMD wget -qO- 127.0.0.1",
    ),
];

pub(super) struct Target {
    pub dockerd: Option<Dockerd>,
    registry: Mutex<Registry>,
    pub cluster: Cluster,
    _machine: Machine,
}

impl Target {
    pub(super) fn shoal() -> Self {
        let (machine, cluster) = isolated_hosts(3);
        cluster.form(1);
        Self::new(machine, cluster, None)
    }

    pub(super) fn compose() -> Self {
        let (machine, mut cluster) = isolated_hosts(1);
        cluster.host_mut(0).purge().unwrap();
        let dockerd = Dockerd::start(cluster.host(0));
        let target = Self::new(machine, cluster, Some(dockerd));

        // Projects mount the socket by its usual path, which is in dockerd's private /run.
        let host = target.cluster.host(0);
        let socket = host.path("shoal.sock");
        docker(
            host,
            &format!("run --rm -v /run:/r box ln -s {socket} /r/docker.sock"),
        );
        target
    }

    fn new(machine: Machine, cluster: Cluster, dockerd: Option<Dockerd>) -> Self {
        let host = cluster.host(0);
        let directory = host.dir().join("image");
        busybox_tar(&directory).unwrap();
        program_tar(&directory, &data("../programs/list_containers.c")).unwrap();
        run_script(IMAGE, &directory);

        let tar = host.path("image/box.tar");
        for (name, change) in IMAGES {
            let command = r#"CMD ["serve", "box"]"#;
            host.docker(&[
                "import",
                "-c",
                "ENV PATH=/bin",
                "-c",
                command,
                "-c",
                change,
                &tar,
                name,
            ]);
        }

        Self {
            dockerd,
            registry: Mutex::new(Registry::start(host, false)),
            cluster,
            _machine: machine,
        }
    }

    /// Pushes an image with the variable `VERSION` as `REPOSITORY:latest`.
    pub(super) fn push(&self, repository: &str, version: &str) {
        let registry = self.registry.lock().unwrap();
        registry.push(repository, version);
        registry.put_manifest(repository, "latest");
    }

    /// Returns a command that runs `docker-compose` or `shoal` with a time limit.
    pub(super) fn client(&self) -> Command {
        let host = self.cluster.host(0);
        let mut command = host.in_network("timeout");
        command.args(["--kill-after=10", "150"]);
        if self.dockerd.is_some() {
            command.arg(cache().unwrap().join("python/bin/docker-compose"));
            command
                .env("DOCKER_HOST", host.socket())
                .env("DOCKER_BUILDKIT", "0");
        } else {
            command.arg(binary()).args(["--host", &host.socket()]);
        }

        command
            .env("DOCKER_CONFIG", host.path("docker-config"))
            .env("REGISTRY", REGISTRY);
        command
    }
}

/// Starts daemons that cannot see the caller's `/mnt`. The last host has a second, private address.
pub(super) fn isolated_hosts(count: usize) -> (Machine, Cluster) {
    let machine = Machine::isolate();
    run_script(PREPARE, &binary());

    let cluster = Cluster::with_hosts(count, |index, mut host| {
        host.set_binary(&data("projects/node.sh"));
        let line = if index + 1 == count {
            "address add 10.99.0.1/32 dev eth0"
        } else {
            "route add 10.99.0.1/32 dev eth0"
        };
        assert!(
            host.in_network("ip")
                .args(line.split(' '))
                .status()?
                .success()
        );
        Ok(host.with_short_log())
    });
    (machine, cluster)
}

fn run_script(script: &str, argument: &Path) {
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", script, "sh"])
        .arg(data("projects"))
        .arg(argument);
    assert!(shell.status().unwrap().success(), "failed to run {script}");
}
