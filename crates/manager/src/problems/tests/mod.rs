mod deployments;
mod kinds;
mod properties;
mod recovery;
mod world;
