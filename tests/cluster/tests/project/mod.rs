//! `shoal project`, environments and previews.
