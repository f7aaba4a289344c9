//! Specs: the desired state that users set. Everything else is derived from them.

mod autoscale;
mod cidr;
mod constraint;
mod container;
mod container_options;
mod interface_sysctl;
mod ipv6_net;
mod lan;
mod log;
mod name;
mod network;
pub mod pages;
mod protect;
mod route;
mod schedule;
mod service;
mod stored_net;
mod volume;
pub(crate) mod volume_policy;

pub use autoscale::{Autoscale, AutoscaleError};
pub use cidr::{Cidr, ParseCidrError};
pub use constraint::{Constraint, ConstraintError};
pub use container::{
    Bind, CAPABILITIES, ContainerSpec, DEFAULT_CAPABILITIES, DnsConfig, FileReference, HealthCheck,
    Isolation, Mount, MountKind, Privileges, SeccompMode, Tmpfs, Ulimit,
};
pub use container_options::{
    ContainerOptionError, ContainerOptions, Device, NetworkMode, PortAddress,
};
pub use interface_sysctl::{InterfaceSysctl, InterfaceSysctlError};
pub use ipv6_net::Ipv6Net;
pub use lan::{IpvlanLayer, Lan, LanDriver, LanMode, LanOptionError, SwarmLan, Switching};
pub use log::{
    Address as LogAddress, Destination as LogDestination, Host as LogHost, LogDriver,
    LogDriverError, LogKeeping, Packing, SyslogFormat, TagPart, Tls as LogTls,
};
pub use name::{
    MAX_DNS_NAME, MAX_STACK_NAME, NameError, STACK_LABEL, check_name, check_name_in,
    check_reference, check_stack_name, stack_of,
};
pub(crate) use name::{MAX_SCOPED_NAME, scoped_limit};
pub use network::{Ipam, Ipv4Net, NetworkSpec, ParseNetError};
pub use protect::{BackupTimes, Failover, Protect, ProtectError, Retention, VolumeEngine};
pub use route::{ForwardAuth, ProxyOptions, Rate, Route, RouteError, TaskRoute};
pub use schedule::{Cron, Overlap, Schedule, ScheduleError, Times, Zone};
pub use service::{
    Availability, EndpointMode, EndpointSpec, FailureAction, GenericResource,
    NetworkAttachmentSpec, NodeSpec, Placement, Platform, PortConfig, Protocol, PublishMode,
    Reference, Resources, RestartCondition, RestartPolicy, Role, ServiceMode, ServiceSpec, Swap,
    TaskSpec, UpdateConfig, UpdateOrder,
};
pub use volume::{
    LOCAL_DRIVER, VolumeMount, VolumeOptionError, is_plugin, names_driver, size_quota,
};
pub use volume_policy::{ParseVolumePolicyError, VolumePolicy};
