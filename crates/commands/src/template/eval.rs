//! Evaluates a parsed template against a value.

use base64::Engine;
use serde_json::{Map, Value};

use super::{
    Missing, Scope, TemplateError, functions,
    parse::{Base, Branch, Call, MAX_DEPTH, Named, Node, Operand, Pipeline},
    print,
};
use crate::{opts::GoDuration, output::human};

/// The limits of one evaluation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// The size of the output, and of the arguments of one function call.
    pub(crate) bytes: usize,
    pub(crate) iterations: usize,
}

impl Limits {
    pub(super) const DEFAULT: Self = Self {
        bytes: 64 << 20,
        iterations: 10_000_000,
    };
}

/// Fields with a time in nanoseconds, which Go prints as `10s`.
const DURATIONS: [&str; 10] = [
    "Delay",
    "HeartbeatPeriod",
    "Interval",
    "Monitor",
    "NodeCertExpiry",
    "StartInterval",
    "StartPeriod",
    "StopGracePeriod",
    "Timeout",
    "Window",
];

/// Fields with user-defined keys.
const MAPS: [&str; 13] = [
    "Annotations",
    "Attributes",
    "DriverOpts",
    "ExposedPorts",
    "Labels",
    "LogOpts",
    "Networks",
    "Options",
    "PortBindings",
    "Ports",
    "StorageOpt",
    "Sysctls",
    "Volumes",
];

/// Fields that are lists in Go, and print as such when they are empty.
const LISTS: [&str; 24] = [
    "Args",
    "Binds",
    "CapAdd",
    "CapDrop",
    "Cmd",
    "Command",
    "Constraints",
    "DNS",
    "DNSOptions",
    "DNSSearch",
    "Devices",
    "Dns",
    "DnsOptions",
    "DnsSearch",
    "Entrypoint",
    "Env",
    "ExtraHosts",
    "GroupAdd",
    "Links",
    "MaskedPaths",
    "Mounts",
    "OnBuild",
    "SecurityOpt",
    "VolumesFrom",
];

pub(super) fn execute(
    nodes: &[Node],
    named: &Named,
    data: &Value,
    scope: Scope<'_>,
    limits: Limits,
) -> Result<String, TemplateError> {
    let mut run = Run {
        scope,
        limits,
        named,
        depth: 0,
        variables: vec![("$".to_owned(), data.clone())],
        output: String::new(),
        iterations: 0,
    };
    run.nodes(
        nodes,
        Dot {
            value: data,
            is_root: true,
        },
    )?;
    Ok(run.output)
}

#[derive(PartialEq)]
enum Flow {
    On,
    Break,
    Continue,
}

/// The current value, which a template calls `.`.
#[derive(Clone, Copy)]
struct Dot<'a> {
    value: &'a Value,
    /// Whether this is still the value that the template was given.
    is_root: bool,
}

impl<'a> Dot<'a> {
    fn nested(value: &'a Value) -> Self {
        Self {
            value,
            is_root: false,
        }
    }
}

struct Run<'a> {
    scope: Scope<'a>,
    limits: Limits,
    named: &'a Named,
    /// The current nesting depth. It is limited because templates can be recursive.
    depth: usize,
    variables: Vec<(String, Value)>,
    output: String,
    iterations: usize,
}

impl Run<'_> {
    fn nodes(&mut self, nodes: &[Node], dot: Dot<'_>) -> Result<Flow, TemplateError> {
        self.depth += 1;
        // The parser's limit, plus one for the outermost list.
        if self.depth > MAX_DEPTH + 1 {
            return Err(fail("template", "nested too deeply"));
        }
        let flow = self.each(nodes, dot)?;
        self.depth -= 1;
        Ok(flow)
    }

    fn each(&mut self, nodes: &[Node], dot: Dot<'_>) -> Result<Flow, TemplateError> {
        for node in nodes {
            let flow = match node {
                Node::Text(text) => {
                    self.write(text)?;
                    Flow::On
                }
                Node::Action(pipeline) => {
                    let value = self.pipeline(pipeline, dot)?;
                    if pipeline.variables.is_empty() {
                        self.write(&self.shown(pipeline, &value))?;
                    }
                    Flow::On
                }
                Node::If(branch) | Node::With(branch) => {
                    let known = self.variables.len();
                    let value = self.pipeline(&branch.pipeline, dot)?;
                    let flow = if !functions::truth(&value) {
                        self.nodes(&branch.otherwise, dot)?
                    } else if matches!(node, Node::With(_)) {
                        self.nodes(&branch.body, Dot::nested(&value))?
                    } else {
                        self.nodes(&branch.body, dot)?
                    };
                    self.variables.truncate(known);
                    flow
                }
                Node::Range(branch) => self.range(branch, dot)?,
                Node::Break => Flow::Break,
                Node::Continue => Flow::Continue,
                Node::Call(call) => {
                    self.template(call, dot)?;
                    Flow::On
                }
            };
            if flow != Flow::On {
                return Ok(flow);
            }
        }
        Ok(Flow::On)
    }

    /// Runs a named template, which sees its argument but no variables.
    fn template(&mut self, call: &Call, dot: Dot<'_>) -> Result<(), TemplateError> {
        let Some(nodes) = self.named.get(&call.name) else {
            let message = format!("template {:?} not defined", call.name);
            return Err(fail("template", message));
        };
        self.count_iteration()?;
        let value = match &call.pipeline {
            Some(pipeline) => self.pipeline(pipeline, dot)?,
            None => Value::Null,
        };
        let operand = call.pipeline.as_ref().and_then(only_operand);
        let is_root = dot.is_root
            && matches!(operand, Some(Operand { base: Base::Dot, fields }) if fields.is_empty());
        let own = vec![("$".to_owned(), value.clone())];
        let outer = std::mem::replace(&mut self.variables, own);
        self.nodes(
            nodes,
            Dot {
                value: &value,
                is_root,
            },
        )?;
        self.variables = outer;
        Ok(())
    }

    /// Counts one iteration against the limit.
    fn count_iteration(&mut self) -> Result<(), TemplateError> {
        self.iterations += 1;
        if self.iterations > self.limits.iterations {
            return Err(fail("range", "too many iterations"));
        }
        Ok(())
    }

    /// Formats the value of an action. Fields that are durations in Go are printed as durations.
    fn shown(&self, pipeline: &Pipeline, value: &Value) -> String {
        let fields = only_operand(pipeline).map_or(&[][..], |operand| &operand.fields);
        let is_one_of = |field: Option<&String>, known: &[&str]| {
            field.is_some_and(|field| known.contains(&field.as_str()))
        };
        let is_typed = self.scope.missing != Missing::NoValue;
        let parent = fields.iter().rev().nth(1);
        match value.as_i64() {
            Some(nanos) if is_typed && is_one_of(fields.last(), &DURATIONS) => {
                GoDuration(nanos).to_string()
            }
            None if is_typed && value.is_null() && !is_one_of(parent, &MAPS) => {
                let empty = if is_one_of(fields.last(), &LISTS) {
                    "[]"
                } else if is_one_of(fields.last(), &MAPS) {
                    "map[]"
                } else {
                    "<nil>"
                };
                empty.to_owned()
            }
            None if is_typed && is_one_of(fields.last(), self.scope.times) => {
                let time = value.as_str().and_then(|text| text.parse().ok());
                human::go_time(time, jiff::tz::TimeZone::UTC)
            }
            _ => print::display(value),
        }
    }

    fn write(&mut self, text: &str) -> Result<(), TemplateError> {
        if self.output.len() + text.len() > self.limits.bytes {
            return Err(fail("range", "the output is too long"));
        }
        self.output.push_str(text);
        Ok(())
    }

    fn range(&mut self, branch: &Branch, dot: Dot<'_>) -> Result<Flow, TemplateError> {
        let known = self.variables.len();
        let mut over = branch.pipeline.clone();
        let variables = std::mem::take(&mut over.variables);
        let value = self.pipeline(&over, dot)?;
        let items: Box<dyn Iterator<Item = (Value, Value)>> = match value {
            Value::Array(items) => Box::new((0_usize..).map(Value::from).zip(items)),
            Value::Object(map) => Box::new(map.into_iter().map(|(key, item)| (key.into(), item))),
            Value::Null => Box::new(std::iter::empty()),
            Value::Number(number) if number.is_i64() => {
                let end = number.as_i64().unwrap_or(0);
                Box::new((0..end).map(|index| (index.into(), index.into())))
            }
            other => {
                let shown = print::display(&other);
                return Err(fail("range", format!("range can't iterate over {shown}")));
            }
        };
        let mut any = false;
        for (key, item) in items {
            any = true;
            self.count_iteration()?;
            let outer = self.variables.len();
            match variables.as_slice() {
                [one] => self.bind(one, item.clone(), branch.pipeline.assigns),
                [first, second] => {
                    self.bind(first, key, branch.pipeline.assigns);
                    self.bind(second, item.clone(), branch.pipeline.assigns);
                }
                _ => {}
            }
            let flow = self.nodes(&branch.body, Dot::nested(&item))?;
            self.variables.truncate(outer);
            if flow == Flow::Break {
                break;
            }
        }
        self.variables.truncate(known);
        if any {
            Ok(Flow::On)
        } else {
            self.nodes(&branch.otherwise, dot)
        }
    }

    fn bind(&mut self, name: &str, value: Value, assigns: bool) {
        let mut variables = self.variables.iter_mut();
        match variables.rfind(|(known, _)| assigns && known == name) {
            Some((_, slot)) => *slot = value,
            None => self.variables.push((name.to_owned(), value)),
        }
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: Dot<'_>) -> Result<Value, TemplateError> {
        let mut value = None;
        for (at, command) in pipeline.commands.iter().enumerate() {
            let mut result = self.command(command, value, dot)?;
            let next = pipeline.commands.get(at + 1).and_then(|next| next.first());
            if let [operand] = command.as_slice()
                && next.is_some_and(|next| is_function(next, "printf"))
            {
                result = self.content(operand, result);
            }
            value = Some(result);
        }
        let value = value.unwrap_or(Value::Null);
        for name in &pipeline.variables {
            self.bind(name, value.clone(), pipeline.assigns);
        }
        Ok(value)
    }

    fn command(
        &mut self,
        command: &[Operand],
        piped: Option<Value>,
        dot: Dot<'_>,
    ) -> Result<Value, TemplateError> {
        let Some((first, rest)) = command.split_first() else {
            return Ok(Value::Null);
        };
        if let Base::Function(name) = &first.base {
            return self.call(name, &first.fields, rest, piped, dot);
        }
        let mut arguments = Vec::with_capacity(rest.len() + 1);
        for operand in rest {
            arguments.push(self.operand(operand, dot)?);
        }
        arguments.extend(piped);
        if arguments.is_empty() {
            return self.operand(first, dot);
        }
        self.method(first, &arguments)
    }

    fn call(
        &mut self,
        name: &str,
        fields: &[String],
        operands: &[Operand],
        piped: Option<Value>,
        dot: Dot<'_>,
    ) -> Result<Value, TemplateError> {
        let mut arguments = Vec::with_capacity(operands.len() + 1);
        for operand in operands {
            let mut value = self.operand(operand, dot)?;
            if name == "printf" {
                value = self.content(operand, value);
            }
            // `and` and `or` stop at the first argument that decides.
            let decides = match name {
                "and" => !functions::truth(&value),
                "or" => functions::truth(&value),
                _ => false,
            };
            if decides {
                return Ok(value);
            }
            arguments.push(value);
        }
        arguments.extend(piped);
        if call_size(name, &arguments) > self.limits.bytes {
            return Err(fail(name, "the arguments are too long"));
        }

        let result = functions::call(name, arguments, self.scope.header)
            .map_err(|message| fail(name, format!("error calling {name}: {message}")))?;
        self.path(Dot::nested(&result), fields, name)
    }

    /// Decodes an object's `Data`, which is bytes in Go and base64 only in JSON.
    fn content(&self, operand: &Operand, value: Value) -> Value {
        let is_data = operand.fields.last().is_some_and(|field| field == "Data");
        match &value {
            Value::String(text) if is_data && self.scope.missing != Missing::NoValue => {
                let bytes = base64::engine::general_purpose::STANDARD.decode(text);
                bytes.map_or(value, |bytes| String::from_utf8_lossy(&bytes).into())
            }
            _ => value,
        }
    }

    /// Calls the only method, `.Label "name"`.
    fn method(&self, operand: &Operand, arguments: &[Value]) -> Result<Value, TemplateError> {
        let shown = shown(operand);
        let named = operand.fields.last().is_some_and(|name| name == "Label");
        match (arguments, self.scope.labels) {
            ([Value::String(label)], _) if named && self.scope.header => {
                let last = label.rsplit('.').next().unwrap_or(label);
                Ok(last.replace(['-', '_'], " ").into())
            }
            ([Value::String(label)], Some(labels)) if named => {
                Ok(labels.get(label).cloned().unwrap_or_else(|| "".into()))
            }
            _ => Err(fail(
                &shown,
                format!("{shown} has arguments but cannot be invoked as function"),
            )),
        }
    }

    fn operand(&mut self, operand: &Operand, dot: Dot<'_>) -> Result<Value, TemplateError> {
        let shown = shown(operand);
        // Paths are followed by reference, so that one field of a large value costs one copy.
        let value = match &operand.base {
            Base::Dot => return self.path(dot, &operand.fields, &shown),
            Base::Variable(name) => {
                let Some((_, value)) = self.variables.iter().rev().find(|(known, _)| known == name)
                else {
                    return Err(fail(name, "undefined variable"));
                };
                let is_root = name == "$";
                return self.path(Dot { value, is_root }, &operand.fields, &shown);
            }
            Base::Nil => Value::Null,
            Base::Literal(value) => value.clone(),
            Base::Function(name) => return self.call(name, &operand.fields, &[], None, dot),
            Base::Group(pipeline) => self.pipeline(pipeline, dot)?,
        };
        self.path(Dot::nested(&value), &operand.fields, &shown)
    }

    /// Follows `fields` from `start`. `shown` is the expression, for error messages.
    fn path(&self, start: Dot<'_>, fields: &[String], shown: &str) -> Result<Value, TemplateError> {
        let mut current = start.value;
        let missing = self.scope.missing;
        for (depth, name) in fields.iter().enumerate() {
            let is_map = depth > 0 && MAPS.contains(&fields[depth - 1].as_str());
            current = match current {
                Value::Object(map) => match find(map, name, missing) {
                    Some(value) => value,
                    None => match self.scope.strict {
                        Some(kind) if start.is_root && depth == 0 && !self.scope.header => {
                            return Err(unknown_field(shown, name, kind));
                        }
                        _ if missing == Missing::Error => {
                            let message = format!("map has no entry for key {name:?}");
                            return Err(fail(shown, message));
                        }
                        _ if missing == Missing::Typed && !is_map => {
                            return Err(unknown_field(shown, name, "of the object"));
                        }
                        _ => &Value::Null,
                    },
                },
                Value::Null if missing == Missing::Typed && is_map => &Value::Null,
                Value::Null if missing != Missing::NoValue => {
                    let message = format!("nil pointer evaluating {name}");
                    return Err(fail(shown, message));
                }
                Value::Null => &Value::Null,
                other => return Err(unknown_field(shown, name, print::kind(other))),
            };
        }
        Ok(current.clone())
    }
}

/// Estimates the bytes that a call needs. A loop can double a variable without printing it.
fn call_size(name: &str, arguments: &[Value]) -> usize {
    let added = match (name, arguments) {
        ("join", [Value::Array(items), Value::String(separator)]) => {
            items.len().saturating_mul(separator.len())
        }
        ("split", [Value::String(text), separator]) => {
            let parts = text.matches(separator.as_str().unwrap_or_default()).count();
            parts.saturating_mul(size_of::<Value>())
        }
        _ => 0,
    };

    let texts = arguments.iter().filter_map(Value::as_str);
    texts.map(str::len).fold(added, usize::saturating_add)
}

fn is_function(operand: &Operand, name: &str) -> bool {
    matches!(&operand.base, Base::Function(function) if function == name)
}

/// Returns the operand of a pipeline that consists of nothing else.
fn only_operand(pipeline: &Pipeline) -> Option<&Operand> {
    match pipeline.commands.as_slice() {
        [command] if command.len() == 1 => command.first(),
        _ => None,
    }
}

/// Go's field names can differ in case from the JSON keys: `ID`, `NanoCPUs`.
fn find<'a>(map: &'a Map<String, Value>, name: &str, missing: Missing) -> Option<&'a Value> {
    let is_field = missing == Missing::Typed && name.starts_with(|c: char| c.is_ascii_uppercase());
    map.get(name).or_else(|| {
        let mut fields = map.iter().filter(|_| is_field);
        let found = fields.find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value)
    })
}

fn unknown_field(shown: &str, name: &str, kind: &str) -> TemplateError {
    TemplateError::UnknownField {
        at: shown.to_owned(),
        field: name.to_owned(),
        kind: kind.to_owned(),
    }
}

fn fail(at: &str, message: impl Into<String>) -> TemplateError {
    TemplateError::Execute {
        at: at.to_owned(),
        message: message.into(),
    }
}

fn shown(operand: &Operand) -> String {
    let mut text = match &operand.base {
        Base::Variable(name) | Base::Function(name) => name.clone(),
        Base::Group(_) => "(…)".to_owned(),
        _ => String::new(),
    };
    for field in &operand.fields {
        text.push('.');
        text.push_str(field);
    }
    if text.is_empty() {
        text.push('.');
    }
    text
}
