//! Simulated hosts: clients that speak real NBD and NVMe bytes over the simulated network, and what
//! they do with it.

pub mod islands;
pub mod multi_conn;
pub mod nbd;
pub mod nvme;
pub mod nvme_queue;
pub mod workload;
