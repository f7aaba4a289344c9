//! The `object!` macro that declares the JSON types, and the types that most of them contain.

use std::{cell::Cell, collections::BTreeMap};

thread_local! {
    /// While this is set, `omitempty` fields are serialized even if they are empty.
    pub(super) static KEEPS_EMPTY: Cell<bool> = const { Cell::new(false) };
}

/// Labels and options.
pub type Map = BTreeMap<String, String>;

/// Whether Go's `omitempty` would omit this value.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    !KEEPS_EMPTY.get() && *value == T::default()
}

/// Declares structs in Go's style: one line per field, with its JSON name and an optional `omitempty`.
///
/// The doc comments of the types that Shoal's own routes use appear in `docs/api.md`, so they refer
/// to fields by their JSON names.
macro_rules! object {
    ($(
        $(#[doc = $doc:literal])*
        $(#[derive($($derive:ident),+)])?
        $name:ident {
            $(
                $(#[doc = $field_doc:literal])*
                $(#[serde($($serde:tt)+)])?
                $field:ident: $ty:ty = $json:literal $($omit:ident)?;
            )*
        }
    )+) => {$(
        $(#[doc = $doc])*
        $(#[derive($($derive),+)])?
        #[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        pub struct $name {
            $(
                $(#[doc = $field_doc])*
                $(#[serde($($serde)+)])?
                #[serde(rename = $json)]
                $(
                    #[doc = concat!("\n\n(", stringify!($omit), ")")]
                    #[serde(skip_serializing_if = "super::common::is_default")]
                )?
                pub $field: $ty,
            )*
        }

        impl super::schema::Described for $name {
            const SCHEMA: super::schema::Schema = super::schema::Schema::Object {
                name: stringify!($name),
                doc: concat!($($doc),*),
                fields: &[$(super::schema::Field {
                    name: $json,
                    doc: concat!($($field_doc),*),
                    declared: <$ty as super::schema::Described>::SCHEMA,
                    options: stringify!($($($serde)+)? $($omit)?),
                }),*],
            };
        }
    )+};
}
pub(super) use object;

object! {
    /// The version that an update must include, to detect concurrent changes.
    #[derive(Copy, Eq, PartialOrd, Ord)]
    Version {
        index: u64 = "Index";
    }

}
