mod deployments;
mod kinds;
mod properties;
mod recovery;
mod time;
mod world;
