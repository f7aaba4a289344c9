mod deployments;
mod kinds;
mod properties;
mod world;
