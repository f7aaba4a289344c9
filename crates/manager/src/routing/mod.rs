//! The managers' decisions for routes: the routers' assignments, and when idle services sleep and wake.

mod assignment;
mod idle;
#[cfg(test)]
mod tests;

pub(crate) use self::assignment::router_assignment;
pub use self::idle::IdleServices;
