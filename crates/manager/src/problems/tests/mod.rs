mod deployments;
mod kinds;
mod properties;
mod protection;
mod recovery;
mod time;
mod world;
