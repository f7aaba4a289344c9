//! The description of one route.

use std::collections::BTreeMap;

use shoal_manager::access::{Permission, Target};

use crate::{
    server::routes::table::routes,
    wire::schema::{Described, Field, Schema},
};

pub(super) struct Operation {
    /// The method and the path, as in the route table.
    pub(super) route: &'static str,
    /// The name that generated clients use. It must not change after a release.
    pub(super) id: &'static str,
    pub(super) doc: &'static str,
    /// The lowest role that may use the route.
    pub(super) role: &'static str,
    /// Whether a token that is limited to a stack may use the route.
    pub(super) allows_stack_tokens: bool,
    pub(super) parameters: Vec<Parameter>,
    pub(super) request: Body,
    /// The status of a successful response.
    pub(super) status: u16,
    pub(super) response: Body,
}

pub(super) struct Parameter {
    pub(super) name: &'static str,
    /// `query` or `header`.
    pub(super) location: &'static str,
    pub(super) is_required: bool,
    pub(super) schema: Schema,
    pub(super) doc: &'static str,
}

#[derive(Clone, Copy)]
pub(super) enum Body {
    Empty,
    Json(Schema),
    /// Data of this media type.
    Raw(&'static str),
}

impl Operation {
    /// Describes a route of the table that has no parameters, and returns 200 without a body.
    pub(super) fn new(route: &'static str, id: &'static str) -> Self {
        let entry = routes()
            .into_iter()
            .find(|entry| format!("{} {}", entry.method, entry.path) == route)
            .unwrap_or_else(|| panic!("{route} is not in the route table"));

        Self {
            route,
            id,
            doc: "",
            role: match entry.permission {
                Permission::Inspect => "discover",
                Permission::Read => "read",
                Permission::Deploy | Permission::Exec => "deploy",
                Permission::Admin => "admin",
            },
            allows_stack_tokens: entry.subject.target() == Target::Own,
            parameters: Vec::new(),
            request: Body::Empty,
            status: 200,
            response: Body::Empty,
        }
    }

    pub(super) fn doc(self, doc: &'static str) -> Self {
        Self { doc, ..self }
    }

    pub(super) fn optional<T: Described>(self, name: &'static str, doc: &'static str) -> Self {
        self.parameter::<T>(name, "query", false, doc)
    }

    pub(super) fn required<T: Described>(self, name: &'static str, doc: &'static str) -> Self {
        self.parameter::<T>(name, "query", true, doc)
    }

    pub(super) fn header(self, name: &'static str, doc: &'static str) -> Self {
        self.parameter::<String>(name, "header", true, doc)
    }

    /// Adds parameters that several routes share.
    pub(super) fn with(self, parameters: fn(Self) -> Self) -> Self {
        parameters(self)
    }

    pub(super) fn accepts(self, request: Body) -> Self {
        Self { request, ..self }
    }

    pub(super) fn returns(self, status: u16, response: Body) -> Self {
        Self {
            status,
            response,
            ..self
        }
    }

    /// Returns the method, and the path in OpenAPI's syntax, which has no wildcards.
    pub(super) fn method_and_path(&self) -> (&'static str, String) {
        let (method, path) = self.route.split_once(' ').unwrap();
        (method, path.replace('*', ""))
    }

    fn parameter<T: Described>(
        mut self,
        name: &'static str,
        location: &'static str,
        is_required: bool,
        doc: &'static str,
    ) -> Self {
        self.parameters.push(Parameter {
            name,
            location,
            is_required,
            schema: T::SCHEMA,
            doc,
        });
        self
    }
}

pub(super) fn json<T: Described>() -> Body {
    Body::Json(T::SCHEMA)
}

/// Returns the description and the fields of each object in `bodies`, at any depth, by name.
/// The search does not enter the objects in `skipped`.
pub(super) fn objects(
    bodies: impl Iterator<Item = Body>,
    skipped: &[&str],
) -> BTreeMap<&'static str, (&'static str, &'static [Field])> {
    let mut pending: Vec<_> = bodies
        .filter_map(|body| match body {
            Body::Json(schema) => Some(schema),
            Body::Empty | Body::Raw(_) => None,
        })
        .collect();

    let mut found = BTreeMap::new();
    while let Some(schema) = pending.pop() {
        match schema {
            Schema::Nullable(inner) | Schema::Array(inner) | Schema::Map(inner) => {
                pending.push(*inner);
            }
            Schema::Object { name, doc, fields } if !skipped.contains(&name) => {
                found.insert(name, (doc.trim(), fields));
                pending.extend(fields.iter().map(Field::schema));
            }
            _ => {}
        }
    }
    found
}
