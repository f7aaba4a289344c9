//! Sends the list of problems to webhooks, at least once. `notifier` decides, `payload` formats, and the rest does the IO.

mod announce;
mod chat;
mod deliver;
mod notifier;
mod payload;
mod run;
#[cfg(test)]
mod simulation;

pub use self::deliver::{DeliveryError, alert_headers, alert_receiver};
pub(crate) use self::run::run;
