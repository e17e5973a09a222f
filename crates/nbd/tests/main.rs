//! Conversations with the NBD session, scripted and by real clients, as one program.

mod client;
mod conversations;
mod real_clients;
mod server;
