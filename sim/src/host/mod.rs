//! Simulated hosts: clients that speak real NBD bytes over the simulated network, and what they do
//! with it.

pub mod islands;
pub mod multi_conn;
pub mod nbd;
pub mod workload;
