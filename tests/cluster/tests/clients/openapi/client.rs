//! An API client that builds its requests from `docs/openapi.json`, and validates each response.

use std::{collections::BTreeSet, fs};

use cluster_tests::{Host, wait_for};
use serde_json::Value;

use super::validate::{resolve, validate};

const DOCUMENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");
const JSON: &str = "application/json";

/// The names and values of a request's path, query and header parameters.
type Arguments<'a> = &'a [(&'a str, &'a str)];

pub(super) struct Client<'a> {
    host: &'a Host,
    document: Value,
    called: BTreeSet<String>,
}

impl<'a> Client<'a> {
    pub(super) fn new(host: &'a Host) -> Self {
        Self {
            host,
            document: serde_json::from_slice(&fs::read(DOCUMENT).unwrap()).unwrap(),
            called: BTreeSet::new(),
        }
    }

    pub(super) fn call(&mut self, id: &str, arguments: Arguments<'_>) -> Value {
        self.send(id, arguments, &[])
    }

    pub(super) fn send_json(&mut self, id: &str, arguments: Arguments<'_>, body: Value) -> Value {
        self.send(id, arguments, body.to_string().as_bytes())
    }

    /// Repeats a request until it succeeds, because some depend on a node's next report.
    pub(super) fn send(&mut self, id: &str, arguments: Arguments<'_>, body: &[u8]) -> Value {
        wait_for(id, || self.attempt(id, arguments, body), Result::is_ok).unwrap()
    }

    /// Calls the operation `id` once, and returns the JSON of its result or error.
    pub(super) fn attempt(
        &mut self,
        id: &str,
        arguments: Arguments<'_>,
        body: &[u8],
    ) -> Result<Value, Value> {
        self.called.insert(id.to_owned());
        let (method, path, operation) = self
            .operations()
            .find(|(_, _, operation)| operation["operationId"] == id)
            .expect(id);

        let mut curl = self.host.in_network("curl");
        curl.args(["-sS", "-w", "%{stderr}%{http_code} %{content_type}"])
            .args(["--unix-socket", &self.host.path("shoal.sock")])
            .args(["-X", &method.to_uppercase()])
            .args(target(path, operation, arguments));
        if let Some(content) = operation["requestBody"]["content"].as_object() {
            let media_type = content.keys().next().unwrap();
            self.check(id, &operation["requestBody"], media_type, body);
            let file = self.host.path("request");
            fs::write(&file, body).unwrap();
            curl.args(["-H", &format!("Content-Type: {media_type}")])
                .args(["--data-binary", &format!("@{file}")]);
        }

        let output = curl.output().unwrap();
        assert!(output.status.success(), "{id}: {output:?}");
        fs::write(self.host.path("response"), &output.stdout).unwrap();
        let summary = String::from_utf8(output.stderr).unwrap();
        let mut words = summary.split([' ', ';']);
        let (status, media_type) = (words.next().unwrap(), words.next().unwrap());

        let responses = &operation["responses"];
        if let Some(success) = responses.get(status) {
            return Ok(self.check(id, success, media_type, &output.stdout));
        }
        assert!(status.starts_with(['4', '5']), "{id} returned {status}");
        Err(self.check(id, &responses["default"], media_type, &output.stdout))
    }

    pub(super) fn last_response(&self) -> Vec<u8> {
        fs::read(self.host.path("response")).unwrap()
    }

    pub(super) fn assert_all_called(&self) {
        for (method, path, operation) in self.operations() {
            let id = operation["operationId"].as_str().unwrap();
            assert!(self.called.contains(id), "add a call of {method} {path}");
        }
    }

    /// Returns the method, path and description of each operation.
    fn operations(&self) -> impl Iterator<Item = (&String, &String, &Value)> {
        let paths = self.document["paths"].as_object().unwrap();
        paths.iter().flat_map(|(path, methods)| {
            let methods = methods.as_object().unwrap().iter();
            methods.map(move |(method, operation)| (method, path, operation))
        })
    }

    /// Checks a body against its description. Returns its JSON, or null for other media types.
    fn check(&self, id: &str, described: &Value, media_type: &str, body: &[u8]) -> Value {
        let Some(content) = resolve(&self.document, described).get("content") else {
            assert!(body.is_empty(), "{id} has an undescribed body");
            return Value::Null;
        };
        assert!(content[media_type].is_object(), "{id}: {media_type:?}");
        if media_type != JSON {
            return Value::Null;
        }

        let value: Value = serde_json::from_slice(body).unwrap();
        if let Err(error) = validate(&self.document, &content[JSON]["schema"], &value) {
            panic!("{id}: {error:#}\n{value:#}");
        }
        value
    }
}

/// Returns curl's arguments for the headers and the URL.
fn target(path: &str, operation: &Value, arguments: Arguments<'_>) -> Vec<String> {
    let parameters = operation["parameters"].as_array().unwrap();
    let (mut path, mut query, mut words) = (path.to_owned(), Vec::new(), Vec::new());
    for &(name, value) in arguments {
        let parameter = parameters.iter().find(|known| known["name"] == name);
        match parameter.expect(name)["in"].as_str().unwrap() {
            "path" => path = path.replace(&format!("{{{name}}}"), value),
            "header" => words.push(format!("-H{name}: {value}")),
            _ => query.push(format!("{name}={value}")),
        }
    }

    words.push(format!("http://shoal{path}?{}", query.join("&")));
    words
}
