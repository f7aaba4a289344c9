//! Links, devices, namespaces, CPU settings and security profiles.

use std::path::Path;

use shoal_compose::{SecurityOption, input_files};

use super::translator::{Translator, stop_first};

impl Translator<'_> {
    pub(crate) fn container(&mut self) {
        let service = self.service.clone();
        let links: Vec<String> = service
            .links
            .0
            .iter()
            .map(|link| self.stack.scope(link))
            .collect();
        let is_privileged = service.privileged.0.0 == Some(true);
        let unless = |text: String, defaults: &[&str]| {
            if defaults.contains(&text.as_str()) {
                String::new()
            } else {
                text
            }
        };

        for (key, text) in [
            ("links", links.join(",")),
            ("privileged", unless(is_privileged.to_string(), &["false"])),
            ("runtime", unless(service.runtime, &["runc"])),
            ("domainname", service.domainname.0),
            ("cpuset", service.cpuset),
            ("cpu_shares", unless(service.cpu_shares, &["0"])),
            ("cpu_period", unless(service.cpu_period, &["0"])),
            ("cpu_quota", unless(service.cpu_quota, &["0", "-1"])),
        ] {
            self.set(key, key, text);
        }

        for (key, mode) in [
            ("pid", service.pid.0.unwrap_or_default()),
            ("ipc", service.ipc.0),
            ("uts", service.uts),
            ("cgroup", service.cgroup),
            ("userns_mode", service.userns_mode.0),
        ] {
            match mode.as_str() {
                "" => {}
                "host" => {
                    self.set(key, key, mode);
                }
                _ if key == "userns_mode" => {
                    self.lose_isolation(
                        key,
                        "supports only host: start the daemons with --userns-remap instead",
                    );
                }
                "private" | "shareable" => {}
                _ => self.warn(
                    key,
                    &format!("has no effect with {mode}: the container has its own namespace"),
                ),
            }
        }

        if self.set("devices", "devices", service.devices.0.join(",")) {
            // Many devices have only one user at a time.
            stop_first(self.service);
            let (paths, names): (Vec<_>, Vec<_>) = service
                .devices
                .0
                .into_iter()
                .partition(|device| device.starts_with('/'));
            if !names.is_empty() {
                self.note(format_args!(
                    "runs only on nodes that have {}",
                    names.join(" and ")
                ));
            }
            if !paths.is_empty() && service.deploy.placement.constraints.is_empty() {
                self.note("uses the devices of the node that it runs on; deploy.placement.constraints selects that node");
            }
        }
    }

    /// Applies the seccomp and AppArmor profiles in `security_opt`.
    pub(crate) fn profiles(&mut self, directory: &Path) {
        const KEY: &str = "security_opt";
        for option in self.service.security_opt.clone() {
            match option.split_once([':', '=']) {
                _ if SecurityOption::of(&option).is_some() => {}
                Some(("apparmor", "docker-default") | ("seccomp", "builtin")) => {}
                Some(("apparmor", profile)) => {
                    self.set(KEY, "apparmor", profile.to_owned());
                }
                Some(("seccomp", file)) => {
                    match input_files::read(&directory.join(file).to_string_lossy()) {
                        Ok(profile) if profile.trim_start().starts_with('{') => {
                            self.service.seccomp_profile = profile;
                        }
                        Ok(_) => self.refuse(
                            KEY,
                            format_args!("{file} must contain a seccomp profile in JSON"),
                        ),
                        Err(error) => self.refuse(KEY, error),
                    }
                }
                Some(("label" | "systempaths" | "writable-cgroups", _)) => {
                    self.warn(KEY, &format!("has no effect with {option}"));
                }
                _ => self.lose_isolation(
                    KEY,
                    &format!("cannot apply {option}: use no-new-privileges, seccomp or apparmor"),
                ),
            }
        }
    }
}
