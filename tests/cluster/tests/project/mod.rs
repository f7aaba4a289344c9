//! `shoal project`, environments and previews.
mod confinement;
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
mod preview_removal;
mod previews;
mod rename;
mod variable_lifetime;
mod variables;
