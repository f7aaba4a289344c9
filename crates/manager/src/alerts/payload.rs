//! The request bodies of the alert formats.

use std::collections::BTreeMap;

use serde::Serialize;
use shoal_types::{
    Timestamp,
    object::{Alert, AlertFormat, Notice},
};

/// Chat services limit the length of a message.
const MAX_LISTED: usize = 20;
/// Alertmanager resolves an alert that has not been repeated for this many intervals.
const VALID_INTERVALS: u32 = 4;

/// One request to an alert's receiver.
pub(super) struct Message<'a> {
    pub(super) alert: &'a Alert,
    /// The cluster's ID.
    pub(super) cluster: &'a str,
    pub(super) notices: &'a [Notice],
    pub(super) now: Timestamp,
}

#[derive(Serialize)]
struct JsonBody<'a> {
    alert: &'a str,
    cluster: &'a str,
    problems: Vec<JsonProblem<'a>>,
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
            AlertFormat::Slack => {
                // Slack reads `<...>` as a link or a mention.
                let text = self.text().replace('&', "&amp;");
                serde_json::to_string(&SlackBody {
                    text: text.replace('<', "&lt;").replace('>', "&gt;"),
                    mrkdwn: false,
                })
            }
            AlertFormat::Json => serde_json::to_string(&JsonBody {
                alert: &self.alert.name,
                cluster: self.cluster,
                problems: notices.map(json_problem).collect(),
            }),
            AlertFormat::Alertmanager => {
                let alerts: Vec<_> = notices.map(|notice| self.alertmanager(notice)).collect();
                serde_json::to_string(&alerts)
            }
        };
        Ok(Some(("application/json", json?)))
    }

    fn text(&self) -> String {
        let (firing, resolved): (Vec<_>, Vec<_>) =
            (self.notices.iter()).partition(|notice| notice.ended.is_none());
        let counts = [(firing.len(), "firing"), (resolved.len(), "resolved")];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let counts: Vec<_> = counts.map(|(n, word)| format!("{n} {word}")).collect();
        let name = &self.alert.name;
        let mut lines = vec![format!("Shoal alert {name}: {}", counts.join(", "))];
        for notice in firing.into_iter().chain(resolved).take(MAX_LISTED) {
            let tag = notice.ended.map_or(&*notice.severity, |_| "resolved");
            lines.push(format!("[{tag}] {}: {}", notice.object, notice.message));
            if notice.ended.is_none() && !notice.command.is_empty() {
                lines.push(format!("    {}", notice.command));
            }
        }
        if let rest @ 1.. = self.notices.len().saturating_sub(MAX_LISTED) {
            lines.push(format!("and {rest} more: see shoal status"));
        }
        lines.join("\n")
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

fn rfc3339(at: Timestamp) -> String {
    let at = jiff::Timestamp::from_nanosecond(at.0.into());
    format!("{:.3}", at.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};
    use shoal_types::{
        Id,
        object::{AlertState, Sensitive},
    };

    use super::*;

    fn body(format: AlertFormat, notices: &[Notice]) -> String {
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
        };
        message.body().unwrap().unwrap().1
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
}
