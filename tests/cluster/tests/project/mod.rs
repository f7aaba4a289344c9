//! `shoal project`, environments and previews.
mod maintenance;
mod maintenance_slow;
mod one_off;
mod one_off_slow;
