//! Autoscaling. `load` measures a service, `policy` chooses its replicas, and `run` proposes them. Only `run` does IO.
//!
//! The result is stored in `scaled_to`, outside the service's spec, so it never overwrites the spec
//! that a rollback returns to.

mod load;
mod policy;
mod run;

pub(crate) use self::run::run;
