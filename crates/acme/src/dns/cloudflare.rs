//! Edits TXT records through Cloudflare's API.

use bytes::Bytes;
use http::{HeaderValue, Method, Request, header};
use serde::{Deserialize, Serialize};

use super::provider::{Edit, TxtRecord};
use crate::{AcmeError, BoxFuture, Https};

const API: &str = "https://api.cloudflare.com/client/v4";

#[derive(Deserialize)]
struct Reply {
    success: bool,
    #[serde(default)]
    errors: Vec<ApiError>,
}

#[derive(Deserialize)]
struct ApiError {
    message: String,
}

#[derive(Deserialize)]
struct List {
    result: Vec<Item>,
}

/// A zone or a record.
#[derive(Deserialize)]
struct Item {
    id: String,
    #[serde(default)]
    content: String,
}

#[derive(Serialize)]
struct NewRecord<'a> {
    r#type: &'a str,
    name: &'a str,
    content: String,
    ttl: u32,
}

/// Edits `record`. The API `token` needs the permissions to read the zone and to edit its DNS records.
pub fn update<'a>(
    https: &'a Https,
    token: &'a [u8],
    edit: Edit,
    record: &'a TxtRecord,
) -> BoxFuture<'a, Result<(), AcmeError>> {
    Box::pin(async move {
        let api = Api { https, token };
        let TxtRecord { name, value } = record;
        let records = format!("zones/{}/dns_records", api.zone(name).await?);
        let existing = api.list(&format!("{records}?type=TXT&name={name}")).await?;
        let existing = existing
            .iter()
            .find(|r| r.content.trim_matches('"') == value);
        let (method, path, body) = match (edit, existing) {
            (Edit::Add, None) => {
                let new = NewRecord {
                    r#type: "TXT",
                    name,
                    content: format!("\"{value}\""),
                    ttl: 60,
                };
                let body = serde_json::to_vec(&new).map_err(|error| failed(&error))?;
                (Method::POST, records, body)
            }
            (Edit::Remove, Some(old)) => {
                (Method::DELETE, format!("{records}/{}", old.id), Vec::new())
            }
            _ => return Ok(()),
        };
        api.call(method, &path, body).await.map(drop)
    })
}

struct Api<'a> {
    https: &'a Https,
    token: &'a [u8],
}

impl Api<'_> {
    /// Returns the ID of the closest zone that contains `name`.
    async fn zone(&self, name: &str) -> Result<String, AcmeError> {
        let mut zone = name;
        while let Some((_, parent)) = zone.split_once('.') {
            if let Some(found) = self.list(&format!("zones?name={zone}")).await?.pop() {
                return Ok(found.id);
            }
            zone = parent;
        }
        let message = format!("the Cloudflare token has access to no zone that contains {name}");
        Err(AcmeError::unavailable(&message))
    }

    async fn list(&self, path: &str) -> Result<Vec<Item>, AcmeError> {
        let body = self.call(Method::GET, path, Vec::new()).await?;
        let list: List = serde_json::from_slice(&body).map_err(|error| failed(&error))?;
        Ok(list.result)
    }

    async fn call(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Bytes, AcmeError> {
        let bearer = HeaderValue::from_bytes(&[b"Bearer ", self.token.trim_ascii()].concat());
        let mut bearer = bearer.map_err(|error| failed(&error))?;
        bearer.set_sensitive(true);
        let request = Request::builder()
            .method(method)
            .uri(format!("{API}/{path}"))
            .header(header::AUTHORIZATION, bearer)
            .header(header::CONTENT_TYPE, "application/json")
            .body(body.into());
        let request = request.map_err(|error| failed(&error))?;
        let body = self.https.send(request).await?.into_body();
        let reply: Reply = serde_json::from_slice(&body).map_err(|error| failed(&error))?;
        if reply.success {
            return Ok(body);
        }
        let message = reply
            .errors
            .first()
            .map_or("an error", |error| &error.message);
        Err(AcmeError::unavailable(&format!(
            "Cloudflare reports: {message}"
        )))
    }
}

fn failed(error: &dyn std::error::Error) -> AcmeError {
    AcmeError::failed_to("call Cloudflare's API", error)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use serde_json::{Value, json};

    use super::*;

    /// Returns a model of the API with the zone `example.com`. Record IDs are indexes into `records`.
    fn api(records: Arc<Mutex<Vec<Value>>>) -> Https {
        Https::mock(move |request| {
            let reply = |body: Value| http::Response::new(body.to_string().into());
            if request.headers()["authorization"] != "Bearer right" {
                return reply(json!({"success": false, "errors": [{"message": "Invalid token"}]}));
            }
            let mut records = records.lock().unwrap();
            let url = request.uri().to_string();
            let result = match (request.method().as_str(), url.strip_prefix(API).unwrap()) {
                ("GET", "/zones?name=example.com") => json!([{"id": "z"}]),
                ("GET", "/zones/z/dns_records?type=TXT&name=_acme-challenge.a.example.com") => {
                    json!(*records)
                }
                ("GET", _) => json!([]),
                ("POST", "/zones/z/dns_records") => {
                    let mut record: Value = serde_json::from_slice(request.body()).unwrap();
                    record["id"] = records.len().to_string().into();
                    records.push(record.clone());
                    record
                }
                ("DELETE", "/zones/z/dns_records/1") => records.remove(1),
                other => panic!("unexpected request {other:?}"),
            };
            reply(json!({"success": true, "errors": [], "result": result}))
        })
    }

    #[tokio::test]
    async fn edits_are_idempotent_and_keep_other_records() {
        let other = json!({"id": "0", "content": "other"});
        let records = Arc::new(Mutex::new(vec![other.clone()]));
        let https = api(records.clone());
        let record = |name: &str| TxtRecord {
            name: format!("_acme-challenge.{name}"),
            value: "proof".to_owned(),
        };
        let own = record("a.example.com");
        for (edit, count) in [
            (Edit::Add, 2),
            (Edit::Add, 2),
            (Edit::Remove, 1),
            (Edit::Remove, 1),
        ] {
            update(&https, b"right\n", edit, &own).await.unwrap();
            assert_eq!(records.lock().unwrap().len(), count);
        }
        assert_eq!(*records.lock().unwrap(), [other]);

        let error = update(&https, b"wrong", Edit::Add, &own).await.unwrap_err();
        assert_eq!(error.message, "Cloudflare reports: Invalid token");
        let error = update(&https, b"right", Edit::Add, &record("example.org")).await;
        assert!(error.unwrap_err().message.contains("no zone"));
    }
}
