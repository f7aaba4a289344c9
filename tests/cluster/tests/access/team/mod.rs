//! The web page at its host name, personal logins, and the page's jobs.

mod browser_slow;
mod failures;
mod fixture;
mod jobs;
mod servers_slow;
mod sign_in;
