//! Services and their tasks.

mod gpus;
mod grace_periods;
mod health;
mod lifecycle;
mod limits;
mod mounts;
mod options;
mod orchestration;
mod remote_tasks;
mod rollouts;
mod rollouts_slow;
mod safe_updates;
mod schedules;
mod task_containers;
