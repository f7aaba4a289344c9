//! Compares the loader with `docker compose config` on generated projects.

mod canonical;
mod generate;
mod with_compose;
