//! The `Status` column of `ps`.

use shoal_engine::{Snapshot, container::health::HealthStatus, standalone::Status};
use shoal_types::Timestamp;

/// `Up 5 minutes`, `Exited (1) 2 hours ago` (moby `daemon/container/state.go`).
pub(super) fn status(container: &Snapshot, now: Timestamp) -> String {
    let since =
        |at: Option<Timestamp>| human_duration(now.since(at.unwrap_or(Timestamp::EPOCH)).as_secs());
    let (observed, code) = (&container.observed, container.exit_code());
    let (started, finished) = (
        observed.run.started,
        observed.run.end.as_ref().map(|end| end.at),
    );
    match container.status() {
        Status::Created => "Created".to_owned(),
        Status::Running => {
            let health = match observed.health.as_ref().map(|health| health.status) {
                Some(HealthStatus::Starting) => " (health: starting)".to_owned(),
                Some(status) => format!(" ({})", status.as_str()),
                None => String::new(),
            };
            format!("Up {}{health}", since(started))
        }
        Status::Paused => format!("Up {} (Paused)", since(started)),
        Status::Restarting => format!("Restarting ({code}) {} ago", since(finished)),
        Status::Removing => "Removal In Progress".to_owned(),
        Status::Exited => format!("Exited ({code}) {} ago", since(finished)),
    }
}

/// Formats a duration in the largest unit that fits, as Docker's `go-units` does.
fn human_duration(seconds: u64) -> String {
    let (minutes, hours) = (seconds / 60, (seconds + 1800) / 3600);
    match (seconds, minutes, hours) {
        (0, ..) => "Less than a second".to_owned(),
        (1, ..) => "1 second".to_owned(),
        (2..60, ..) => format!("{seconds} seconds"),
        (_, 1, _) => "About a minute".to_owned(),
        (_, 2..60, _) => format!("{minutes} minutes"),
        (_, _, 1) => "About an hour".to_owned(),
        (_, _, 2..48) => format!("{hours} hours"),
        (_, _, 48..336) => format!("{} days", hours / 24),
        (_, _, 336..1440) => format!("{} weeks", hours / 24 / 7),
        (_, _, 1440..17520) => format!("{} months", hours / 24 / 30),
        _ => format!("{} years", hours / 24 / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_the_docker_format() {
        let cases = [
            (0, "Less than a second"),
            (1, "1 second"),
            (59, "59 seconds"),
            (60, "About a minute"),
            (180, "3 minutes"),
            (3600, "About an hour"),
            (7200, "2 hours"),
            (3 * 86_400, "3 days"),
            (21 * 86_400, "3 weeks"),
            (90 * 86_400, "3 months"),
            (800 * 86_400, "2 years"),
        ];
        for (seconds, text) in cases {
            assert_eq!(human_duration(seconds), text);
        }
    }
}
