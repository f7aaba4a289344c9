//! Named objects: objects with an id, a unique name, labels and a body, such as secrets and configs.
//!
//! The state, its snapshots, the manager's control API and the events handle every kind of named object alike. To add a
//! kind, define its body and append a line to `named_kinds!` below. Its first write must be preceded by
//! a check of the [feature level](crate::format::FeatureLevel), because older managers cannot decode it.

use std::{collections::BTreeMap, fmt, hash::Hash, sync::Arc};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    alert::AlertState,
    backup::{BackupSettings, BackupState},
    certificate::CertificateState,
    deployment::{DeploymentState, LeaseState},
    earlier::{FollowState, RestoreState, StackState},
    homes::HomesState,
    maintenance::MaintenanceState,
    meta::Meta,
    point::PointState,
    project::ProjectState,
    token::TokenState,
    volume::VolumeState,
};
use crate::{
    Id, ObjectId,
    extension::NamedExtensions,
    format,
    spec::{MAX_SCOPED_NAME, scoped_limit, stack_of},
};

/// Docker's limit for the name of a secret or config.
const MAX_NAME: usize = 64;

/// An object of kind `K`. Its name is unique among the objects of that kind that are not replaced; see [`Kind::name_key`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Named<K: NamedKind> {
    pub id: Id<K>,
    pub meta: Meta,
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub body: K::Body,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: NamedExtensions,
}

impl<K: NamedKind> Named<K> {
    /// Returns an object without labels.
    pub fn new(id: Id<K>, name: impl Into<String>, body: K::Body) -> Self {
        Self {
            id,
            meta: Meta::default(),
            name: name.into(),
            labels: BTreeMap::new(),
            body,
            extensions: NamedExtensions::default(),
        }
    }
}

/// A kind of named object. The marker types in [`kind`] implement it.
pub trait NamedKind: Copy + Ord + Hash + fmt::Debug + Send + Sync + 'static {
    const KIND: Kind;
    type Body: Clone + Eq + fmt::Debug + Serialize + DeserializeOwned + Send + Sync;

    fn erase(object: Arc<Named<Self>>) -> AnyNamed;
    /// Returns `object` as its concrete type, or `None` if it is of another kind.
    fn downcast(object: &AnyNamed) -> Option<&Arc<Named<Self>>>;
}

impl<K: NamedKind> From<Named<K>> for AnyNamed {
    fn from(object: Named<K>) -> Self {
        K::erase(Arc::new(object))
    }
}

/// The error for an invalid name or body. It uses Docker's message if Docker has the same error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct InvalidObject {
    /// The field's name in the API.
    pub field: &'static str,
    pub message: String,
}

macro_rules! named_kinds {
    ($($(#[$doc:meta])* $name:ident($body:ty): $word:literal, check $check:path;)+) => {
        /// The kind of a stored object. It is displayed with the name that users see, such as "service".
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Kind { Cluster, Node, Service, Task, Network, $($name),+ }

        impl Kind {
            pub fn as_str(self) -> &'static str {
                match self {
                    Self::Cluster => "swarm",
                    Self::Node => "node",
                    Self::Service => "service",
                    Self::Task => "task",
                    Self::Network => "network",
                    $(Self::$name => $word,)+
                }
            }
        }

        /// Marker types for the kinds of named objects.
        pub mod kind {
            $(
                #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
                pub struct $name;
            )+
        }

        $(
            $(#[$doc])*
            pub type $name = Named<kind::$name>;

            impl NamedKind for kind::$name {
                const KIND: Kind = Kind::$name;
                type Body = $body;

                fn erase(object: Arc<$name>) -> AnyNamed {
                    AnyNamed::$name(object)
                }

                fn downcast(object: &AnyNamed) -> Option<&Arc<$name>> {
                    let AnyNamed::$name(object) = object else { return None };
                    Some(object)
                }
            }
        )+

        /// A named object of any kind. Clones share the object.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum AnyNamed { $($name(Arc<$name>)),+ }

        impl AnyNamed {
            pub fn kind(&self) -> Kind {
                match self { $(Self::$name(_) => Kind::$name),+ }
            }

            pub fn id(&self) -> ObjectId {
                match self { $(Self::$name(object) => object.id.erase()),+ }
            }

            pub fn name(&self) -> &str {
                match self { $(Self::$name(object) => &object.name),+ }
            }

            pub fn meta(&self) -> &Meta {
                match self { $(Self::$name(object) => &object.meta),+ }
            }

            pub fn meta_mut(&mut self) -> &mut Meta {
                match self { $(Self::$name(object) => &mut Arc::make_mut(object).meta),+ }
            }

            pub fn labels(&self) -> &BTreeMap<String, String> {
                match self { $(Self::$name(object) => &object.labels),+ }
            }

            pub fn labels_mut(&mut self) -> &mut BTreeMap<String, String> {
                match self { $(Self::$name(object) => &mut Arc::make_mut(object).labels),+ }
            }

            /// Returns whether a newer object has taken over the name.
            pub fn is_replaced(&self) -> bool {
                match self { $(Self::$name(object) => object.extensions.replaced),+ }
            }

            pub fn mark_replaced(&mut self) {
                match self { $(Self::$name(object) => Arc::make_mut(object).extensions.replaced = true),+ }
            }

            /// Checks the name and the body by the rules of the object's kind.
            pub fn validate(&self) -> Result<(), InvalidObject> {
                match self { $(Self::$name(object) => $check(object)),+ }
            }
        }
    };
}

// The order of these kinds is part of the stored format, so add new kinds only at the end.
named_kinds! {
    /// A secret. Its data is sent only to nodes that run a task which uses it.
    Secret(File): "secret", check check_secret;
    /// A config: like a secret, but readable through the API.
    Config(File): "config", check check_config;
    /// The record of a claimed local volume.
    Volume(VolumeState): "volume", check check_volume;
    /// The certificate of a host name or wildcard, and the progress of its order.
    Certificate(CertificateState): "certificate", check check_certificate;
    /// An access token of the API.
    Token(TokenState): "token", check check_token;
    /// A webhook that is notified of problems, and the progress of its deliveries.
    Alert(AlertState): "alert", check check_alert;
    /// A successful deployment of a stack by `shoal deploy`.
    Deployment(DeploymentState): "deployment", check check_stack_object;
    /// The right to deploy the stack of this name. It remains after an unfinished deployment.
    Lease(LeaseState): "lease", check check_stack_object;
    /// The nodes of the service groups and host paths of the stack with this name.
    Homes(HomesState): "homes", check check_homes;
    /// The target of the cluster's backups. There is at most one such object.
    BackupConfig(BackupSettings): "backup target", check check_backup_config;
    /// The state of the backups of the volume with this name, or of the cluster.
    BackupRecord(BackupState): "backup", check check_backup_record;
    /// An [earlier](super::earlier) form of a project's `maintenance`.
    Maintenance(MaintenanceState): "maintenance", check check_stack_object;
    /// An [earlier](super::earlier) form of a project's `origin`, `expiry` and `removal`.
    StackRecord(StackState): "stack", check check_stack_object;
    /// A restore point whose data is in snapshots on the nodes. Its name is `STACK/ID`.
    LocalPoint(PointState): "restore point", check check_stack_object;
    /// An [earlier](super::earlier) form of a project's `restore`.
    ProjectRestore(RestoreState): "restore", check check_stack_object;
    /// An [earlier](super::earlier) form of a project's `source`.
    Follow(FollowState): "follow record", check check_stack_object;
    /// What the cluster stores about the stack with this name, apart from its members and history.
    Project(ProjectState): "stack", check check_stack_object;
}

pub type LeaseId = Id<kind::Lease>;
pub type VolumeId = Id<kind::Volume>;
pub type SecretId = Id<kind::Secret>;
pub type ConfigId = Id<kind::Config>;

impl Kind {
    /// Returns the form in which names of this kind are compared. Volumes are directories, so their case matters.
    /// So does the case of stacks, which are values of a label.
    pub fn name_key(self, name: &str) -> String {
        match self {
            Self::Homes
            | Self::Volume
            | Self::Deployment
            | Self::Lease
            | Self::BackupRecord
            | Self::StackRecord
            | Self::LocalPoint
            | Self::ProjectRestore
            | Self::Follow
            | Self::Project
            | Self::Maintenance => name.to_owned(),
            _ => name.to_lowercase(),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The content of a secret or config.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// Shows only the length of the data.
#[debug("File({} bytes)", data.len())]
pub struct File {
    pub data: Vec<u8>,
    /// The data is a Go template, expanded for each task.
    #[serde(deserialize_with = "format::since_3")]
    pub templated: bool,
}

impl File {
    /// Returns content that is not a template.
    pub fn new(data: impl Into<Vec<u8>>) -> Self {
        Self {
            data: data.into(),
            templated: false,
        }
    }
}

fn check_secret(secret: &Secret) -> Result<(), InvalidObject> {
    const LIMIT: usize = 500 << 10;
    check_data_name(secret)?;
    ensure((1..LIMIT).contains(&secret.body.data.len()), "Data", || {
        format!("secret data must be larger than 0 and less than {LIMIT} bytes")
    })
}

fn check_config(config: &Config) -> Result<(), InvalidObject> {
    const LIMIT: usize = 1000 << 10;
    check_data_name(config)?;
    ensure(config.body.data.len() <= LIMIT, "Data", || {
        format!("config data must be at most {LIMIT} bytes")
    })
}

fn check_volume(volume: &Volume) -> Result<(), InvalidObject> {
    ensure(!volume.name.is_empty(), "Name", || {
        "an anonymous volume cannot be claimed".to_owned()
    })
}

fn check_homes(homes: &Homes) -> Result<(), InvalidObject> {
    let has_nodes = homes.body.paths.values().all(|nodes| !nodes.is_empty());
    ensure(has_nodes, "Paths", || "a host path needs a node".to_owned())
}

fn check_certificate(certificate: &Certificate) -> Result<(), InvalidObject> {
    ensure(!certificate.name.is_empty(), "Name", || {
        "a certificate needs a host name".to_owned()
    })
}

fn check_token(token: &Token) -> Result<(), InvalidObject> {
    if token.extensions.person.is_none() {
        check_file_name(&token.name, MAX_NAME)?;
    }
    token.body.grant.validate().map_err(|error| InvalidObject {
        field: error.field(),
        message: error.to_string(),
    })
}

fn check_alert(alert: &Alert) -> Result<(), InvalidObject> {
    check_file_name(&alert.name, MAX_NAME)
}

fn check_backup_config(config: &BackupConfig) -> Result<(), InvalidObject> {
    let field = "Target";
    let checked = config.body.target.validate();
    checked.map_err(|message| InvalidObject { field, message })
}

fn check_backup_record(record: &BackupRecord) -> Result<(), InvalidObject> {
    ensure(!record.name.is_empty(), "Name", || {
        "a backup needs the name of a volume".to_owned()
    })
}

fn check_stack_object<K: NamedKind>(object: &Named<K>) -> Result<(), InvalidObject> {
    ensure(stack_of(&object.labels).is_some(), "Labels", || {
        format!("a {} must belong to a stack", K::KIND)
    })
}

fn check_data_name<K: NamedKind>(object: &Named<K>) -> Result<(), InvalidObject> {
    let limit = scoped_limit(stack_of(&object.labels), &object.name).unwrap_or(MAX_NAME);
    check_file_name(&object.name, limit.min(MAX_SCOPED_NAME))
}

fn check_file_name(name: &str, limit: usize) -> Result<(), InvalidObject> {
    let bytes = name.as_bytes();
    let is_end = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let is_inner = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    let has_valid_ends = is_end(bytes.first()) && is_end(bytes.last());
    let is_valid = bytes.len() <= limit && has_valid_ends && bytes.iter().all(is_inner);
    ensure(is_valid, "Name", || {
        format!(
            "invalid name, only {limit} [a-zA-Z0-9-_.] characters allowed, and the start and end character must be \
         [a-zA-Z0-9]"
        )
    })
}

fn ensure(
    is_valid: bool,
    field: &'static str,
    message: impl FnOnce() -> String,
) -> Result<(), InvalidObject> {
    is_valid.then_some(()).ok_or_else(|| InvalidObject {
        field,
        message: message(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invalid_field<K: NamedKind<Body = File>>(name: &str, bytes: usize) -> Option<&'static str> {
        let object = Named::<K>::new(Id::from_random([1; 17]), name, File::new(vec![0; bytes]));
        let checked = AnyNamed::from(object).validate();
        checked.err().map(|error| error.field)
    }

    #[test]
    fn secrets_and_configs_have_dockers_limits() {
        let (secret, config) = (invalid_field::<kind::Secret>, invalid_field::<kind::Config>);
        let data = Some("Data");
        assert_eq!(
            [0, 1, 511_999, 512_000].map(|bytes| secret("a", bytes)),
            [data, None, None, data]
        );
        assert_eq!(
            [0, 1_024_000, 1_024_001].map(|bytes| config("a", bytes)),
            [None, None, data]
        );
        for name in ["a", "A.b-c_1", &"x".repeat(64)] {
            assert_eq!([secret(name, 1), config(name, 1)], [None; 2], "{name}");
        }
        for name in ["", ".a", "a-", "a b", "a/b", "ü", &"x".repeat(65)] {
            let fields = [secret(name, 1), config(name, 1)];
            assert_eq!(fields, [Some("Name"); 2], "{name}");
        }
    }

    #[test]
    fn debug_output_hides_the_data() {
        assert_eq!(format!("{:?}", File::new("top secret")), "File(10 bytes)");
    }
}
