//! The repository's tests, as one program.

mod costs;
mod damage;
mod histories;
mod keys;
mod scenes;
mod volume;
mod world;
