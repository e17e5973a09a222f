//! The repository's tests, as one program.

mod costs;
mod damage;
mod histories;
mod hostile;
mod keys;
mod locks;
mod scenes;
mod volume;
mod world;
