//! The `Status` column of `ps`.

use shoal_engine::{Snapshot, container::health::HealthStatus, standalone::Status};
use shoal_project::text::human;
use shoal_types::Timestamp;

/// `Up 5 minutes`, `Exited (1) 2 hours ago` (moby `daemon/container/state.go`).
pub(super) fn status(container: &Snapshot, now: Timestamp) -> String {
    let since = |at: Option<Timestamp>| {
        let age = now.since(at.unwrap_or(Timestamp::EPOCH));
        human::duration(age.as_secs().cast_signed())
    };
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
