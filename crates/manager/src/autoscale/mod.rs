//! Autoscaling. `load` measures a service, `policy` chooses its replicas, and `run` proposes them. Only `run` does IO.

mod load;
mod policy;
mod run;

pub(crate) use self::run::run;
