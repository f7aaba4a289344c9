//! Turns what the daemon says to every client into what helps at this command line: flags for fields, and ways out.

use std::ffi::OsString;

/// Fields whose flags have other names, with these.
const FLAGS: &[(&str, &[&str])] = &[
    ("Binds", &["--volume", "-v"]),
    ("CapabilityAdd", &["--cap-add"]),
    ("CapabilityDrop", &["--cap-drop"]),
    ("Condition", &["--restart-condition"]),
    ("Env", &["--env", "-e", "--env-add", "--env-file"]),
    ("ExtraHosts", &["--add-host"]),
    ("JoinToken", &["--token"]),
    ("LogConfig", &["--log-opt", "--log-driver"]),
    ("LogDriver", &["--log-opt", "--log-driver"]),
    ("Memory", &["--memory", "-m"]),
    ("NanoCpus", &["--cpus"]),
    ("PortBindings", &["--publish", "-p"]),
    ("Ports", &["--publish", "-p", "--publish-add"]),
    ("Preferences", &["--placement-pref", "--placement-pref-add"]),
    ("RestartPolicy", &["--restart"]),
    ("WorkingDir", &["--workdir", "-w"]),
];

/// Words of an error, and the line that follows it.
const WAYS_OUT: &[(&str, &str)] = &[
    (
        "invalid suffix: '",
        "Sizes are written as 512m, with b, k, m, g or t",
    ),
    (
        "A valid join token is necessary",
        "On a manager, shoal swarm join-token worker prints the one that counts now",
    ),
    (
        "must not be an absolute path",
        "A folder of the node is mounted with type=bind",
    ),
    (
        "invalid reference format",
        "Write [REGISTRY/]NAME[:TAG], the name in lower case, without http://; behind @sha256: stand 64 digits",
    ),
    (
        "nvalid --security-opt",
        "Such as no-new-privileges, seccomp=FILE or apparmor=PROFILE",
    ),
    (
        "invalid ulimit",
        "Such as nofile=1024:4096, with the names of getrlimit(2)",
    ),
    ("invalid proto:", "There are tcp, udp and sctp"),
    ("bad format for add-host", "Write NAME=ADDRESS"),
    (
        "no log driver named",
        "shoal info lists the drivers, under Plugins",
    ),
    (
        " for the swarm: Address already in use",
        "End what has the port (ss -ltnp names it), or choose another with --listen-addr",
    ),
    (
        "subnet size must be",
        "--default-addr-pool-mask-length sets the size of each subnet",
    ),
    (
        "invalid HTTP version parsed",
        "That port does not serve the API; 2377 is for nodes alone",
    ),
    (
        "unknown capability",
        "Capabilities are named as in capabilities(7), such as NET_ADMIN",
    ),
    (
        "nvalid signal",
        "Signals are numbers, or names such as TERM, HUP and KILL",
    ),
    (
        "exec: \"-",
        "Flags go before the image: what follows it is the container's command",
    ),
];

/// `words` are those that were typed.
pub(crate) fn amended(message: &str, words: &[OsString]) -> String {
    let amend = |line: &str| {
        let mut amended = with_flag(line, words).unwrap_or_else(|| line.to_owned());
        let way_out = WAYS_OUT.iter().find(|(error, _)| line.contains(error));
        amended.extend(way_out.map(|(_, way)| format!("\n{way}")));
        amended
    };
    message
        .split('\n')
        .map(amend)
        .collect::<Vec<_>>()
        .join("\n")
}

/// `… (HostConfig.Ulimits[0].Name)` with `: check --ulimit`, if that flag was typed.
fn with_flag(line: &str, words: &[OsString]) -> Option<String> {
    let (_, field) = line.strip_suffix(')')?.rsplit_once(" (")?;
    if !field.starts_with(|c: char| c.is_ascii_uppercase()) || field.contains(' ') {
        return None;
    }
    let typed = words
        .iter()
        .filter_map(|word| word.to_str()?.split('=').next());
    let names = field.rsplit('.').filter_map(|part| part.split('[').next());
    let flag = names
        .flat_map(flags_of)
        .find(|flag| typed.clone().any(|word| word == flag))?;
    Some(format!("{line}: check {flag}"))
}

fn flags_of(field: &str) -> Vec<String> {
    if let Some((_, flags)) = FLAGS.iter().find(|(name, _)| *name == field) {
        return flags.iter().map(|flag| (*flag).to_owned()).collect();
    }
    let mut flag = "-".to_owned();
    for letter in field.chars() {
        flag.extend(letter.is_ascii_uppercase().then_some('-'));
        flag.push(letter.to_ascii_lowercase());
    }
    let one = flag.strip_suffix('s').unwrap_or(&flag).to_owned();
    vec![format!("{one}-add"), one, flag]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(message: &str, line: &str) -> String {
        let words: Vec<_> = line.split(' ').map(OsString::from).collect();
        amended(message, &words)
    }

    #[test]
    fn a_field_comes_with_the_flag_that_set_it() {
        for (field, line, flag) in [
            ("HostConfig.NanoCpus", "run --cpus=99 a", "--cpus"),
            ("HostConfig.Mounts[0].Source", "run --mount x a", "--mount"),
            ("HostConfig.Binds[1]", "run -v x a", "-v"),
            (
                "AdvertiseAddr",
                "swarm init --advertise-addr x",
                "--advertise-addr",
            ),
            (
                "TaskTemplate.Placement.Constraints[0]",
                "service update --constraint-add x a",
                "--constraint-add",
            ),
        ] {
            let error = format!("no ({field})");
            assert_eq!(said(&error, line), format!("{error}: check {flag}"));
            assert_eq!(said(&error, "run a"), error);
        }
        assert_eq!(
            said("no (see the name)", "run --name a"),
            "no (see the name)"
        );
    }

    #[test]
    fn a_way_out_stands_right_below_its_error() {
        let text = said(
            "exec: \"-d\": executable file not found\n\nRun it",
            "run a -d",
        );
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[1].starts_with("Flags go before the image"), "{text}");
        assert_eq!(lines[2..], ["", "Run it"]);
    }
}
