//! The drivers.

mod catalog;
mod digitalocean;
mod external;
mod firewall;
mod hetzner;
mod qemu;
mod rest;

use std::path::Path;

use self::{digitalocean::DigitalOcean, external::External, hetzner::Hetzner, qemu::Qemu};
use crate::{driver::Driver, error::Result};

/// Returns the driver `name`. `directory` holds the virtual machines of this computer.
///
/// The caller must have installed a crypto provider for rustls.
pub fn open(name: &str, directory: &Path) -> Result<Box<dyn Driver>> {
    Ok(match name {
        hetzner::NAME => Box::new(Hetzner::new()?),
        digitalocean::NAME => Box::new(DigitalOcean::new()?),
        qemu::NAME => Box::new(Qemu::new(directory)),
        _ => Box::new(External::new(name)?),
    })
}

/// Returns the built-in providers that have a token in the environment, or a virtual machine in `directory`.
pub fn configured(directory: &Path) -> Vec<&'static str> {
    let all = [
        (hetzner::NAME, rest::variable(hetzner::TOKEN).is_some()),
        (
            digitalocean::NAME,
            rest::variable(digitalocean::TOKEN).is_some(),
        ),
        (qemu::NAME, directory.exists()),
    ];
    all.into_iter()
        .filter_map(|(name, is_set)| is_set.then_some(name))
        .collect()
}
