mod kinds;
mod properties;
mod world;
