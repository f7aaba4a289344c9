//! Translates `gpus` and `reservations.devices` into CDI names. As in Compose, services share them.

use super::{
    gpu_requests::{KEY, are_requested, take},
    translator::Translator,
};

impl Translator<'_> {
    /// Adds the requested devices to the service's `devices`.
    pub(crate) fn gpus(&mut self) {
        if !are_requested(self.service) {
            return;
        }
        let path = if self.service.gpus.is_empty() {
            vec![
                "services",
                self.name,
                "deploy",
                "resources",
                "reservations",
                "devices",
            ]
        } else {
            vec!["services", self.name, KEY]
        };

        // Without CDI, a default runtime may provide the GPUs, as with earlier releases.
        let lacks_cdi = self.facts.cdi_devices.as_ref().is_some_and(Vec::is_empty);
        match take(self.service).and_then(|names| self.check_present(names)) {
            Ok(names) => self.service.devices.0.extend(names),
            // An earlier release may have deployed the service without the devices.
            Err(why) if lacks_cdi || self.facts.runs_without(&self.stack.scope(self.name), KEY) => {
                self.mark_unapplied(KEY);
                self.report
                    .warning_at(&path, &format!("has no effect: it {why}"));
                self.note("runs without the devices that it requests");
            }
            Err(why) => self.report.problem(&path, why),
        }
    }

    fn check_present(&self, names: Vec<String>) -> Result<Vec<String>, String> {
        if let Some(present) = &self.facts.cdi_devices
            && let Some(name) = names.iter().find(|name| !present.contains(name))
        {
            let example = if name.starts_with("nvidia.com/") {
                ": nvidia-ctk cdi generate --output /etc/cdi/nvidia.yaml"
            } else {
                ""
            };
            return Err(format!(
                "needs the CDI device {name:?}, which no node has. On a node with that device, create its CDI file{example}"
            ));
        }
        Ok(names)
    }
}
