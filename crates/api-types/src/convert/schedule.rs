//! Converts the schedule of a job from its labels, and its runs to the API's JSON.

use shoal_types::{
    object::{Run, RunOutcome, Service},
    spec::{Overlap, Schedule, ServiceSpec, Times, Zone},
};

use super::{
    attachment::Resolve,
    error::Result,
    options::{
        SCHEDULE, SCHEDULE_LATE, SCHEDULE_OVERLAP, SCHEDULE_TIMEOUT, SCHEDULE_ZONE, choice,
        duration, invalid,
    },
};
use crate::wire;

/// The longest schedule or time zone, in bytes.
const MAX_LENGTH: usize = 512;

pub(super) fn schedule(spec: &ServiceSpec, resolve: &dyn Resolve) -> Result<Option<Schedule>> {
    let labels = &spec.labels;
    let is_long = |label: &&str| {
        labels
            .get(*label)
            .is_some_and(|text| text.len() > MAX_LENGTH)
    };
    if let Some(label) = [SCHEDULE, SCHEDULE_ZONE].into_iter().find(is_long) {
        return Err(invalid(label, format!("use at most {MAX_LENGTH} bytes")));
    }
    let Some(times) = labels.get(SCHEDULE) else {
        let options = [
            SCHEDULE_ZONE,
            SCHEDULE_OVERLAP,
            SCHEDULE_LATE,
            SCHEDULE_TIMEOUT,
        ];
        return match options
            .into_iter()
            .find(|label| labels.contains_key(*label))
        {
            Some(label) => Err(invalid(
                label,
                format!("set {SCHEDULE} too, or remove this label"),
            )),
            None => Ok(None),
        };
    };
    if !spec.mode.is_job() {
        let fix = "only jobs have schedules: use the mode replicated-job or global-job";
        return Err(invalid(SCHEDULE, fix));
    }
    let times = times.parse::<Times>();
    let default = Schedule::new(times.map_err(|error| invalid(SCHEDULE, error))?);
    let overlaps = [("skip", Overlap::Skip), ("replace", Overlap::Replace)];
    Ok(Some(Schedule {
        times: default.times,
        zone: zone(
            labels.get(SCHEDULE_ZONE).map_or("UTC", String::as_str),
            resolve,
        )?,
        overlap: choice(labels, SCHEDULE_OVERLAP, &overlaps)?.unwrap_or(default.overlap),
        late: duration(labels, SCHEDULE_LATE)?.unwrap_or(default.late),
        timeout: duration(labels, SCHEDULE_TIMEOUT)?,
    }))
}

fn zone(name: &str, resolve: &dyn Resolve) -> Result<Zone> {
    if name == "UTC" {
        return Ok(Zone::default());
    }
    // A POSIX rule needs no database. Require its daylight saving part: as a rule, `UTC+2` is two hours *behind* UTC.
    let rule = || Zone::from_rule(name).filter(|_| name.contains(','));
    resolve.time_zone(name).or_else(rule).ok_or_else(|| {
        let fix = format!(
            "unknown time zone {name:?}: use a name such as Europe/Berlin, and install tzdata on the managers"
        );
        invalid(SCHEDULE_ZONE, fix)
    })
}

/// Returns the status of a job that has a schedule.
pub(super) fn job_status(service: &Service, schedule: &Schedule) -> wire::JobStatus {
    let runs = &service.extensions.runs;
    let started_at = runs.history.last().map(|run| run.started_at);
    wire::JobStatus {
        job_iteration: wire::Version { index: runs.last },
        last_execution: wire::Time(started_at),
        schedule: Some(wire::ScheduleStatus {
            next_run: wire::Time(schedule.next_after(runs.handled_until)),
            last_skipped: runs.skipped.map(wire::Time::from),
            runs: runs.history.iter().map(run_out).collect(),
        }),
    }
}

fn run_out(run: &Run) -> wire::JobRun {
    let state = match run.ended.map(|(_, outcome)| outcome) {
        None => wire::RunState::Running,
        Some(RunOutcome::Succeeded) => wire::RunState::Succeeded,
        Some(RunOutcome::Failed) => wire::RunState::Failed,
        Some(RunOutcome::TimedOut) => wire::RunState::TimedOut,
        Some(RunOutcome::Replaced) => wire::RunState::Replaced,
        Some(RunOutcome::Empty) => wire::RunState::NoTasks,
    };
    wire::JobRun {
        number: run.number,
        state,
        scheduled_at: run.due.map(wire::Time::from),
        started_at: run.started_at.into(),
        ended_at: run.ended.map(|(at, _)| at.into()),
    }
}
