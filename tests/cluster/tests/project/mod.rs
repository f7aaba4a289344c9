//! `shoal project`, environments and previews.
mod daily;
mod maintenance;
mod maintenance_slow;
mod one_off;
mod one_off_slow;
