//! The functions of a template: Go's own and those that Docker adds.

use std::cmp::Ordering;

use serde_json::Value;
use shoal_api_types::percent;

use super::print;

const NAMES: [&str; 26] = [
    "and", "eq", "ge", "gt", "html", "index", "join", "js", "json", "le", "len", "lower", "lt",
    "ne", "not", "or", "pad", "print", "printf", "println", "slice", "split", "title", "truncate",
    "upper", "urlquery",
];

/// The maximum width for `pad`.
const MAX_PAD: i64 = 4096;

pub(super) fn exists(name: &str) -> bool {
    NAMES.contains(&name)
}

/// Whether Go treats the value as true: it is not false, zero, empty or nil.
pub(crate) fn truth(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}

/// A function rejected its arguments. The messages are Go's.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("wrong number or type of args for {0}: got {1}")]
    Arguments(String, usize),
    #[error("wrong type for value; expected {0}; got {1}")]
    WrongType(&'static str, &'static str),
    /// The operation, and the type that does not support it.
    #[error("{0} {1}")]
    Unsupported(&'static str, &'static str),
    #[error("value has type {0}; should be string")]
    KeyType(&'static str),
    #[error("{0} out of range")]
    OutOfRange(&'static str),
    #[error("index out of range: {0}")]
    Index(String),
    #[error("index of untyped nil")]
    IndexOfNil,
    #[error("too many slice indexes: {0}")]
    SliceIndexes(usize),
    #[error("invalid slice index: {0} > {1}")]
    SliceOrder(usize, usize),
    #[error("slice index is inside a multi-byte character")]
    SliceInCharacter,
    #[error("incompatible types for comparison")]
    IncompatibleTypes,
    #[error("invalid type for comparison")]
    Unordered,
    #[error("the width or precision is too large")]
    Width,
}

/// Calls a function. For column titles (`header`), formatting functions return their input.
pub(super) fn call(
    name: &str,
    mut arguments: Vec<Value>,
    header: bool,
) -> Result<Value, CallError> {
    let shapes = matches!(
        name,
        "json" | "split" | "join" | "title" | "lower" | "upper" | "truncate"
    );
    if header && shapes && !arguments.is_empty() {
        return Ok(arguments.swap_remove(0));
    }
    let arguments = arguments.as_slice();
    match (name, arguments) {
        ("and" | "or", [.., last]) => Ok(last.clone()),
        ("not", [value]) => Ok((!truth(value)).into()),
        ("len", [value]) => match value {
            Value::String(text) => Ok(text.len().into()),
            Value::Array(items) => Ok(items.len().into()),
            Value::Object(map) => Ok(map.len().into()),
            // `null` stands for an empty list or map here.
            Value::Null => Ok(0.into()),
            other => Err(CallError::Unsupported("len of type", print::kind(other))),
        },
        ("index", [value, keys @ ..]) => index(value, keys),
        ("slice", [value, bounds @ ..]) => slice(value, bounds),
        ("print", values) => Ok(print::sprint(values).into()),
        ("println", values) => Ok(print::sprintln(values).into()),
        ("printf", [Value::String(format), values @ ..]) => print::sprintf(format, values)
            .map(Value::from)
            .ok_or(CallError::Width),
        ("html", values) => Ok(html(&print::sprint(values)).into()),
        ("js", values) => {
            let quoted = Value::from(print::sprint(values)).to_string();
            Ok(quoted[1..quoted.len() - 1].into())
        }
        ("urlquery", values) => Ok(percent::encode_form(&print::sprint(values)).into()),
        ("eq", [first, rest @ ..]) if !rest.is_empty() => {
            for other in rest {
                if equal(first, other)? {
                    return Ok(true.into());
                }
            }
            Ok(false.into())
        }
        ("ne", [a, b]) => Ok((!equal(a, b)?).into()),
        ("lt" | "le" | "gt" | "ge", [a, b]) => {
            let order = compare(a, b)?;
            Ok(match name {
                "lt" => order.is_lt(),
                "le" => order.is_le(),
                "gt" => order.is_gt(),
                _ => order.is_ge(),
            }
            .into())
        }
        ("json", [value]) => Ok(value.to_string().into()),
        ("split", [text, separator]) => {
            let (text, separator) = (string(text)?, string(separator)?);
            let parts: Vec<String> = if separator.is_empty() {
                text.chars().map(String::from).collect()
            } else {
                text.split(separator).map(str::to_owned).collect()
            };
            Ok(parts.into())
        }
        ("join", [items, separator]) => {
            let separator = string(separator)?;
            let Value::Array(items) = items else {
                return Err(expected("[]string", items));
            };
            let items: Vec<String> = items.iter().map(print::plain).collect();
            Ok(items.join(separator).into())
        }
        ("title", [text]) => Ok(title(string(text)?).into()),
        ("lower", [text]) => Ok(string(text)?.to_lowercase().into()),
        ("upper", [text]) => Ok(string(text)?.to_uppercase().into()),
        ("pad", [text, before, after]) => {
            let text = string(text)?;
            let width = |value: &Value| match value.as_i64() {
                Some(width @ 0..=MAX_PAD) => {
                    usize::try_from(width).map_err(|_| CallError::OutOfRange("padding"))
                }
                Some(_) => Err(CallError::OutOfRange("padding")),
                None => Err(expected("int", value)),
            };
            let (before, after) = (width(before)?, width(after)?);
            if text.is_empty() {
                return Ok(text.into());
            }
            Ok(format!("{}{text}{}", " ".repeat(before), " ".repeat(after)).into())
        }
        ("truncate", [text, most]) => {
            let text = string(text)?;
            let most = most.as_i64().ok_or_else(|| expected("int", most))?;
            let most = usize::try_from(most).map_err(|_| CallError::OutOfRange("slice bounds"))?;
            Ok(text.chars().take(most).collect::<String>().into())
        }
        _ => Err(CallError::Arguments(name.to_owned(), arguments.len())),
    }
}

fn expected(kind: &'static str, value: &Value) -> CallError {
    CallError::WrongType(kind, print::kind(value))
}

fn string(value: &Value) -> Result<&str, CallError> {
    match value {
        Value::Null => Ok(""),
        value => value.as_str().ok_or_else(|| expected("string", value)),
    }
}

/// Converts `value` to an index below `end`.
fn position(value: &Value, end: usize) -> Result<usize, CallError> {
    let index = value.as_u64().and_then(|at| usize::try_from(at).ok());
    index
        .filter(|at| *at < end)
        .ok_or_else(|| CallError::Index(print::plain(value)))
}

fn index(value: &Value, keys: &[Value]) -> Result<Value, CallError> {
    let mut current = value;
    for key in keys {
        current = match (current, key) {
            (Value::Object(map), Value::String(key)) => match map.get(key) {
                Some(value) => value,
                // In a map of strings, such as labels, a missing key gives the empty string.
                None if map.values().all(Value::is_string) => return Ok("".into()),
                None => &Value::Null,
            },
            (Value::Null, Value::String(_)) => return Ok("".into()),
            (Value::Object(_), other) => {
                return Err(CallError::KeyType(print::kind(other)));
            }
            (Value::Array(items), Value::Number(_)) => &items[position(key, items.len())?],
            (Value::String(text), Value::Number(_)) => {
                return Ok(text.as_bytes()[position(key, text.len())?].into());
            }
            (Value::Array(_), other) => {
                return Err(CallError::Unsupported(
                    "cannot index slice/array with type",
                    print::kind(other),
                ));
            }
            (Value::Null, _) => return Err(CallError::IndexOfNil),
            (other, _) => {
                return Err(CallError::Unsupported(
                    "can't index item of type",
                    print::kind(other),
                ));
            }
        };
    }
    Ok(current.clone())
}

fn slice(value: &Value, bounds: &[Value]) -> Result<Value, CallError> {
    let length = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.len(),
        other => {
            return Err(CallError::Unsupported(
                "can't slice item of type",
                print::kind(other),
            ));
        }
    };
    let at = bounds.iter().map(|bound| position(bound, length + 1));
    let at = at.collect::<Result<Vec<_>, _>>()?;
    let (start, end) = match at.as_slice() {
        [] => (0, length),
        [start] => (*start, length),
        [start, end] => (*start, *end),
        _ => return Err(CallError::SliceIndexes(at.len())),
    };
    if start > end {
        return Err(CallError::SliceOrder(start, end));
    }
    match value {
        Value::Array(items) => Ok(items[start..end].to_vec().into()),
        value => {
            let text = value.as_str().unwrap_or("");
            text.get(start..end)
                .map(Value::from)
                .ok_or(CallError::SliceInCharacter)
        }
    }
}

fn equal(a: &Value, b: &Value) -> Result<bool, CallError> {
    match (a, b) {
        (Value::Number(_), Value::Number(_)) => Ok(compare(a, b)?.is_eq()),
        (Value::Null, _) | (_, Value::Null) => Ok(a == b),
        (Value::Array(_) | Value::Object(_), _) => Err(CallError::Unsupported(
            "non-comparable type:",
            print::kind(a),
        )),
        _ if std::mem::discriminant(a) != std::mem::discriminant(b) => {
            Err(CallError::IncompatibleTypes)
        }
        _ => Ok(a == b),
    }
}

fn compare(a: &Value, b: &Value) -> Result<Ordering, CallError> {
    match (a, b) {
        (Value::String(a), Value::String(b)) => Ok(a.cmp(b)),
        (Value::Number(a), Value::Number(b)) => match (a.as_i64(), b.as_i64()) {
            (Some(a), Some(b)) => Ok(a.cmp(&b)),
            _ => a
                .as_f64()
                .zip(b.as_f64())
                .and_then(|(a, b)| a.partial_cmp(&b))
                .ok_or(CallError::Unordered),
        },
        _ => Err(CallError::IncompatibleTypes),
    }
}

fn title(text: &str) -> String {
    let (mut titled, mut starts_word) = (String::new(), true);
    for c in text.chars() {
        if starts_word {
            titled.extend(c.to_uppercase());
        } else {
            titled.push(c);
        }
        starts_word = !(c.is_alphanumeric() || c == '_' || c == '\'');
    }
    titled
}

fn html(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&#34;")
        .replace('\'', "&#39;")
}
