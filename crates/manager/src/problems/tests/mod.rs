mod deployments;
mod kinds;
mod properties;
mod protection;
mod recovery;
mod responses;
mod time;
mod world;
