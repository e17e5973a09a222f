//! Code shared by the fuzz targets. Never part of the product.

#![deny(missing_docs)]

pub mod nbd;
pub mod peer;
pub mod store;
