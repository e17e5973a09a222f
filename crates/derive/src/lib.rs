//! The derive macros of `ballast-cluster`.

mod attribute;
mod coded;
mod fields;
mod record;

use proc_macro::TokenStream;
use syn::{DeriveInput, Error, parse_macro_input};

/// Gives a type of the cluster's state its protobuf form.
///
/// Only `ballast-cluster` can use this macro: the generated code names the traits in that crate's
/// `stored` module, which also documents the attributes.
#[proc_macro_derive(Stored, attributes(stored))]
pub fn derive_stored(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    record::expand(&input).unwrap_or_else(Error::into_compile_error).into()
}

/// Lets an error type become a `ballast_cluster::Error`.
///
/// `#[code(NotFound)]` gives a variant or a struct its code. On an enum, the attribute is the
/// default for the variants. With `#[code(by = function)]`, a function of `&self` picks the code.
///
/// The reason is the name of the variant or struct in upper snake case. The type gets a constant of
/// that name for each reason, and a constant `REASONS` that lists the reasons with their codes.
/// Clients see reasons, so renaming a variant changes the API.
#[proc_macro_derive(Coded, attributes(code))]
pub fn derive_coded(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    coded::expand(&input).unwrap_or_else(Error::into_compile_error).into()
}
