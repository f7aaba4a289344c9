//! Checks the networks that a deploy token creates.

use shoal_raft_store::State;
use shoal_types::{
    Allow,
    object::Kind,
    spec::{Ipam, NetworkSpec},
};

use super::rules::{Confinement, Refusal};

const ADMIN: &str = "ask an administrator to create the network";

impl Confinement<'_> {
    /// Checks a new network.
    pub fn network(self, state: &State, spec: &NetworkSpec) -> Result<(), Refusal> {
        let NetworkSpec {
            name,
            labels,
            driver,
            driver_options,
            internal: _,
            attachable: _,
            ingress,
            // These need a subnet.
            ipam:
                Ipam {
                    subnet,
                    gateway: _,
                    range: _,
                },
            set_aside: _,
            ipam_options: _,
            extensions,
        } = spec;
        let (subnet6, lan) = extensions.all();
        self.new_object(state, Kind::Network, name, labels)?;
        if lan.is_some() {
            let action = format_args!("create a {driver} network");
            return Err(self.refusal("Driver", action, ADMIN));
        }
        if *ingress {
            return Err(self.refusal("Ingress", "create an ingress network", ADMIN));
        }
        let safe = [NetworkSpec::MTU, NetworkSpec::ENCRYPTED];
        let mut options = driver_options.keys();
        if let Some(option) = options.find(|option| !safe.contains(&option.as_str())) {
            let action = format_args!("set the network option {option}");
            return Err(self.refusal("Options", action, ADMIN));
        }
        // A chosen subnet can cover the cluster's address pool, or hosts that the nodes need.
        if subnet.is_some() || subnet6.is_some_and(|subnet| !subnet.addr().is_unique_local()) {
            self.require(&Allow::Subnet, "IPAM.Config.Subnet", "choose a subnet")?;
        }
        Ok(())
    }
}
