//! Decides which containers may reach the clouds' metadata services, which hand out the credentials
//! of the machine.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use crate::spec::stack_of;

/// The label of a container or a build that needs the services, with the value `allow`.
pub const LABEL: &str = "shoal.metadata";

/// The addresses of the services, unless the daemon's settings name others.
pub const ADDRESSES: [IpAddr; 10] = [
    // Most clouds.
    IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)),
    // AWS, Google Cloud and Oracle Cloud.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
    // Azure's WireServer.
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    // Alibaba Cloud.
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    // Tencent Cloud.
    IpAddr::V4(Ipv4Addr::new(169, 254, 0, 23)),
    // Scaleway.
    IpAddr::V4(Ipv4Addr::new(169, 254, 42, 42)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42)),
    // Linode.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1)),
];

type Labels = BTreeMap<String, String>;

/// Returns whether the labels of a container or a build ask for the services.
pub fn is_requested(labels: &Labels) -> bool {
    labels.get(LABEL).is_some_and(|value| value == "allow")
}

/// Returns whether a task is kept from the services. Every service of a token has a stack.
pub fn is_blocked(service_labels: &Labels, container_labels: &Labels) -> bool {
    stack_of(service_labels).is_some() && !is_requested(container_labels)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::STACK_LABEL;

    #[test]
    fn only_the_exact_label_of_the_container_exempts_a_task_of_a_stack() {
        let label = |key: &str, value: &str| Labels::from([(key.to_owned(), value.to_owned())]);
        let (none, mut stack) = (Labels::new(), label(STACK_LABEL, "shop"));

        assert!(!is_blocked(&none, &none));
        assert!(!is_blocked(&stack, &label(LABEL, "allow")));
        assert!(is_blocked(&stack, &label(LABEL, "false")));

        // The check of deploy tokens does not cover the labels of the service.
        stack.extend(label(LABEL, "allow"));
        assert!(is_blocked(&stack, &none));
    }
}
