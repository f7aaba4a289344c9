//! Applies an endpoint's link-local addresses and sysctls. They work alike for all drivers.

use std::net::IpAddr;

use nix::errno::Errno;

use crate::{
    endpoint::{Attachment, Target},
    error::AttachError,
    netlink::{Batch, KernelError},
    sys,
};

/// Fails for options that cannot work. This is called before the container's interface is created.
pub(crate) fn check(target: &Target<'_>, attachment: &Attachment<'_>) -> Result<(), AttachError> {
    let (options, state) = (&attachment.endpoint.options, attachment.state());
    if state.is_routed() && !options.link_local.is_empty() {
        return Err(AttachError::Unsupported {
            network: state.name.clone(),
            reason: "it is routed, so link-local addresses would be unreachable: use a bridge, macvlan or ipvlan network",
        });
    }
    for_each_sysctl(target, attachment, "lo", |path, _| {
        sys::sysctl(path).map(drop)
    })
}

/// Applies the options to the interface that has the endpoint's address. Nothing happens if the container has removed it.
pub(crate) fn apply(
    target: &mut Target<'_>,
    attachment: &Attachment<'_>,
) -> Result<(), AttachError> {
    let endpoint = attachment.endpoint;
    let link_local = &endpoint.options.link_local;
    if link_local.is_empty() && endpoint.options.sysctls.is_empty() {
        return Ok(());
    }
    let failed = attachment.failed("apply the endpoint's options");
    let addresses = target.socket.addresses().map_err(&failed)?;
    let found = addresses.iter().find(|(_, addr, _)| *addr == endpoint.addr);
    let Some(&(index, ..)) = found else {
        return Ok(());
    };
    let name = target.socket.link_at(index).map_err(&failed)?.name;
    let is_disabled = endpoint.options.disables_ipv6();
    if link_local.iter().any(IpAddr::is_ipv6) && !attachment.state().ipv6 && !is_disabled {
        let enable = || {
            let set = |setting| sys::set_sysctl(&format!("ipv6/conf/{name}/{setting}"), "0");
            set("accept_ra").and_then(|()| set("disable_ipv6"))
        };
        let enabled = sys::in_namespace(target.namespace, enable).and_then(|result| result);
        enabled.map_err(|error| failed(KernelError::new("sysctl disable_ipv6", &error)))?;
    }
    let mut batch = Batch::default();
    for addr in link_local {
        // The prefix lengths of 169.254.0.0 (RFC 3927) and fe80:: (RFC 4291).
        batch.add_link_address(index, *addr, if addr.is_ipv4() { 16 } else { 64 });
    }
    // EACCES means that a sysctl has disabled IPv6.
    let added = target.socket.apply_ignoring(batch, &[Errno::EACCES]);
    added.map_err(&failed)?;
    for_each_sysctl(target, attachment, &name, sys::set_sysctl)
}

/// Calls `action` with the path and value of each sysctl for `interface`, in the container's namespace.
fn for_each_sysctl(
    target: &Target<'_>,
    attachment: &Attachment<'_>,
    interface: &str,
    action: fn(&str, &str) -> std::io::Result<()>,
) -> Result<(), AttachError> {
    for sysctl in &attachment.endpoint.options.sysctls {
        let path = sysctl.path(interface);
        let done = sys::in_namespace(target.namespace, || action(&path, &sysctl.value));
        done.and_then(|result| result)
            .map_err(|source| AttachError::Sysctl {
                setting: sysctl.to_string(),
                source,
            })?;
    }
    Ok(())
}
