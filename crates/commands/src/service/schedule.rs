//! Scheduled jobs: their flags and the status of their runs.

use clap::Args;
use shoal_api_types::{convert::options, wire::Map};

// No doc comment, because clap would use it as the help text of each command.
#[derive(Debug, Args, Default)]
pub(crate) struct ScheduleFlags {
    /// Run a job at the times of a cron expression, such as "0 3 * * *", "@daily" or "@every 10m"
    #[arg(long, value_name = "string")]
    schedule: Option<String>,
    /// Longest delay with which a missed run still starts (s|m|h) (default 1h)
    #[arg(long, value_name = "duration")]
    schedule_late: Option<String>,
    /// Action to take if a run is due while the previous one is active: "skip" (default) or "replace"
    #[arg(long, value_name = "string")]
    schedule_overlap: Option<String>,
    /// Time after which a run is stopped (s|m|h)
    #[arg(long, value_name = "duration")]
    schedule_timeout: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin (default UTC)
    #[arg(long, value_name = "string")]
    schedule_zone: Option<String>,
}

impl ScheduleFlags {
    /// Sets the label of each given flag.
    pub(super) fn apply(&self, labels: &mut Map) {
        for (label, value) in [
            (options::SCHEDULE, &self.schedule),
            (options::SCHEDULE_LATE, &self.schedule_late),
            (options::SCHEDULE_OVERLAP, &self.schedule_overlap),
            (options::SCHEDULE_TIMEOUT, &self.schedule_timeout),
            (options::SCHEDULE_ZONE, &self.schedule_zone),
        ] {
            labels.extend(value.clone().map(|value| (label.to_owned(), value)));
        }
    }
}
