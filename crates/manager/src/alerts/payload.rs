//! The request bodies of the alert formats.

use std::collections::BTreeMap;

use reqwest::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use shoal_types::{
    Timestamp,
    object::{Alert, AlertFormat, Notice},
};

use super::{announce, chat};

/// Alertmanager resolves an alert that has not been repeated for this many intervals.
const VALID_INTERVALS: u32 = 4;

/// One request to an alert's receiver.
#[derive(Clone, Copy)]
pub(super) struct Message<'a> {
    pub(super) alert: &'a Alert,
    /// The cluster's ID.
    pub(super) cluster: &'a str,
    pub(super) notices: &'a [Notice],
    pub(super) now: Timestamp,
    /// The size limit of the text, if the format has one.
    pub(super) max_text: Option<usize>,
}

#[derive(Serialize)]
struct JsonBody<'a> {
    alert: &'a str,
    cluster: &'a str,
    problems: Vec<JsonProblem<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deployments: Vec<Value>,
}

#[derive(Serialize)]
struct JsonProblem<'a> {
    status: &'a str,
    kind: &'a str,
    severity: &'a str,
    object: &'a str,
    stack: &'a str,
    message: &'a str,
    command: &'a str,
    since: String,
    ended: Option<String>,
}

#[derive(Serialize)]
struct SlackBody {
    text: String,
    mrkdwn: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AlertmanagerAlert<'a> {
    labels: BTreeMap<&'a str, &'a str>,
    annotations: BTreeMap<&'a str, &'a str>,
    starts_at: String,
    ends_at: String,
}

impl Message<'_> {
    /// Returns the media type and the body, or `None` for a heartbeat.
    pub(super) fn body(&self) -> serde_json::Result<Option<(&'static str, String)>> {
        let notices = self.notices.iter();
        let json = match self.alert.body.format {
            AlertFormat::Heartbeat => return Ok(None),
            AlertFormat::Text => return Ok(Some(("text/plain; charset=utf-8", self.text()))),
            AlertFormat::Slack => serde_json::to_string(&SlackBody {
                text: self.text(),
                mrkdwn: false,
            }),
            // In a code block, the output of a container is not read as Markdown.
            AlertFormat::Discord => serde_json::to_string(&json!({
                "content": format!("```\n{}\n```", self.text()),
                "allowed_mentions": {"parse": []},
            })),
            AlertFormat::Teams => serde_json::to_string(&teams_card(&self.text())),
            AlertFormat::Json => {
                let (deployments, problems): (Vec<_>, Vec<_>) =
                    notices.partition(|notice| notice.kind == announce::KIND);
                serde_json::to_string(&JsonBody {
                    alert: &self.alert.name,
                    cluster: self.cluster,
                    problems: problems.into_iter().map(json_problem).collect(),
                    deployments: deployments.into_iter().map(json_deployment).collect(),
                })
            }
            AlertFormat::Alertmanager => {
                let alerts: Vec<_> = notices.map(|notice| self.alertmanager(notice)).collect();
                serde_json::to_string(&alerts)
            }
        };
        Ok(Some(("application/json", json?)))
    }

    /// Returns the smaller messages that replace this one after a refusal with `status`, if any.
    pub(super) fn reduced(self, status: StatusCode) -> Vec<Self> {
        let is_too_large = status == StatusCode::PAYLOAD_TOO_LARGE;
        if self.max_text.is_some() {
            // Chat services also refuse a long text as a bad request.
            let is_long = is_too_large || status == StatusCode::BAD_REQUEST;
            let length = self.text().len();
            if is_long && length > chat::MIN_BYTES {
                let max_text = Some((length / 2).max(chat::MIN_BYTES));
                return vec![Self { max_text, ..self }];
            }
        } else if is_too_large && self.notices.len() > 1 {
            let halves = self.notices.chunks(self.notices.len().div_ceil(2));
            return halves.map(|notices| Self { notices, ..self }).collect();
        }
        Vec::new()
    }

    fn text(&self) -> String {
        let (alert, limit) = (self.alert, self.max_text.unwrap_or(usize::MAX));
        chat::text(&alert.name, alert.body.format, self.notices, limit)
    }

    fn alertmanager<'a>(&'a self, notice: &'a Notice) -> AlertmanagerAlert<'a> {
        let set = |pairs: &[(&'a str, &'a str)]| -> BTreeMap<&'a str, &'a str> {
            let pairs = pairs.iter().copied();
            pairs.filter(|(_, value)| !value.is_empty()).collect()
        };
        let expiry = self.now.after(self.alert.body.interval * VALID_INTERVALS);
        let end = notice.ended.unwrap_or(expiry);
        AlertmanagerAlert {
            labels: set(&[
                ("alertname", notice.kind.as_str()),
                ("cluster", self.cluster),
                ("object", notice.object.as_str()),
                ("severity", notice.severity.as_str()),
                ("stack", notice.stack.as_str()),
            ]),
            annotations: set(&[
                ("summary", notice.message.as_str()),
                ("command", notice.command.as_str()),
            ]),
            // The start may come from a clock that is ahead, and Alertmanager rejects a start after the end.
            starts_at: rfc3339(notice.since.min(self.now).min(end)),
            ends_at: rfc3339(end),
        }
    }
}

/// Returns an Adaptive Card. Unlike a `TextBlock`, a `TextRun` is not read as Markdown.
fn teams_card(text: &str) -> Value {
    let block = |(index, line): (usize, &str)| {
        let weight = if index == 0 { "Bolder" } else { "Default" };
        let font = if line.starts_with(' ') {
            "Monospace"
        } else {
            "Default"
        };
        json!({
            "type": "RichTextBlock",
            "inlines": [{"type": "TextRun", "text": line.trim(), "weight": weight, "fontType": font}],
        })
    };
    let body: Vec<Value> = text.lines().enumerate().map(block).collect();
    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                "body": body,
            },
        }],
    })
}

fn json_problem(notice: &Notice) -> JsonProblem<'_> {
    JsonProblem {
        status: notice.ended.map_or("firing", |_| "resolved"),
        kind: &notice.kind,
        severity: &notice.severity,
        object: &notice.object,
        stack: &notice.stack,
        message: &notice.message,
        command: &notice.command,
        since: rfc3339(notice.since),
        ended: notice.ended.map(rfc3339),
    }
}

fn json_deployment(notice: &Notice) -> Value {
    json!({
        "stack": notice.stack,
        "number": notice.object,
        "result": notice.severity,
        "message": notice.message,
        "command": notice.command,
        "started": rfc3339(notice.since),
        "ended": notice.ended.map(rfc3339),
    })
}

fn rfc3339(at: Timestamp) -> String {
    let at = jiff::Timestamp::from_nanosecond(at.0.into());
    format!("{:.3}", at.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_types::{
        Id,
        object::{AlertState, Sensitive},
    };

    use super::*;

    fn body(format: AlertFormat, notices: &[Notice]) -> String {
        with_message(format, notices, |message| {
            message.body().unwrap().unwrap().1
        })
    }

    fn with_message<T>(
        format: AlertFormat,
        notices: &[Notice],
        read: impl FnOnce(Message<'_>) -> T,
    ) -> T {
        let state = AlertState {
            url: Sensitive::default(),
            format,
            stack: String::new(),
            interval: Duration::from_secs(10),
            notices: Vec::new(),
            failure: None,
        };
        let message = Message {
            alert: &Alert::new(Id::from_random([1; 17]), "ops", state),
            cluster: "c1",
            notices,
            now: Timestamp::from_unix(5, 0),
            max_text: chat::max_bytes(format),
        };
        read(message)
    }

    fn notices() -> [Notice; 2] {
        let firing = Notice {
            kind: "node_down".to_owned(),
            object: "n2".to_owned(),
            severity: "critical".to_owned(),
            message: "<!channel> & co".to_owned(),
            command: "shoal node ls".to_owned(),
            since: Timestamp::from_unix(9, 0),
            ..Notice::default()
        };
        let resolved = Notice {
            object: "n3".to_owned(),
            message: "down".to_owned(),
            ended: Some(Timestamp::from_unix(3, 0)),
            ..firing.clone()
        };
        [resolved, firing]
    }

    fn parsed(format: AlertFormat) -> Value {
        serde_json::from_str(&body(format, &notices())).unwrap()
    }

    #[test]
    fn text_lists_firing_problems_first_and_is_limited() {
        assert_eq!(
            body(AlertFormat::Text, &notices()),
            "Shoal alert ops: 1 firing, 1 resolved\n[critical] n2: <!channel> & co\n    shoal node ls\n[resolved] n3: down"
        );
        let many = body(AlertFormat::Text, &vec![notices()[0].clone(); 25]);
        assert!(many.ends_with("\nand 5 more: see shoal status"), "{many}");
        assert_eq!(many.lines().count(), 22);
    }

    #[test]
    fn slack_text_cannot_mention_anybody() {
        let body = parsed(AlertFormat::Slack);
        let text = body["text"].as_str().unwrap();
        assert!(text.contains("n2: &lt;!channel&gt; &amp; co\n"), "{text}");
    }

    #[test]
    fn json_has_the_documented_fields() {
        let body = parsed(AlertFormat::Json);
        assert_eq!([&body["alert"], &body["cluster"]], ["ops", "c1"]);
        let expected = json!({
            "status": "resolved", "kind": "node_down", "severity": "critical", "object": "n3", "stack": "",
            "message": "down", "command": "shoal node ls",
            "since": "1970-01-01T00:00:09.000Z", "ended": "1970-01-01T00:00:03.000Z",
        });
        assert_eq!(body["problems"][0], expected);
    }

    #[test]
    fn alertmanager_alerts_expire_and_never_start_after_their_end() {
        let body = parsed(AlertFormat::Alertmanager);
        assert_eq!(body[0]["startsAt"], body[0]["endsAt"]);
        let expected = json!({
            "labels": {"alertname": "node_down", "cluster": "c1", "object": "n2", "severity": "critical"},
            "annotations": {"summary": "<!channel> & co", "command": "shoal node ls"},
            "startsAt": "1970-01-01T00:00:05.000Z", "endsAt": "1970-01-01T00:00:45.000Z",
        });
        assert_eq!(body[1], expected);
    }

    fn incident() -> Vec<Notice> {
        let notice = Notice {
            message: "```\"@everyone ".repeat(30),
            ..notices()[1].clone()
        };
        vec![notice; 25]
    }

    #[test]
    fn discord_gets_one_code_block_within_its_limit() {
        let body: Value = serde_json::from_str(&body(AlertFormat::Discord, &incident())).unwrap();
        let content = body["content"].as_str().unwrap();
        assert!(content.len() <= 2000);
        assert_eq!(content.matches("```").count(), 2);
        assert_eq!(body["allowed_mentions"], json!({"parse": []}));
    }

    #[test]
    fn teams_gets_an_adaptive_card_within_its_limit() {
        let card = &parsed(AlertFormat::Teams)["attachments"][0]["content"];
        assert_eq!(card["type"], "AdaptiveCard");
        assert_eq!(card["body"][2]["inlines"][0]["text"], "shoal node ls");
        assert!(body(AlertFormat::Teams, &incident()).len() < 28_000);
    }

    #[test]
    fn refused_text_is_shortened_down_to_a_minimum() {
        with_message(AlertFormat::Slack, &incident(), |mut message| {
            assert!(message.reduced(StatusCode::TOO_MANY_REQUESTS).is_empty());
            for _ in 0..5 {
                message = message
                    .reduced(StatusCode::BAD_REQUEST)
                    .pop()
                    .unwrap_or(message);
            }
            assert!(message.text().len() <= chat::MIN_BYTES);
            assert!(message.reduced(StatusCode::BAD_REQUEST).is_empty());
        });
    }

    #[test]
    fn json_that_is_too_large_is_split() {
        with_message(AlertFormat::Json, &incident(), |message| {
            assert!(message.reduced(StatusCode::BAD_REQUEST).is_empty());
            let parts = message.reduced(StatusCode::PAYLOAD_TOO_LARGE);
            let counts: Vec<_> = parts.iter().map(|part| part.notices.len()).collect();
            assert_eq!(counts, [13, 12]);
        });
    }
}
