//! Code shared by the fuzz targets. Never part of the product.

#![warn(missing_docs)]

pub mod nbd;
pub mod peer;
pub mod store;
