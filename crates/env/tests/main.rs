//! Tests of the Linux backend and of the recorder, as one program.

mod linux;
mod record;
