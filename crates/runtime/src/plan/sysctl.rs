//! `linux.sysctl` as files below `/proc/sys`.

use oci_spec::runtime::Linux;

use super::error::InvalidSpec;
use super::types::Namespaces;

/// Returns the files to write and their values. Only settings of the container's own namespaces are allowed: any other
/// would change the host or another container.
pub(super) fn plan(
    linux: &Linux,
    namespaces: &Namespaces,
) -> Result<Vec<(String, String)>, InvalidSpec> {
    let mut sysctls = Vec::new();
    for (key, value) in linux.sysctl().iter().flatten() {
        let path = path(key);
        let is_plain = path.split('/').all(|name| !matches!(name, "" | "." | ".."));
        if !is_plain || !namespaces.owns(namespace_flag(&path)) {
            return Err(InvalidSpec::invalid(
                "linux.sysctl",
                format!("sysctl {key:?} is not in a separate kernel namespace"),
            ));
        }
        sysctls.push((path, value.clone()));
    }
    sysctls.sort();
    Ok(sysctls)
}

/// The first separator of a key decides its form (sysctl.d(5)). In the dotted form a slash stands for a dot in a name.
fn path(key: &str) -> String {
    if key.chars().find(|letter| "./".contains(*letter)) == Some('/') {
        return key.to_owned();
    }
    let swap = |letter| match letter {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    key.chars().map(swap).collect()
}

/// The `CLONE_NEW*` flag of the namespace that holds a setting, or 0 for a global setting.
fn namespace_flag(path: &str) -> libc::c_int {
    let ipc = ["fs/mqueue/", "kernel/shm", "kernel/msg", "kernel/sem"];
    match path {
        "kernel/domainname" | "kernel/hostname" => libc::CLONE_NEWUTS,
        _ if path.starts_with("net/") => libc::CLONE_NEWNET,
        _ if ipc.iter().any(|prefix| path.starts_with(prefix)) => libc::CLONE_NEWIPC,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(key: &str) -> Option<String> {
        let mut linux = Linux::default();
        linux.set_sysctl(Some([(key.to_owned(), "1".to_owned())].into()));
        let namespaces = Namespaces {
            clone_flags: libc::CLONE_NEWNET.cast_unsigned().into(),
            cgroup: false,
            joined: Vec::new(),
            pids_of: None,
            remap: None,
        };
        Some(plan(&linux, &namespaces).ok()?.pop()?.0)
    }

    #[test]
    fn sysctl_keys_accept_dots_or_slashes_but_not_path_traversal() {
        for key in [
            "net.ipv4.conf.eth0/7.rp_filter",
            "net/ipv4/conf/eth0.7/rp_filter",
        ] {
            assert_eq!(file(key).as_deref(), Some("net/ipv4/conf/eth0.7/rp_filter"));
        }
        for key in [
            "net/../vm/swappiness",
            "net.//.vm.swappiness",
            "/net/x",
            "net..x",
            "kernel/shmmax",
        ] {
            assert_eq!(file(key), None, "{key}");
        }
    }
}
