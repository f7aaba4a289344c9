//! The keys of dockerd's `daemon.json`, and the flags that they stand for.

/// The JSON form of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Bool,
    Number,
    Text,
    /// A number of bytes, or a string with a unit.
    Size,
    List,
    /// An object of strings.
    Map,
    Ulimits,
    Pools,
    Runtimes,
    NetworkOptions,
}

/// Keys that Shoal implements: the key, its flag and its form.
pub(super) const SUPPORTED: &[(&str, &str, Form)] = &[
    ("api-addr", "api-addr", Form::Text),
    ("bip", "bip", Form::Text),
    ("cdi-spec-dirs", "cdi-spec-dir", Form::List),
    ("data-root", "data-root", Form::Text),
    ("debug", "debug", Form::Bool),
    ("default-address-pools", "default-address-pool", Form::Pools),
    ("default-cgroupns-mode", "default-cgroupns-mode", Form::Text),
    ("default-ipc-mode", "default-ipc-mode", Form::Text),
    (
        "default-network-opts",
        "default-network-opt",
        Form::NetworkOptions,
    ),
    ("default-runtime", "default-runtime", Form::Text),
    ("default-shm-size", "default-shm-size", Form::Size),
    ("default-ulimits", "default-ulimit", Form::Ulimits),
    ("dns", "dns", Form::List),
    ("dns-opts", "dns-opt", Form::List),
    ("dns-search", "dns-search", Form::List),
    ("exec-root", "exec-root", Form::Text),
    ("fixed-cidr", "fixed-cidr", Form::Text),
    ("group", "group", Form::Text),
    ("host-gateway-ip", "host-gateway-ip", Form::Text),
    ("host-gateway-ips", "host-gateway-ip", Form::List),
    ("hosts", "host", Form::List),
    ("icc", "icc", Form::Bool),
    ("init", "init", Form::Bool),
    ("insecure-registries", "insecure-registry", Form::List),
    ("ip", "ip", Form::Text),
    ("labels", "label", Form::List),
    ("log-driver", "log-driver", Form::Text),
    ("log-format", "log-format", Form::Text),
    ("log-level", "log-level", Form::Text),
    ("log-opts", "log-opt", Form::Map),
    ("log-reserve", "log-reserve", Form::Size),
    ("log-retention", "log-retention", Form::Text),
    ("log-retention-size", "log-retention-size", Form::Size),
    ("metadata-addresses", "metadata-address", Form::List),
    ("metrics-addr", "metrics-addr", Form::Text),
    ("metrics-labels", "metrics-label", Form::List),
    ("min-free-disk", "min-free-disk", Form::Number),
    ("mtu", "mtu", Form::Number),
    ("no-new-privileges", "no-new-privileges", Form::Bool),
    (
        "node-generic-resources",
        "node-generic-resource",
        Form::List,
    ),
    ("pidfile", "pidfile", Form::Text),
    ("proxies.http-proxy", "http-proxy", Form::Text),
    ("proxies.https-proxy", "https-proxy", Form::Text),
    ("proxies.no-proxy", "no-proxy", Form::Text),
    ("registry-mirrors", "registry-mirror", Form::List),
    ("rootless", "rootless", Form::Bool),
    ("runtimes", "add-runtime", Form::Runtimes),
    ("seccomp-profile", "seccomp-profile", Form::Text),
    ("storage-driver", "storage-driver", Form::Text),
    ("tls", "tls", Form::Bool),
    ("tlscacert", "tlscacert", Form::Text),
    ("tlscert", "tlscert", Form::Text),
    ("tlskey", "tlskey", Form::Text),
    ("tlsverify", "tlsverify", Form::Bool),
    ("uplink-pool", "uplink-pool", Form::Text),
    ("userns-remap", "userns-remap", Form::Text),
    ("userland-proxy", "userland-proxy", Form::Bool),
    ("vxlan-nodes-only", "vxlan-nodes-only", Form::Bool),
];

/// The flags whose settings a running daemon reloads from `daemon.json` on SIGHUP.
pub(super) const RELOADABLE: &[&str] = &[
    "add-runtime",
    "debug",
    "default-cgroupns-mode",
    "default-ipc-mode",
    "default-runtime",
    "default-shm-size",
    "insecure-registry",
    "label",
    "log-level",
    "log-reserve",
    "log-retention",
    "log-retention-size",
    "registry-mirror",
];

/// A setting of dockerd that Shoal does not implement.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unsupported {
    pub(super) key: &'static str,
    pub(super) flag: &'static str,
    /// The value that matches Shoal's behavior. If it is `true` or `false`, the flag takes no argument.
    pub(super) neutral: &'static str,
    /// The reason for refusing to start with any other value. If `None`, other values only cause a warning.
    pub(super) refusal: Option<&'static str>,
}

const fn ignored(key: &'static str, neutral: &'static str) -> Unsupported {
    Unsupported {
        key,
        flag: key,
        neutral,
        refusal: None,
    }
}

const fn refused(key: &'static str, neutral: &'static str, reason: &'static str) -> Unsupported {
    Unsupported {
        refusal: Some(reason),
        ..ignored(key, neutral)
    }
}

impl Unsupported {
    const fn flag(self, flag: &'static str) -> Self {
        Self { flag, ..self }
    }
}

const OWN_RULES: &str =
    "Shoal always forwards, masquerades and publishes ports with its own nftables table";

pub(super) const UNSUPPORTED: &[Unsupported] = &[
    refused(
        "authorization-plugins",
        "",
        "every API request would be allowed",
    )
    .flag("authorization-plugin"),
    refused(
        "bridge",
        "",
        "containers cannot be attached to a bridge of the host",
    ),
    refused(
        "default-gateway",
        "",
        "containers always route through the host; --bip sets its address",
    ),
    refused("graph", "", "it was renamed to data-root"),
    refused("ip-forward", "true", OWN_RULES),
    refused("ip-masq", "true", OWN_RULES),
    refused("iptables", "true", OWN_RULES),
    refused(
        "ipv6",
        "false",
        "the default bridge network has no IPv6 subnet; use \"network create --ipv6\"",
    ),
    refused(
        "selinux-enabled",
        "false",
        "containers would run without SELinux labels",
    ),
    ignored("allow-direct-routing", "false"),
    ignored("allow-nondistributable-artifacts", ""),
    ignored("api-cors-header", ""),
    ignored("bip6", ""),
    ignored("bridge-accept-fwmark", ""),
    ignored("builder", ""),
    ignored("cgroup-parent", ""),
    ignored("containerd", ""),
    ignored("containerd-namespace", ""),
    ignored("containerd-plugins-namespace", ""),
    ignored("cpu-rt-period", "0"),
    ignored("cpu-rt-runtime", "0"),
    ignored("cri-containerd", "false"),
    ignored("default-gateway-v6", ""),
    ignored("exec-opts", "").flag("exec-opt"),
    ignored("experimental", "false"),
    ignored("features", "").flag("feature"),
    ignored("firewall-backend", "nftables"),
    ignored("fixed-cidr-v6", ""),
    ignored("init-path", ""),
    ignored("ip-forward-no-drop", "true"),
    ignored("ip6tables", "true"),
    ignored("live-restore", "true"),
    ignored("max-concurrent-downloads", ""),
    ignored("max-concurrent-uploads", ""),
    ignored("max-download-attempts", ""),
    ignored("min-api-version", ""),
    ignored("network-control-plane-mtu", ""),
    ignored("network-diagnostic-port", "0"),
    ignored("oom-score-adjust", ""),
    ignored("raw-logs", "false"),
    ignored("resolv-conf", ""),
    ignored("shutdown-timeout", ""),
    ignored("storage-opts", "").flag("storage-opt"),
    ignored("swarm-default-advertise-addr", ""),
    ignored("swarm-raft-election-tick", ""),
    ignored("swarm-raft-heartbeat-tick", ""),
    ignored("userland-proxy-path", ""),
];
