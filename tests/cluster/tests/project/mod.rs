//! `shoal project`, environments and previews.
mod one_off;
mod one_off_slow;
