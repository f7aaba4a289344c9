//! Translates the Compose keys that decide what a container can reach, and who can reach it, into
//! networks, ports and `shoal.container.*` labels.

pub mod container;
pub mod facts;
pub(crate) mod gpu_requests;
pub(crate) mod gpus;
pub(crate) mod network_mode;
pub(crate) mod ports;
pub(crate) mod privileges;
#[cfg(test)]
mod tests;
pub(crate) mod translator;

use shoal_compose::Loaded;

use self::translator::Translator;
use crate::model::stack::Stack;

pub use self::facts::Facts;

pub fn apply(loaded: &mut Loaded, facts: &Facts) {
    let (project, stack) = (&mut loaded.project, Stack(&loaded.name));

    for (name, service) in &mut project.services.0 {
        let mut translator = Translator {
            name,
            service,
            stack: &stack,
            facts,
            report: &mut loaded.report,
        };
        translator.omit_denied();
        translator.network_mode(&mut project.networks);
        translator.network_options(&project.networks);
        translator.ports(&project.networks);
        translator.names(&project.networks);
        translator.gpus();
        translator.container();
        translator.profiles(&loaded.directory);
    }

    if facts.supports_options {
        network_mode::keep_together(&mut project.services.0, &stack);
    }
}
