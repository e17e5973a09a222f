//! Tests of the `ballastd` program, as one program.

mod bad_input;
mod dev;
mod founding;
mod listeners;
mod reclaim;
mod support;
