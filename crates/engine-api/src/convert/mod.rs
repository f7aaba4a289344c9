//! Converts between Docker's JSON and the types of the engine and the manager. Service conversions are re-exported from
//! `shoal-api-types`.

mod build;
mod defaults;
mod image;
mod ipam;
mod letter_case;
mod network;
mod network_driver;
mod node;
mod overlay_ipv6;
mod run;
mod task;

pub(crate) use shoal_api_types::convert::*;

pub(crate) use self::{
    build::check_build_limits,
    defaults::fill_defaults,
    image::{
        distribution, image_created, image_health_check, image_history, image_inspect,
        image_summary, set,
    },
    letter_case::lower_service_values,
    network::{
        assigned_network, builtin_networks, is_predefined, local_network, network_inspect,
        network_spec, network_warnings, new_network, pool6,
    },
    network_driver::local_driver,
    node::{availability, node, node_spec},
    run::{
        check_reservation, document, limits, network_request, new_container, restart_policy,
        warnings,
    },
    task::task,
};

#[cfg(test)]
mod tests;
