//! Turns the output of `probe.sh` into facts. Values inherited from the host are described relative to the host.

use std::{
    collections::BTreeMap,
    fs,
    net::Ipv4Addr,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::Path,
};

use cluster_tests::Host;
use serde_json::Value;

use super::{facts::Facts, machine::own, mounts};

/// Capabilities in the order of their numbers.
const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE \
    NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT \
    SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE \
    MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE";
const DEFAULT_CAPABILITIES: u64 = 0xa804_25fb;

/// The names of `--ulimit` in the order of `/proc/self/limits`.
const ULIMITS: &str = "cpu fsize data stack core rss nproc nofile memlock as locks sigpending msgqueue nice rtprio rttime";

/// Device nodes that every container has.
const STANDARD_DEVICES: &str = "console full null ptmx random tty urandom zero";

/// The sections of the probe's output and the files in its last section, each with its lines.
#[derive(Debug)]
pub(super) struct Probe<'a> {
    lines: BTreeMap<&'a str, Vec<&'a str>>,
    facts: Facts,
}

impl<'a> Probe<'a> {
    /// Splits a command's output into the probe's part, if any, and the other lines.
    pub(super) fn extract(output: &'a str) -> (Option<Self>, Vec<&'a str>) {
        let mut lines: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let (mut section, mut other) = ("end", Vec::new());
        for line in output.lines() {
            match (line.strip_prefix("@probe "), section) {
                (Some(next), _) => section = next,
                (None, "end") => other.push(line),
                (None, "files") => {
                    let (file, line) = line.split_once(':').unwrap_or(("", line));
                    lines.entry(file).or_default().push(line);
                }
                (None, _) => lines.entry(section).or_default().push(line),
            }
        }
        let facts = Facts::new();
        ((!lines.is_empty()).then_some(Self { lines, facts }), other)
    }

    /// `container` and `peer` are responses of `inspect`, or null.
    pub(super) fn facts(mut self, host: &Host, container: &Value, peer: &Value) -> Facts {
        for (section, separator, prefix) in [("values", ' ', ""), ("environment", '=', "env ")] {
            for line in self.get(section) {
                let (key, value) = line.split_once(separator).unwrap_or((line, ""));
                self.add(&format!("{prefix}{key}"), value);
            }
        }
        self.process(host, &container["HostConfig"]);
        self.ulimits(&container["HostConfig"]["Ulimits"]);
        self.paths(host, peer);
        self.network();
        self.cgroup();
        let mounts = mounts::facts(&self.get("/proc/self/mountinfo"), host.dir());
        let facts = self.facts.into_iter().chain(mounts);
        facts.map(|(k, v)| (format!("probe.{k}"), v)).collect()
    }

    fn get(&self, name: &str) -> Vec<&'a str> {
        self.lines.get(name).cloned().unwrap_or_default()
    }

    /// Adds a fact, or appends to it.
    fn add(&mut self, key: &str, value: &str) {
        let words: Vec<&str> = value.split_whitespace().collect();
        let value = if words.is_empty() {
            "\"\"".to_owned()
        } else {
            words.join(" ")
        };
        let fact = self.facts.entry(key.to_owned()).or_default();
        if !fact.is_empty() {
            fact.push_str(" | ");
        }
        fact.push_str(&value);
    }

    fn add_file(&mut self, key: &str, path: &str) {
        for line in self.get(path) {
            if !line.is_empty() && !line.starts_with('#') {
                self.add(key, line);
            }
        }
    }

    fn process(&mut self, host: &Host, config: &Value) {
        // A daemon in a user namespace may have more capabilities than the test. dockerd has the same.
        let daemon = fs::read_to_string(format!("/proc/{}/status", host.daemon_pid()));
        let host = daemon.unwrap_or_else(|_| own("status"));
        let host: BTreeMap<&str, &str> = host.lines().filter_map(|l| l.split_once(":\t")).collect();
        let bits = |hex: &str| u64::from_str_radix(hex, 16).unwrap();
        for line in self.get("/proc/self/status") {
            let (key, value) = line.split_once(":\t").unwrap_or_default();
            match key {
                "Uid" | "Gid" | "Groups" | "Umask" | "NoNewPrivs" | "Seccomp" | "SigBlk" => {
                    self.add(key, value);
                }
                "CapInh" | "CapPrm" | "CapEff" | "CapBnd" | "CapAmb" => {
                    self.add(key, &capabilities(bits(value), bits(host["CapBnd"])));
                }
                "Cpus_allowed_list" | "Mems_allowed_list" => {
                    let requested = &config[format!("Cpuset{}", &key[..4])];
                    let online = fs::read_to_string("/sys/devices/system/cpu/online").unwrap();
                    let is_all = requested.as_str().is_none_or(str::is_empty)
                        && (value == host[key] || value == online.trim());
                    self.add(key, if is_all { "all" } else { value });
                }
                _ => {}
            }
        }
        self.add_file("oom_score_adj", "/proc/self/oom_score_adj");
        self.add_file("hostname", "/proc/sys/kernel/hostname");
        self.add_file("domainname", "/proc/sys/kernel/domainname");
    }

    /// Adds the limits that were requested or that differ from the host's.
    fn ulimits(&mut self, requested: &Value) {
        let host = own("limits");
        let values = |line: &str| -> Vec<String> {
            let columns = line[26..].split_whitespace();
            columns.take(2).map(str::to_owned).collect()
        };
        let lines = self.get("/proc/self/limits").into_iter().zip(host.lines());
        for (name, (line, host)) in ULIMITS.split(' ').zip(lines.skip(1)) {
            let (limit, host) = (values(line), values(host));
            let mut requested = requested.as_array().into_iter().flatten();
            // The default for open files depends on the host's hard limit and on the daemon's service unit.
            let is_default = if name == "nofile" {
                let enough = host[1].parse().unwrap_or(u64::MAX).min(524_288) - 1;
                limit
                    .iter()
                    .all(|value| value.parse::<u64>().unwrap() >= enough)
            } else {
                limit == host
            };
            if !is_default || requested.any(|ulimit| ulimit["Name"] == name) {
                self.add(&format!("ulimit.{name}"), &limit.join(":"));
            }
        }
    }

    fn paths(&mut self, host: &Host, peer: &Value) {
        let mut host_devices = Vec::new();
        for line in self.get("paths") {
            let fields: Vec<&str> = line.split('|').collect();
            let [path, mode, owner, device, name] = fields[..] else {
                panic!("unexpected output of stat: {line}");
            };
            let target = name.split_once(" -> ").map(|(_, to)| to.trim_matches('\''));
            if let Some(kind) = path.strip_prefix("/proc/self/ns/") {
                if ["cgroup", "ipc", "net", "pid", "user", "uts"].contains(&kind) {
                    let owner = namespace_owner(kind, target.unwrap(), host, peer);
                    self.add(&format!("namespace.{kind}"), owner);
                }
            } else if is_host_device(path) {
                host_devices.push(path);
            } else {
                let value = match target {
                    Some(target) => format!("-> {target}"),
                    None if mode.starts_with(['b', 'c']) => format!("{mode} {owner} {device}"),
                    None => format!("{mode} {owner}"),
                };
                self.add(&format!("path {path}"), &value);
            }
        }
        // Other tests add and remove loop devices, so the host's list is not exact.
        let entries = fs::read_dir("/dev").unwrap().flatten();
        let on_host = entries.filter(|entry| is_host_device(&entry.path().to_string_lossy()));
        if host_devices.len() * 2 > on_host.count() {
            host_devices = vec!["all"];
        }
        self.add("host-devices", &host_devices.join(" "));
    }

    fn network(&mut self) {
        for file in ["/etc/hostname", "/etc/resolv.conf"] {
            self.add_file(file, file);
        }
        for line in self.get("/etc/hosts") {
            let (address, names) = line.split_once([' ', '\t']).unwrap_or((line, ""));
            self.add(&format!("/etc/hosts {address}"), names);
        }
        // The host's interfaces and routes depend on the cases that run at the same time.
        if self.facts.get("namespace.net").is_some_and(|n| n == "host") {
            return;
        }
        for name in ["ip_unprivileged_port_start", "ping_group_range"] {
            self.add_file(name, &format!("/proc/sys/net/ipv4/{name}"));
        }
        let files: Vec<&str> = self.lines.keys().copied().collect();
        for file in files {
            if let Some(name) = file.strip_prefix("/sys/class/net/") {
                self.add_file(name, file);
            }
        }
        for line in self.get("/proc/net/route").into_iter().skip(1) {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [to, via, mask] =
                [1, 2, 7].map(|column| u32::from_str_radix(fields[column], 16).unwrap());
            let [to, via] = [to, via].map(|address| Ipv4Addr::from(address.to_ne_bytes()));
            let key = format!("route {to}/{}", mask.count_ones());
            self.add(&key, &format!("via {via} dev {}", fields[0]));
        }
        for line in self.get("/proc/net/if_inet6") {
            let fields: Vec<&str> = line.split_whitespace().collect();
            if fields[3] == "00" {
                self.add("global-ipv6", fields[5]);
            }
        }
    }

    /// Adds the cgroup limits. Keys that start with `cgroup.` are comparable between cgroup v1 and
    /// v2, and keys that start with `cgroupfs.` are version-specific.
    fn cgroup(&mut self) {
        let files: BTreeMap<&str, Vec<&str>> = (self.lines.iter())
            .filter(|(path, _)| path.starts_with("/sys/fs/cgroup/"))
            .map(|(path, lines)| (path.rsplit('/').next().unwrap(), lines.clone()))
            .collect();
        let lines = |name: &str| files.get(name).cloned().unwrap_or_default();
        // "No limit" is `max`, -1, or close to `i64::MAX`.
        let limit = |text: &str| text.parse::<u64>().ok().filter(|n| *n < 1 << 62);
        let number = |name: &str| limit(lines(name).first()?);
        let cpu_max = |column| limit(lines("cpu.max").first()?.split(' ').nth(column)?);
        let memory = number("memory.limit_in_bytes");
        let swap = number("memory.memsw.limit_in_bytes").zip(memory);
        let limits = [
            ("memory", memory, number("memory.max")),
            (
                "swap",
                swap.map(|(sum, memory)| sum - memory),
                number("memory.swap.max"),
            ),
            (
                "reservation",
                number("memory.soft_limit_in_bytes"),
                number("memory.low").filter(|n| *n > 0),
            ),
            ("cpu-quota", number("cpu.cfs_quota_us"), cpu_max(0)),
            ("cpu-period", number("cpu.cfs_period_us"), cpu_max(1)),
            ("pids", number("pids.max"), None),
        ];
        for (name, v1, v2) in limits {
            if let Some(value) = v1.or(v2) {
                self.add(&format!("cgroup.{name}"), &value.to_string());
            }
        }
        for (v1, v2) in [
            ("read_bps", "rbps"),
            ("write_bps", "wbps"),
            ("read_iops", "riops"),
            ("write_iops", "wiops"),
        ] {
            for line in lines(&format!("blkio.throttle.{v1}_device")) {
                self.add(&format!("cgroup.{v1}"), line);
            }
            for line in lines("io.max") {
                let (device, rates) = line.split_once(' ').unwrap();
                let rate = rates
                    .split([' ', '='])
                    .skip_while(|word| *word != v2)
                    .nth(1);
                if let Some(rate) = rate.and_then(limit) {
                    self.add(&format!("cgroup.{v1}"), &format!("{device} {rate}"));
                }
            }
        }

        for name in ["cpu.shares", "cpu.weight", "memory.oom_control"] {
            if let Some(line) = lines(name).first() {
                self.add(&format!("cgroupfs.{name}"), line);
            }
        }
        let inherited = fs::read_to_string("/sys/fs/cgroup/memory/memory.swappiness");
        let inherited = inherited.ok().and_then(|text| limit(text.trim()));
        if let Some(value) = number("memory.swappiness").filter(|n| Some(*n) != inherited) {
            self.add("cgroupfs.memory.swappiness", &value.to_string());
        }
        for rule in lines("devices.list") {
            let (device, access) = rule.rsplit_once(' ').unwrap();
            self.add(&format!("cgroupfs.device {device}"), access);
        }
        let groups = self.get("/proc/self/cgroup");
        let memory = groups.iter().find(|line| line.contains(":memory:"));
        if let Some(line) = memory.or_else(|| groups.last()) {
            self.add("cgroupfs.path", line.rsplit(':').next().unwrap());
        }
    }
}

/// Describes a capability set as a difference from the closest base set. The bases are the empty
/// set, Docker's defaults and the host's set.
fn capabilities(set: u64, host: u64) -> String {
    let bases = [
        ("none", 0),
        ("default", DEFAULT_CAPABILITIES),
        ("all", host),
    ];
    let closest = bases
        .into_iter()
        .min_by_key(|(_, base)| (set ^ base).count_ones());
    let (name, base) = closest.unwrap();
    let mut words = vec![name.to_owned()];
    for (bit, name) in CAPABILITIES.split(' ').enumerate() {
        match ((base >> bit) & 1, (set >> bit) & 1) {
            (0, 1) => words.push(format!("+{name}")),
            (1, 0) => words.push(format!("-{name}")),
            _ => {}
        }
    }
    words.join(" ")
}

/// `link` is the target of a link in `/proc/self/ns`, such as `net:[4026531840]`.
fn namespace_owner(kind: &str, link: &str, host: &Host, peer: &Value) -> &'static str {
    let is =
        |path: String| fs::metadata(path).is_ok_and(|ns| link == format!("{kind}:[{}]", ns.ino()));
    if is(format!("/proc/thread-self/ns/{kind}")) && kind != "net"
        || is(format!("/run/netns/{}", host.netns()))
    {
        "host"
    } else if is(format!("/proc/{}/ns/{kind}", peer["State"]["Pid"])) {
        "peer"
    } else {
        "own"
    }
}

/// Whether a path is a device of the host that containers do not have by default.
fn is_host_device(path: &str) -> bool {
    let Some(name) = path.strip_prefix("/dev/") else {
        return false;
    };
    let Ok(metadata) = Path::new(path).symlink_metadata() else {
        // Another test has removed its loop device since the probe saw it.
        return name.starts_with("loop");
    };
    let kind = metadata.file_type();
    let is_standard = STANDARD_DEVICES.split(' ').any(|standard| standard == name)
        || ["pts", "pts/ptmx", "shm", "mqueue"].contains(&name);
    !is_standard && (kind.is_char_device() || kind.is_block_device() || kind.is_dir())
}
