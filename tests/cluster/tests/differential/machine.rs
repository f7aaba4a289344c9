//! Gives both daemons the same environment, and describes the machine properties that the test
//! cannot control.

use std::{
    fs,
    path::Path,
    process::{self, Command},
};

use nix::sched::{CloneFlags, unshare};

use super::data;

/// The directory with the files that cases mount. It exists only in the test's mount namespace.
pub(super) const FILES: &str = "/mnt/files";

/// Runs in the new namespaces. `$1` is [`FILES`] and `$2` is the directory with its contents.
const PREPARE: &str = r#"
mount --make-rslave /
# Copies of the mounts of other tests would keep their disks busy.
findmnt -rno TARGET | grep -E '^(/tmp/shoal-|/run/netns/)' | xargs -r umount -l 2>/dev/null || true
mkdir -p /run/netns
for directory in /run/netns /dev/shm /mnt; do mount -t tmpfs -o size=16m tmpfs $directory; done
umask 022
mkdir -p "$1/dir" "$1/empty" "$1/nested/inner" "$1/devices"
install -m 644 "$2"/* "$1"
install -m 640 -o 7 -g 8 "$2/file" "$1/dir"
ln -s dir "$1/link"
mount -t tmpfs -o size=1m tmpfs "$1/nested/inner"
# Major number 60 is reserved for local use: opening the device fails with ENXIO if the cgroup allows it.
mknod -m 660 "$1/devices/char" c 60 0
mknod -m 600 "$1/devices/block" b 60 1
ln -s devices/char "$1/device-link"
# Privileged containers copy this node, whose group differs between hosts.
mknod -m 666 /mnt/tty c 5 0
mount --bind /mnt/tty /dev/tty
printf 'nameserver 192.0.2.53\nsearch host.example\noptions timeout:1\n' >/mnt/resolv.conf
printf '127.0.0.1 localhost\n192.0.2.1 test-host\n' >/mnt/hosts
mount --bind /mnt/resolv.conf /etc/resolv.conf
mount --bind /mnt/hosts /etc/hosts
printf test-host >/proc/sys/kernel/hostname
printf '(none)' >/proc/sys/kernel/domainname
mount --make-rshared /
"#;

#[derive(Debug)]
pub(super) struct Machine {
    pub cgroup_version: u8,
    /// A cgroup name for `--cgroup-parent`. The cgroup is removed on drop.
    pub cgroup: String,
    /// Some kernels accept a memory reservation on cgroup v1, but discard it.
    pub keeps_memory_reservation: bool,
    cli_version: Vec<u32>,
}

impl Machine {
    /// Moves the calling thread, and all that it starts later, into new mount, UTS and IPC namespaces.
    pub(super) fn isolate() -> Self {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC)
            .expect("this test needs root");
        let mut prepare = Command::new("sh");
        prepare.args(["-ec", PREPARE, "sh", FILES]);
        assert!(prepare.arg(data("files")).status().unwrap().success());

        // For example "Docker version 28.2.2, build e6534b4".
        let version = Command::new("docker").arg("--version").output().unwrap();
        let version = String::from_utf8(version.stdout).unwrap();
        let is_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
        let cgroup = format!("differential-{}", process::id());
        Self {
            cgroup_version: if is_v2 { 2 } else { 1 },
            keeps_memory_reservation: is_v2 || keeps_soft_limit(&cgroup),
            cgroup,
            cli_version: numbers(version.split(' ').nth(2).unwrap()),
        }
    }

    /// Evaluates the condition of a case. `cli>=VERSION` requires that CLI version, `PATH` requires
    /// the path to exist, and `!PATH` requires it to be absent.
    pub(super) fn meets(&self, condition: &str) -> bool {
        if let Some(version) = condition.strip_prefix("cli>=") {
            self.cli_version >= numbers(version)
        } else if let Some(path) = condition.strip_prefix('!') {
            !Path::new(path).exists()
        } else {
            Path::new(condition).exists()
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let root = Path::new("/sys/fs/cgroup");
        let hierarchies = fs::read_dir(root).unwrap().flatten().map(|e| e.path());
        for hierarchy in hierarchies.chain([root.to_owned()]) {
            remove_cgroup(&hierarchy.join(&self.cgroup));
        }
    }
}

/// Sets the soft memory limit of a temporary v1 cgroup, and reads it back.
fn keeps_soft_limit(cgroup: &str) -> bool {
    const LIMIT: &str = "33554432";
    let group = Path::new("/sys/fs/cgroup/memory").join(cgroup);
    let file = group.join("memory.soft_limit_in_bytes");

    fs::create_dir_all(&group).unwrap();
    let stored = fs::write(&file, LIMIT).and_then(|()| fs::read_to_string(&file));
    remove_cgroup(&group);

    stored.is_ok_and(|text| text.trim() == LIMIT)
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|n| n.parse().ok()).collect()
}

fn remove_cgroup(path: &Path) {
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        remove_cgroup(&entry.path());
    }
    let _ = fs::remove_dir(path);
}

/// Reads a file of the test's own thread in `/proc`. Containers inherit some of these values.
pub(super) fn own(file: &str) -> String {
    fs::read_to_string(format!("/proc/thread-self/{file}")).unwrap()
}
