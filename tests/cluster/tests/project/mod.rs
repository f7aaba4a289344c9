//! `shoal project`, environments and previews.
mod confinement_slow;
mod daily;
mod daily_slow;
mod first_month_slow;
mod history;
mod logs;
mod logs_slow;
mod maintenance;
mod maintenance_slow;
mod migrate_slow;
mod one_off;
mod one_off_slow;
mod previews;
mod previews_slow;
mod variables;
mod variables_slow;
