//! Real programs that need a shared link: keepalived, Avahi, and a DHCP server and client.

use std::{
    io::{BufRead, BufReader, Write},
    os::unix::net::UnixStream,
};

use cluster_tests::{
    DEADLINE, Host, cache,
    line::{shoal, try_shoal},
    wait_for,
};

use crate::build::{directory, host};

const VIRTUAL_IP: &str = "10.93.0.200";

const KEEPALIVED: &str = "
global_defs {
    vrrp_version 3
}
vrrp_instance test {
    interface eth0
    virtual_router_id 7
    priority PRIORITY
    advert_int 0.2
    virtual_ipaddress {
        10.93.0.200/24
    }
}
";

const AVAHI: &str = "[server]\nenable-dbus=no\nuse-ipv6=no\n";

const UDHCPD: &str = "interface eth0\nstart 10.93.0.150\nend 10.93.0.150\nlease_file /tmp/leases\n";

/// Starts a container that runs `script`, with this machine's libraries and the programs that `tests/run.sh` unpacked.
fn start(host: &Host, name: &str, script: &str) {
    let programs = cache().unwrap().join("lan");
    assert!(programs.exists(), "run tests/run.sh --prepare");
    let mut mounts = vec![
        format!("{}/usr/sbin:/sbin:ro", programs.display()),
        format!("{}:/conf:ro", host.path("conf")),
    ];
    let libraries = ["/lib", "/lib64", "/usr/lib"].into_iter();
    let libraries = libraries.filter(|path| std::path::Path::new(path).exists());
    mounts.extend(libraries.map(|path| format!("{path}:{path}:ro")));
    let mut words = vec!["run", "-d", "--name", name, "--hostname", name];
    words.extend([
        "--network",
        "link",
        "--cap-add",
        "NET_ADMIN",
        "--tmpfs",
        "/run",
    ]);
    words.extend(mounts.iter().flat_map(|mount| ["-v", mount.as_str()]));
    words.extend(["busybox:1", "sh", "-c", script]);
    host.shoal(&words);
}

/// Asks the Avahi daemon in a container for the address of a `.local` name.
fn resolve(host: &Host, container: &str, name: &str) -> std::io::Result<String> {
    let pid = shoal(host, &format!("inspect -f {{{{.State.Pid}}}} {container}"));
    let path = format!("/proc/{}/root/run/avahi-daemon/socket", pid.trim());
    let mut socket = UnixStream::connect(path)?;
    socket.set_read_timeout(Some(DEADLINE))?;
    socket.write_all(format!("RESOLVE-HOSTNAME-IPV4 {name}.local\n").as_bytes())?;
    let mut answer = String::new();
    BufReader::new(socket).read_line(&mut answer)?;
    Ok(answer)
}

fn run_programs(driver: &str) {
    let host = host();
    let (high, low) = (
        KEEPALIVED.replace("PRIORITY", "200"),
        KEEPALIVED.replace("PRIORITY", "100"),
    );
    let files = [
        ("one.conf", high.as_str()),
        ("two.conf", low.as_str()),
        ("avahi.conf", AVAHI),
        ("udhcpd.conf", UDHCPD),
    ];
    directory(&host, "conf", &files);
    shoal(
        &host,
        &format!("network create -d {driver} --subnet 10.93.0.0/24 link"),
    );
    let script = "echo avahi:x:70:70::/:/bin/false >>/etc/passwd; echo avahi:x:70: >>/etc/group; \
                  /sbin/avahi-daemon -f /conf/avahi.conf --no-drop-root --no-chroot --no-rlimits & \
                  exec /sbin/keepalived --dont-fork --log-console --vrrp -f /conf/$(hostname).conf";
    start(&host, "one", script);
    start(&host, "two", script);
    start(&host, "client", "sleep 600");
    start(
        &host,
        "dhcp",
        "touch /tmp/leases; exec udhcpd -f -a 10 /conf/udhcpd.conf",
    );

    let is_master = |name: &str| shoal(&host, &format!("exec {name} ip addr")).contains(VIRTUAL_IP);
    let masters = || [is_master("one"), is_master("two")];
    wait_for("keepalived to elect the first", masters, |all| {
        *all == [true, false]
    });

    let lease = || try_shoal(&host, "exec client udhcpc -n -q -t 2 -T 1 -s /bin/true");
    wait_for("a DHCP lease", lease, |said| {
        said.stderr.contains("lease of 10.93.0.150")
    });

    wait_for(
        "Avahi to find its neighbour",
        || resolve(&host, "one", "two"),
        |answer| {
            answer
                .as_ref()
                .is_ok_and(|text| text.contains("two.local 10.93.0.3"))
        },
    )
    .unwrap();

    // The second instance's election timeout has passed. If it is still a backup, it is receiving
    // the first one's advertisements.
    wait_for("a single master", masters, |all| *all == [true, false]);
    let ping = format!("exec client ping -c 1 -W 10 {VIRTUAL_IP}");
    shoal(&host, &ping);
    shoal(&host, "rm -f one");
    wait_for("keepalived to fail over", || is_master("two"), |is| *is);
    wait_for(
        "the address to answer again",
        || try_shoal(&host, &ping),
        |said| said.status.success(),
    );
}

#[test]
fn a_bridge_network_supports_programs_that_need_multicast_or_broadcast() {
    run_programs("bridge");
}

mod macvlan_slow {
    #[test]
    fn common_lan_programs_work_on_a_macvlan_network() {
        super::run_programs("macvlan");
    }
}
