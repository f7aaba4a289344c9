//! The phases of the full tier, in the order in which they run.

#[derive(Debug, Clone, Copy)]
pub(super) struct Phase {
    pub(super) name: &'static str,
    /// The phases whose files this one uses. They always run first, and reuse Cargo's cache.
    pub(super) after: &'static [&'static str],
    /// Shell code that installs what the command needs, with the functions of `tests/dependencies.sh`.
    pub(super) prerequisites: &'static str,
    pub(super) command: &'static str,
    /// Ends a phase that hangs. It includes the prerequisites, and allows for a busy machine.
    pub(super) limit_minutes: f32,
}

const CI_DEPENDENCIES: &str = "default_dependencies; ci_dependencies";

const fn alone(name: &'static str, command: &'static str) -> Phase {
    Phase {
        name,
        after: &[],
        prerequisites: "",
        command,
        limit_minutes: 120.0,
    }
}

const fn slow(name: &'static str, command: &'static str) -> Phase {
    Phase {
        after: &["build"],
        prerequisites: "previous_release",
        limit_minutes: 180.0,
        ..alone(name, command)
    }
}

/// The virtual machines run the program as it is shipped.
const fn vm(name: &'static str, command: &'static str) -> Phase {
    Phase {
        after: &["dist-build"],
        prerequisites: "default_dependencies",
        ..alone(name, command)
    }
}

pub(super) const PHASES: &[Phase] = &[
    alone(
        "build",
        "MALLOC_CONF=thp:always cargo test --workspace --locked --no-run --quiet",
    ),
    slow("ci", ".ci/run"),
    slow("rest-1", "tests/run.sh --rest --partition hash:1/2"),
    slow("rest-2", "tests/run.sh --rest --partition hash:2/2"),
    alone(
        "simulations",
        "cargo test --release --locked --package simulation -- --include-ignored",
    ),
    slow("slow-1", "tests/run.sh --slow --partition hash:1/4"),
    slow("slow-2", "tests/run.sh --slow --partition hash:2/4"),
    slow("slow-3", "tests/run.sh --slow --partition hash:3/4"),
    slow("slow-4", "tests/run.sh --slow --partition hash:4/4"),
    Phase {
        after: &["build"],
        ..vm(
            "vm-tests",
            "tests/vm.sh --tests encrypted::with_wireguard,isolation:: --only docker_names",
        )
    },
    Phase {
        prerequisites: CI_DEPENDENCIES,
        ..alone("dist-build", "tests/release.sh dist")
    },
    // These parts use the services and containers of the earlier ones.
    vm(
        "vm-host-1",
        "tests/vm.sh --release ${CARGO_TARGET_DIR:-target}/test-dist \
         --only docker_names,other_users,reload,limits,services,users_containers,\
         apparmor,oci_scope,systemds_view,upgrade,delegated,other_runtimes,protected_volume,\
         reboot,after_reboot,protected_volume_after_reboot,docker_names,removal,cloud_init,\
         node_add,debian_package",
    ),
    vm(
        "vm-host-2",
        "tests/vm.sh --release ${CARGO_TARGET_DIR:-target}/test-dist \
         --only lan_drivers,sampling,nfs_volumes,quotas,emulated_builds,\
         compose_project,automatic_updates,rootless,system_container,network_managers,firewalls",
    ),
    vm(
        "vm-home",
        "tests/vm.sh --release ${CARGO_TARGET_DIR:-target}/test-dist --home",
    ),
    vm(
        "vm-reboot",
        "tests/vm.sh --release ${CARGO_TARGET_DIR:-target}/test-dist --node-reboot",
    ),
    Phase {
        prerequisites: CI_DEPENDENCIES,
        ..vm(
            "vm-selinux",
            "tests/vm.sh --release ${CARGO_TARGET_DIR:-target}/test-dist --selinux-cluster",
        )
    },
    vm(
        "vm-machine",
        "tests/vm/machine.sh ${CARGO_TARGET_DIR:-target}/test-dist/shoal-*-linux-x86_64",
    ),
    Phase {
        prerequisites: CI_DEPENDENCIES,
        ..alone("release-build", "tests/release.sh build")
    },
    Phase {
        after: &["dist-build"],
        prerequisites: "default_dependencies; ci_dependencies; slow_dependencies; previous_release",
        ..alone("release-x86_64", "tests/release.sh x86_64 tutorial upgrade")
    },
    Phase {
        after: &["release-build"],
        ..alone("release-aarch64", "tests/release.sh aarch64")
    },
    Phase {
        after: &["build"],
        prerequisites: CI_DEPENDENCIES,
        ..alone("install", "tests/release.sh install cargo")
    },
    alone("clients", "tests/clients.sh"),
    Phase {
        prerequisites: "mdbook_program",
        limit_minutes: 15.0,
        ..alone("site", "mdbook build")
    },
    Phase {
        prerequisites: "cargo_deny_program; cargo fetch --locked",
        limit_minutes: 30.0,
        ..alone(
            "licences",
            "cargo deny --offline check bans licenses sources",
        )
    },
];
