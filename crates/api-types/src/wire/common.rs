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
macro_rules! object {
    ($(
        $(#[$meta:meta])*
        $name:ident {
            $( $(#[$field_meta:meta])* $field:ident: $ty:ty = $json:literal $($omit:ident)?; )*
        }
    )+) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        pub struct $name {
            $(
                $(#[$field_meta])*
                #[serde(rename = $json)]
                $(
                    #[doc = concat!("\n\n(", stringify!($omit), ")")]
                    #[serde(skip_serializing_if = "super::common::is_default")]
                )?
                pub $field: $ty,
            )*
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

    /// The labels of any spec.
    Labelled {
        labels: Map = "Labels";
    }
}
