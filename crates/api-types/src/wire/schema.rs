//! The JSON form of each wire type, from which `docs/openapi.json` is generated.
//!
//! `object!` implements [`Described`] for its structs. The descriptions are constants that only
//! tests read, so they are not part of the program.

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor, value::Error};
use shoal_types::{
    behavior::{ImageTraits, LossKind},
    object::{
        Sensitive,
        project::{Action, Held, Hold, Remedy},
    },
    promotion::{Builds, Promotion},
};

use super::{
    AccessRole, CertificateState, Condition, DeploymentOutcome, ErrorBody, ErrorCode, ObjectRef,
    RouteState, Time, TokenCreated,
};

/// A type with a known JSON form.
pub trait Described {
    const SCHEMA: Schema;
}

#[derive(Debug, Clone, Copy)]
pub enum Schema {
    Any,
    Boolean,
    Integer,
    Number,
    String,
    /// A string in RFC 3339 format.
    Time,
    Base64,
    /// One of the strings that the function returns.
    Enum(fn() -> &'static [&'static str]),
    /// Any string, with the values that this release knows.
    OpenEnum(&'static [&'static str]),
    Nullable(&'static Self),
    Array(&'static Self),
    /// An object with arbitrary keys.
    Map(&'static Self),
    Object {
        name: &'static str,
        doc: &'static str,
        fields: &'static [Field],
    },
}

#[derive(Debug)]
pub struct Field {
    /// The name in JSON.
    pub name: &'static str,
    pub doc: &'static str,
    /// The schema of the field's Rust type.
    pub(super) declared: Schema,
    /// The field's `serde` attribute and `omitempty`, as written in `object!`.
    pub(super) options: &'static str,
}

impl Field {
    const fn new<T: Described>(
        name: &'static str,
        options: &'static str,
        doc: &'static str,
    ) -> Self {
        Self {
            name,
            doc,
            declared: T::SCHEMA,
            options,
        }
    }

    /// Returns whether the field is left out when it is empty.
    pub fn is_optional(&self) -> bool {
        self.options.contains("omitempty")
    }

    /// Returns the schema of the value as it is serialized.
    pub fn schema(&'static self) -> Schema {
        match self.declared {
            _ if self.options.contains("base64_bytes") => Schema::Base64,
            _ if self.options.contains("null_if_empty") => Schema::Nullable(&self.declared),
            Schema::Nullable(value) if self.is_optional() => *value,
            declared => declared,
        }
    }
}

macro_rules! described {
    ($($($ty:ty),+ => $schema:expr;)+) => {
        $($(impl Described for $ty {
            const SCHEMA: Schema = $schema;
        })+)+
    };
}

described! {
    serde_json::Value => Schema::Any;
    bool => Schema::Boolean;
    u8, u16, u32, u64, usize, i32, i64 => Schema::Integer;
    f32, f64 => Schema::Number;
    String, Sensitive, ErrorCode => Schema::String;
    Time => Schema::Time;
    AccessRole, Action, CertificateState, Condition, DeploymentOutcome, Held, LossKind, Remedy, RouteState
        => Schema::Enum(variants::<Self>);

    ErrorBody => Schema::Object {
        name: "Error",
        doc: "The body of an error response.",
        fields: &[
            Field::new::<String>("message", "", "The error, for people."),
            Field::new::<ErrorCode>("code", "omitempty", "The error, for programs."),
            Field::new::<String>("field", "omitempty", "The request field at fault."),
            Field::new::<ObjectRef>("object", "omitempty", "The object that was not found."),
        ],
    };
    Hold => Schema::Object {
        name: "Hold",
        doc: "Why services of a project have no tasks.",
        fields: &[
            Field::new::<String>("cause", "", "`stopped`, `renaming`, `renamed` or `migrating`."),
            Field::new::<String>("from", "omitempty", "The old name in an unfinished rename."),
            Field::new::<String>("to", "omitempty", "The new name in a rename."),
            Field::new::<String>("phase", "omitempty", "`copying`, `copied`, `undoing` or `cancelling`."),
            Field::new::<String>(
                "data",
                "omitempty",
                "A renamed project's data is `earlier` or `later` than that of `to`, or `incomplete`.",
            ),
            Field::new::<String>("origin", "omitempty", "Identifies the Docker host of a migration."),
            Field::new::<String>("source", "omitempty", "The address of that host."),
            Field::new::<Vec<String>>("variables", "omitempty", "The IDs of the migration's variables."),
        ],
    };
    ImageTraits => Schema::Object {
        name: "ImageTraits",
        doc: "What the configuration of an image says about its data.",
        fields: &[
            Field::new::<Vec<String>>("Volumes", "", ""),
            Field::new::<String>("WorkingDir", "", ""),
            Field::new::<super::Map>("Env", "", "The variables with a path or a version."),
            Field::new::<String>("Base", "", "`alpine`, a Debian release, or empty."),
        ],
    };
    Promotion => Schema::Object {
        name: "Promotion",
        doc: "The live deployment of a project whose images another one takes.",
        fields: &[
            Field::new::<String>("project", "", ""),
            Field::new::<u64>("number", "", ""),
            Field::new::<Vec<String>>("commits", "", "Its commit, and later ones with the same files."),
            Field::new::<bool>("is_dirty", "", "Its checkout had uncommitted changes."),
            Field::new::<Builds>("builds", "", ""),
            Field::new::<super::Map>("pulled", "", "The images from registries, by service."),
        ],
    };
    Builds => Schema::Object {
        name: "Builds",
        doc: "",
        fields: &[
            Field::new::<BTreeMap<String, super::Map>>("settings", "", "A digest of each setting, by service."),
            Field::new::<super::Map>("images", "", "The built images, by service."),
        ],
    };
    ObjectRef => Schema::Object {
        name: "ObjectRef",
        doc: "",
        fields: &[
            Field::new::<String>("kind", "", "Such as `container` or `service`."),
            Field::new::<String>("name", "", "The name or ID in the request."),
        ],
    };
    TokenCreated => Schema::Object {
        name: "TokenCreated",
        doc: "",
        fields: &[
            Field::new::<String>("ID", "", ""),
            Field::new::<String>("Token", "", "The token's text. No other response contains it."),
        ],
    };
}

impl<T: Described> Described for Option<T> {
    const SCHEMA: Schema = Schema::Nullable(&T::SCHEMA);
}

impl<T: Described> Described for Vec<T> {
    const SCHEMA: Schema = Schema::Array(&T::SCHEMA);
}

impl<T: Described, const N: usize> Described for [T; N] {
    const SCHEMA: Schema = Schema::Array(&T::SCHEMA);
}

impl<K, V: Described> Described for BTreeMap<K, V> {
    const SCHEMA: Schema = Schema::Map(&V::SCHEMA);
}

/// Returns the JSON names of the variants of an enum that derives `Deserialize`.
pub fn variants<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names = None;
    let _always_fails = T::deserialize(VariantRecorder(&mut names));
    names.expect("the type is an enum")
}

/// Records the names that serde passes to `deserialize_enum`.
struct VariantRecorder<'a>(&'a mut Option<&'static [&'static str]>);

impl<'de> Deserializer<'de> for VariantRecorder<'_> {
    type Error = Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = Some(variants);
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Error> {
        Err(Error::custom("no input"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
