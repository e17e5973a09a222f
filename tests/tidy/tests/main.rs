//! The rules for the source and the documents, as one program.

mod dependencies;
mod deploy;
mod documents;
mod guarantees;
mod modules;
mod source;
mod stages;
