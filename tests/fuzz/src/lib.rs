//! Code shared by the fuzz targets. Never part of the product.


pub mod nbd;
pub mod peer;
pub mod store;
