//! Extension fields: the place for every new stored or transmitted field.
//!
//! An extension field is encoded as a tag and a JSON value, and only if it differs from its default. A node preserves
//! the fields whose tags it does not know. To add a field, add a line to one of the structs below:
//!
//! ```text
//! 320 => unlimited_logs: bool, level CURRENT;
//! ```
//!
//! - Take the next tag. Never reuse a tag or change its type. Fields added to a nested struct need `#[serde(default)]`.
//! - Name a [`FeatureLevel`] if nodes of the previous release must not ignore the field. The store
//!   then refuses it until all nodes support that level. A field that users set needs one too: an
//!   older manager would drop it when it converts an updated spec from JSON.

use std::{collections::BTreeMap, net::Ipv4Addr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, de::DeserializeOwned, ser};

use crate::{
    NetworkId, NodeId, TunnelKey,
    format::{self, FeatureLevel},
    image::{CopyStatus, ImageRole},
    object::{
        root_rotation::RootRotation,
        router_settings::{RouterKeys, RouterSettings},
        runs::Runs,
        volume::{VolumeClaim, VolumeCopy},
    },
    spec::{InterfaceSysctl, Ipv6Net, SwarmLan, volume_policy::VolumePolicy},
    wire::router::{RouterAssignment, RouterRemovals, RouterStatus},
};

macro_rules! extensions {
    ($(
        $(#[$doc:meta])*
        $vis:vis struct $name:ident {
            $($(#[$field_doc:meta])* $tag:literal => $field:ident: $type:ty $(, level $level:ident)?;)*
        }
    )+) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        $vis struct $name {
            $($(#[$field_doc])* $vis $field: $type,)*
            unknown: Fields,
        }

        const _: () = assert!(ascending(&[$($tag),*]), "tags must be unique and in order");

        impl $name {
            /// Returns all known fields in the order of their tags. A pattern for the result stops compiling when a field is added.
            #[allow(dead_code, clippy::type_complexity, reason = "generated for every struct")]
            $vis fn all(&self) -> ($(&$type,)*) {
                ($(&self.$field,)*)
            }
        }

        impl Extensions for $name {
            #[allow(clippy::needless_question_mark, reason = "the macro repeats the call for each field")]
            fn to_fields(&self) -> serde_json::Result<Fields> {
                Ok(self.unknown.clone()$(.with($tag, &self.$field, &[$(FeatureLevel::$level)?])?)*)
            }

            fn from_fields(fields: Fields) -> serde_json::Result<Self> {
                Ok(Self {
                    $($field: fields.get($tag)?,)*
                    unknown: fields.without(&[$($tag),*]),
                })
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                self.to_fields().map_err(ser::Error::custom)?.serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::from_fields(Fields::deserialize(deserializer)?).map_err(de::Error::custom)
            }
        }
    )+};
}

extensions! {
    /// Extension fields of a [`Cluster`](crate::object::Cluster).
    pub struct ClusterExtensions {
        /// The highest feature level that any write has required. Nodes that do not support it cannot join or connect.
        1 => feature_level: FeatureLevel;
        /// The volume policy of services that set none; `None` selects `follow`.
        2 => volume_policy: Option<VolumePolicy>;
        3 => router: RouterSettings;
        4 => router_keys: RouterKeys;
        /// `None` unless the root certificate is being replaced.
        5 => root_rotation: Option<RootRotation>;
        /// Docker's `ForceRotate`: a request with another value generates a new root certificate.
        6 => force_rotate: u64;
        /// The CA of `--api-addr`, which access tokens pin. It is created with the first token.
        7 => api_authority: Option<crate::object::CertifiedKey>;
        /// Every network is encrypted between nodes, regardless of its own options.
        33 => encrypt_traffic: bool;
        37 => router_listener: crate::object::ListenerSettings;
        /// The sum of the times by which the cluster's clock was set back.
        53 => clock_set_back: std::time::Duration;
        /// Set if `shoal recover` has filled the cluster from a backup.
        85 => recovery: Option<Box<crate::object::Recovery>>;
        /// The port on which every manager accepts access tokens, or 0.
        140 => api_port: u16;
        /// The data that users have included in backups, or excluded from them.
        190 => backup_rules: Vec<crate::coverage::BackupRule>;
        /// The [salt](crate::object::Cluster::files_salt) of the cluster that wrote a backup.
        200 => files_salt: Option<crate::object::Sensitive>;
        /// The size in bytes of a container's log if nothing else limits it; 0 selects the default.
        201 => log_limit: u64;
        /// The latest retirements of nodes, oldest first.
        230 => retirements: Vec<crate::object::Retirement>;
        /// Docker's `ElectionTick` and `HeartbeatTick`, or 0 for the default. They are only shown.
        250 => raft_ticks: [u32; 2];
        280 => team: Box<crate::object::team::Team>;
        /// A user has turned off the default limit of logs.
        320 => unlimited_logs: bool;
        /// A user has turned backups off before they were ever configured.
        340 => declines_backups: bool;
        /// For each stack, the existing volumes that its services last mounted as external ones.
        341 => external_volumes: BTreeMap<String, std::collections::BTreeSet<String>>;
        /// The log has a command about a project, so it was written by release 0.7.0 or later.
        342 => stores_projects: bool;
        343 => forges: Vec<crate::forge::ForgeAccount>;
    }

    /// Extension fields of a [`Node`](crate::object::Node).
    pub struct NodeExtensions {
        /// The address of the node's router in each routed network.
        1 => router_addresses: BTreeMap<NetworkId, Ipv4Addr>;
        /// The stacks whose removal ended without this node, each with its time. The node may still
        /// have their logs, which a later stack of the same name must not see.
        130 => missed_removals: BTreeMap<String, crate::Timestamp>;
        /// See [`Node::is_behind_nat`](crate::object::Node::is_behind_nat).
        245 => joined_behind_nat: bool;
    }

    /// Extension fields of a [`NodeDescription`](crate::object::NodeDescription). A node sends them before it
    /// knows the cluster's feature level, so none of them can need one.
    pub struct NodeDescriptionExtensions {
        /// The node's public key in encrypted networks; `None` if its kernel has no WireGuard.
        1 => tunnel_key: Option<TunnelKey>;
        /// The highest level that the node supports.
        2 => feature_level: FeatureLevel;
        /// The node's copies of the cluster images in its assignments, by image ID.
        3 => images: BTreeMap<String, CopyStatus>;
        /// The node's named volumes.
        4 => volumes: BTreeMap<String, VolumeCopy>;
        /// `None` while the node's assignments have no router.
        5 => router: Option<RouterStatus>;
        /// The fingerprints of the root certificates on the node's disk. The first one signed the node's certificate.
        6 => trusted_roots: Vec<String>;
        /// The host paths that Compose tasks could write to and that have files, each with its stack.
        10 => host_paths: std::collections::BTreeSet<(String, std::path::PathBuf)>;
        /// The services of stacks that have a task here whose anonymous volumes end with that task.
        18 => task_volumes: std::collections::BTreeSet<crate::ServiceId>;
        /// The data addresses of the nodes that have stopped answering this node's overlay probes.
        21 => silent_peers: Vec<std::net::IpAddr>;
        /// The node ignores the leader's assignments, because it has newer ones.
        22 => is_ahead: bool;
        /// The cluster's epoch in the node's assignments. If it is behind, this description may
        /// come from a backup.
        28 => cluster_epoch: u64;
        /// The ingress ports that the node cannot publish, such as `80/tcp`, each with its user.
        29 => taken_ports: BTreeMap<String, String>;
        /// The limits that the node's kernel cannot enforce: `memory`, `CPU` or `PID`.
        34 => ignored_limits: Vec<String>;
        /// The address that the node advertises, if its machine no longer has it.
        53 => lost_addr: Option<std::net::IpAddr>;
        /// The private images that the node has, with the services that they were granted to.
        57 => private_images: std::collections::BTreeSet<crate::image::ImageUse>;
        /// The names of the node's CDI devices, such as `nvidia.com/gpu=0`.
        58 => cdi_devices: std::collections::BTreeSet<String>;
        /// The settings of the host that break container traffic, each with its fix.
        61 => host_faults: Vec<String>;
        /// The private networks of the host, which new overlay networks avoid.
        62 => host_subnets: Vec<crate::spec::Ipv4Net>;
        /// The replicas that the node keeps of other nodes' volumes.
        100 => replicas: BTreeMap<String, crate::wire::ReplicaCopy>;
        /// The storage programs that are not installed or cannot work: `restic` or `btrfs`.
        105 => missing_programs: std::collections::BTreeSet<String>;
        141 => api_listeners: crate::object::ApiListeners;
        /// The daemon runs in a user namespace, where it cannot mount the image of a volume.
        158 => is_unprivileged: bool;
        /// The ingress ports that the daemon is not permitted to bind, each with the reason.
        159 => denied_ports: BTreeMap<String, String>;
        /// The written data that no spec shows. It is reported only while backups are on.
        190 => written_mounts: std::collections::BTreeSet<crate::coverage::WrittenMount>;
        /// What the kernel lacks for the images of volumes, such as "loop devices".
        191 => missing_kernel_feature: Option<String>;
        /// The results of the node's self-check, the most severe first.
        210 => faults: Vec<crate::object::NodeFault>;
        /// The machine has rebooted, and has not started any task since.
        220 => has_rebooted: bool;
        /// The tasks, on any node, that do not answer this node's router.
        230 => silent_tasks: std::collections::BTreeSet<crate::TaskId>;
        /// The running tasks that have lost a process because the node ran out of memory.
        240 => starved_tasks: std::collections::BTreeSet<crate::TaskId>;
        /// Set only in a join request, after a [check](crate::nat::NatCheck).
        245 => joins_behind_nat: bool;
        /// The forks whose containers the node has killed, because its disk is nearly full.
        265 => evicted_forks: std::collections::BTreeSet<String>;
        /// The running tasks that write to a host directory which was moved, removed or replaced.
        270 => tasks_with_replaced_paths: std::collections::BTreeSet<crate::TaskId>;
        /// The log plugins that do not take a container's output, each with the cause.
        344 => log_plugin_faults: BTreeMap<String, String>;
        /// The memory and process IDs that the node may use.
        345 => capacity: crate::capacity::Capacity;
    }

    /// Extension fields of a [`Service`](crate::object::Service).
    pub struct ServiceExtensions {
        /// The runs of a scheduled job.
        5 => runs: Runs;
        /// The service runs no tasks, because its routes have been idle.
        6 => asleep: bool;
        /// The number of replicas that autoscaling chose. It is outside the spec, so that a rollback is not affected.
        7 => scaled_to: Option<u64>;
        /// Set if the [hold](crate::object::project::Hold) of its project affects the service.
        8 => held: Option<crate::object::project::Held>;
    }

    /// Extension fields of a [`ServiceSpec`](crate::spec::ServiceSpec).
    pub struct ServiceSpecExtensions {
        /// A JSON patch that restores the spec exactly as the client sent it. It applies to the API representation of this
        /// spec.
        1 => client_diff: Option<String>;
        /// `None` selects the cluster's policy.
        2 => volume_policy: Option<VolumePolicy>;
        /// A task starts only after its predecessor is known to have ended.
        3 => single_writer: bool;
        /// The limit up to which the restart delay doubles after early failures. `None` keeps the delay constant.
        4 => restart_max_delay: Option<std::time::Duration>;
        /// The times at which a job runs. Without a schedule, it runs once for each version of the spec.
        5 => schedule: Option<crate::spec::Schedule>;
        /// The routes that the service's labels define.
        6 => routes: Vec<crate::spec::Route>;
        7 => autoscale: Option<crate::spec::Autoscale>;
        /// Set if a deploy token stored the spec. Tasks copy it when they are created.
        8 => confined: Option<crate::Confined>;
        /// The service behaves as in Compose where Compose and Swarm differ. Tasks copy it when they are created, so
        /// setting it replaces no task.
        9 => compose: bool;
        /// The node that the service's group prefers when it needs a new home.
        10 => group_node: Option<NodeId>;
        /// The names of services of the same stack that belong to the service's group.
        11 => group_with: Vec<String>;
        /// The labels of a mount request [protection](crate::spec::Protect).
        105 => protects_volumes: bool;
        /// A deploy token stored the spec, so its mounts cannot weaken a volume's protection.
        119 => keeps_protection: bool;
        /// The labels have [pages](crate::spec::pages).
        147 => has_pages: bool;
    }

    /// Extension fields of a [`Task`](crate::object::Task).
    pub struct TaskExtensions {
        /// The claimed volumes that the task mounts. They are set when it is assigned.
        1 => volumes: Vec<VolumeClaim>;
        /// The number of the run that the task belongs to; 0 unless its job has a schedule.
        5 => run: u64;
        /// The ports that the router connects to, and that decide when the task is ready. They follow the service's routes
        /// for as long as the service has the task's container spec.
        6 => routes: Vec<crate::spec::TaskRoute>;
        /// The checks that the node makes, because a deploy token stored the task's spec.
        7 => confined: Option<crate::Confined>;
        /// The value of [`ServiceSpecExtensions::compose`] when the task was created.
        8 => compose: bool;
        /// The task's [anonymous volumes](crate::anonymous) pass to the next task of its slot.
        18 => keeps_anonymous: bool;
        /// Replaces the creation time in the name of the task's anonymous volumes. Those names must
        /// stay the same and keep ascending when the cluster's clock is set back.
        53 => anonymous_generation: Option<crate::Timestamp>;
        /// The task on another node that stops once this one has proven to work.
        220 => relieves: Option<crate::TaskId>;
        /// The task waits only for its restart delay, so its node may start it without a manager.
        221 => may_start_alone: bool;
        /// The host name of a task whose spec has none, if it is not the container's short ID.
        300 => hostname: String;
    }

    /// Extension fields of a [`TaskSpec`](crate::spec::TaskSpec). Changing one replaces the service's tasks.
    pub struct TaskSpecExtensions {
        /// Set if the image is a [cluster image](crate::image): the node that had it first.
        1 => image_origin: Option<NodeId>;
        /// The sysctls of the task's interfaces, by network.
        5 => interface_sysctls: BTreeMap<NetworkId, Vec<InterfaceSysctl>>;
        /// A bind mount of the API socket gets the node's socket with the role `discover` instead.
        6 => discover_socket: bool;
        /// The settings from the `shoal.container.*` labels.
        13 => options: crate::spec::ContainerOptions;
        /// Set if the task runs a one-off command.
        125 => one_off: Option<Box<crate::OneOff>>;
    }

    /// Extension fields of a [`NetworkSpec`](crate::spec::NetworkSpec).
    pub struct NetworkSpecExtensions {
        /// The network's IPv6 subnet. Its addresses are the [counterparts](Ipv6Net::counterpart) of the IPv4 addresses.
        1 => subnet6: Option<Ipv6Net>;
        /// Set if the driver is `macvlan` or `ipvlan`.
        5 => lan: Option<SwarmLan>;
    }

    /// Extension fields of a [`Named`](crate::object::Named) object.
    pub struct NamedExtensions {
        /// A newer object has taken over the name. This one is not listed, and is removed when nothing uses it.
        1 => replaced: bool;
        /// When a user last asked to gather the tasks of a volume on its home.
        21 => selected_at: Option<crate::Timestamp>;
        /// The CA last validated this certificate by DNS-01, so a renewal tries that first.
        37 => prefers_dns: bool;
        /// The headers of an alert's requests. Like its URL, the values never leave the managers.
        53 => alert_headers: BTreeMap<String, crate::object::Sensitive>;
        /// The protection that a volume's mounts last requested.
        80 => protect: Option<Box<crate::spec::Protect>>;
        /// The restore or conversion of a volume that is in progress.
        81 => operation: Option<Box<crate::object::VolumeOperation>>;
        82 => outcome: Option<Box<crate::object::OperationOutcome>>;
        /// No node has the volume's data. Under every policy, its tasks wait until a restore
        /// succeeds, or a user releases the volume or selects a copy.
        83 => awaits_restore: bool;
        /// The replicas of a protected volume.
        95 => replication: Option<Box<crate::object::Replication>>;
        /// The version of the newest spec that `protect` accounts for. No older spec can weaken it.
        120 => protect_version: u64;
        /// The secret holds the value of this variable of its stack.
        135 => variable: Option<Box<crate::variable::Variable>>;
        /// The default and the longest lifetime of the stacks that a token deploys.
        142 => stack_lifetime: Option<std::time::Duration>;
        /// The deployments of a stack, in its newest record and its lease. No node acts on them.
        157 => history: Vec<crate::object::HistoryEntry>;
        /// The volume stands for this [directory](crate::host_path) of its home, and never moves.
        190 => host_path: Option<std::path::PathBuf>;
        /// The backups of this record have shrunk, and no user has accepted that.
        197 => shrinkage: Option<Box<crate::object::Shrinkage>>;
        /// In the record of the cluster's backups, a recent backup of another cluster.
        200 => rival: Option<Box<crate::wire::backup::Backup>>;
        /// In an [earlier](crate::object::earlier) record of a stack, its origin.
        260 => fork: Option<Box<crate::object::Fork>>;
        /// What is needed to repeat a recorded deployment with other images.
        261 => recipe: Option<Box<crate::object::Recipe>>;
        /// What a stack's services do, in its newest record.
        270 => facts: Option<Box<crate::behavior::Facts>>;
        /// The services of projects that last wrote to a volume.
        271 => writers: Vec<crate::behavior::Writer>;
        /// The token's creator. If this is set, every use of the token has been noticed.
        280 => creator: Option<Box<crate::object::team::Creator>>;
        /// The approximate time of a token's last use.
        281 => used_at: Option<crate::Timestamp>;
        /// The token stands for a person who has signed in.
        282 => person: Option<Box<crate::object::team::Person>>;
        /// The logins of a token, oldest first.
        283 => logins: Vec<crate::object::team::Login>;
        /// The stack that wrote to this volume before its rename was undone.
        301 => undone_in: Option<String>;
        /// The host names under which services wrote this volume, or this stack's host paths. The
        /// keys are the services' names within their stacks.
        302 => hostnames: BTreeMap<String, String>;
        /// At its home's last report, this anonymous volume had no files, or only caches.
        303 => is_expendable: bool;
        /// In the lease of a deployment.
        304 => settlement: Option<Box<crate::object::Settlement>>;
        /// Set if an alert announces deployments: the end of each stack's last announced one.
        305 => announced: Option<BTreeMap<String, crate::Timestamp>>;
        /// The rest of a stack's history, in its newest record.
        306 => events: Vec<crate::object::HistoryEvent>;
    }

    /// Extension fields of an [`Assignments`](crate::wire::Assignments) set.
    pub struct AssignmentsExtensions {
        /// The images that the node must keep, by reference.
        1 => images: BTreeMap<String, ImageRole>;
        /// `None` if the node runs no router. In changes, it has only the services and certificates that changed.
        2 => router: Option<Box<RouterAssignment>>;
        /// Used only in changes.
        3 => router_removals: RouterRemovals;
        /// The IPv6 subnets of the set's networks.
        4 => subnets6: BTreeMap<NetworkId, Ipv6Net>;
        /// The settings of the set's `macvlan` and `ipvlan` networks.
        8 => lans: BTreeMap<NetworkId, SwarmLan>;
        /// During a root rotation, the value that the node must report in [`NodeDescriptionExtensions::trusted_roots`].
        9 => trusted_roots: Vec<String>;
        /// The host addresses of the ingress ports that are not published on all addresses.
        13 => port_addresses: Vec<crate::spec::PortAddress>;
        /// The private images that the node reports or copies. They are not saved.
        57 => private_images: Vec<crate::image::PrivateImage>;
        /// The cluster is a recovery drill, so tasks cannot open connections to the outside.
        85 => is_drill: bool;
        /// The replicated volumes whose home is the node.
        95 => replicated: BTreeMap<String, crate::object::ReplicatedVolume>;
        /// The node's saved directories, by the name of their volume.
        190 => directories: BTreeMap<String, crate::host_path::SavedDirectory>;
        /// Backups are on, so the node reports [`NodeDescriptionExtensions::written_mounts`].
        191 => has_backups: bool;
        /// The value of [`ClusterExtensions::log_limit`].
        192 => log_limit: u64;
        /// If set, the node keeps probing its routed tasks. Holds those that do not answer a router.
        230 => silent_tasks: Option<std::collections::BTreeSet<crate::TaskId>>;
        /// The data path addresses of the nodes behind NAT, which may include this node.
        245 => behind_nat: std::collections::BTreeSet<std::net::IpAddr>;
        /// The volumes that a worker must not remove, each with the reason.
        300 => needed_volumes: BTreeMap<String, String>;
        /// The value of [`ClusterExtensions::unlimited_logs`].
        320 => unlimited_logs: bool;
        /// Used only in changes, and only for nodes that support [`FeatureLevel::PEER_CHANGES`].
        346 => peer_changes: crate::wire::PeerChanges;
    }
}

/// Conversion between a struct of extension fields and its encoded form.
pub(crate) trait Extensions: Sized {
    fn to_fields(&self) -> serde_json::Result<Fields>;
    fn from_fields(fields: Fields) -> serde_json::Result<Self>;
}

/// JSON values by tag.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// Shows only the tags, because an unknown field may hold a secret.
#[debug("{:?}", _0.keys())]
pub(crate) struct Fields(pub(crate) BTreeMap<u16, String>);

impl Fields {
    fn with<T: Serialize + Default + PartialEq>(
        mut self,
        tag: u16,
        value: &T,
        levels: &[FeatureLevel],
    ) -> serde_json::Result<Self> {
        if *value != T::default() {
            levels.iter().copied().for_each(format::require_level);
            self.0.insert(tag, serde_json::to_string(value)?);
        }
        Ok(self)
    }

    fn get<T: DeserializeOwned + Default>(&self, tag: u16) -> serde_json::Result<T> {
        let json = self.0.get(&tag);
        json.map_or_else(|| Ok(T::default()), |json| serde_json::from_str(json))
    }

    fn without(mut self, tags: &[u16]) -> Self {
        self.0.retain(|tag, _| !tags.contains(tag));
        self
    }
}

const fn ascending(tags: &[u16]) -> bool {
    match tags {
        [first, rest @ ..] if !rest.is_empty() => *first < rest[0] && ascending(rest),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Format;

    extensions! {
        struct Older {
            1 => name: String;
        }
        struct Newer {
            1 => name: String;
            2 => ports: Vec<u16>, level CURRENT;
        }
    }

    #[test]
    fn an_older_node_preserves_unknown_fields_when_it_changes_known_ones() {
        let mut newer = Newer {
            ports: vec![80, 443],
            ..Newer::default()
        };
        let mut older = Older::from_fields(newer.to_fields().unwrap()).unwrap();
        "web".clone_into(&mut older.name);
        "web".clone_into(&mut newer.name);
        assert_eq!(
            Newer::from_fields(older.to_fields().unwrap()).unwrap(),
            newer
        );
    }

    #[test]
    fn only_fields_that_are_set_are_encoded_and_need_their_level() {
        let encode = |value: &Newer| {
            let (fields, level) = format::scoped(Format::Six, || value.to_fields().unwrap());
            (fields.0.into_iter().collect::<Vec<_>>(), level)
        };
        let mut value = Newer::default();
        assert_eq!(encode(&value), (vec![], FeatureLevel::default()));
        value.ports.push(80);
        let fields = vec![(2, "[80]".to_owned())];
        assert_eq!(encode(&value), (fields, FeatureLevel::CURRENT));
    }

    #[test]
    fn a_known_tag_with_a_value_of_another_type_is_an_error() {
        assert!(Older::from_fields(Fields([(1, "[80]".to_owned())].into())).is_err());
    }
}
