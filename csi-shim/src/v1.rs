//! `csi.v1`, as generated from `proto/csi.proto`.

#![allow(clippy::all, clippy::disallowed_methods, clippy::disallowed_types)]

tonic::include_proto!("csi.v1");
