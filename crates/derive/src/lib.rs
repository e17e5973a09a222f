//! `#[derive(Stored)]`, which gives a type of the cluster's state its protobuf form.
//!
//! The macro writes a prost struct for the type, and the conversions to and from that struct. prost
//! does all encoding. Only `ballast-cluster` can use the macro: the generated code names the traits
//! in that crate's `stored` module, which also documents the attributes.

mod attribute;
mod fields;

use std::collections::BTreeSet;

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Data, DataEnum, DeriveInput, Error, Ident, Result, Variant};

use crate::attribute::{Options, tag_list};
use crate::fields::{Conversion, Fields};

#[proc_macro_derive(Stored, attributes(stored))]
pub fn derive_stored(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    expand(&input).unwrap_or_else(Error::into_compile_error).into()
}

fn expand(input: &DeriveInput) -> Result<TokenStream> {
    let (name, options) = (&input.ident, Options::one(&input.attrs)?);
    let Conversion { items, record, pattern, store, load } = match &input.data {
        Data::Struct(data) if options.flatten => Fields::parse(&data.fields)?.tuple(),
        Data::Struct(data) => {
            Fields::parse(&data.fields)?.message(&format_ident!("{name}Record"), &quote!(Self))?
        }
        Data::Enum(data) if data.variants.iter().all(|variant| variant.fields.is_empty()) => {
            enumeration(data)?
        }
        Data::Enum(data) => oneof(name, data)?,
        Data::Union(_) => return Err(Error::new_spanned(name, "a union can't be stored")),
    };
    let after_store = options.after_store.iter();
    let after_load = options.after_load.iter();
    // The block keeps the generated names out of the type's module.
    Ok(quote! {
        #[allow(private_interfaces, clippy::large_enum_variant)]
        const _: () = {
            use crate::stored::{Form, StateProblem, Stored};

            #items

            impl Stored for #name {
                type Record = #record;

                fn store(&self) -> #record {
                    let #pattern = self;
                    let record = #store;
                    #(let record = #after_store(record);)*
                    record
                }

                fn load(record: #record) -> Result<Self, StateProblem> {
                    let value = #load;
                    #(let value = #after_load(value)?;)*
                    Ok(value)
                }
            }
        };
    })
}

/// An enum without fields is stored as the number of its variant.
fn enumeration(data: &DataEnum) -> Result<Conversion> {
    let names = Vec::from_iter(data.variants.iter().map(|variant| &variant.ident));
    let number = |variant: &Variant| Options::one(&variant.attrs)?.first_tag(variant);
    let numbers = data.variants.iter().map(number).collect::<Result<Vec<_>>>()?;
    if BTreeSet::from_iter(&numbers).len() < numbers.len() {
        return Err(Error::new_spanned(&data.variants, "two variants have the same number"));
    }
    let numbers = Vec::from_iter(numbers.into_iter().map(u32::cast_signed));
    Ok(Conversion {
        items: quote!(),
        record: quote!(i32),
        pattern: quote!(value),
        store: quote!(match value { #(Self::#names => #numbers),* }),
        load: quote! {
            match record {
                #(#numbers => Self::#names,)*
                _ => return Err(StateProblem::UnknownNumber),
            }
        },
    })
}

/// Any other enum is stored as a message with one `oneof`.
fn oneof(name: &Ident, data: &DataEnum) -> Result<Conversion> {
    let (record, oneof) = (format_ident!("{name}Record"), format_ident!("{name}Oneof"));
    let (mut items, mut cases, mut stores, mut loads) = (quote!(), quote!(), quote!(), quote!());
    let mut tags = Vec::new();
    for variant in &data.variants {
        let (case, options) = (&variant.ident, Options::one(&variant.attrs)?);
        let (prost, Conversion { items: own, record, pattern, store, load }) =
            oneof_case(name, variant, &options)?;
        tags.push(options.first_tag(variant)?);
        items.extend(own);
        cases.extend(quote!(#prost #case(#record),));
        stores.extend(quote!(#pattern => #oneof::#case(#store),));
        loads.extend(quote!(#[allow(unused_variables)] #oneof::#case(record) => #load,));
    }
    let last_tag = tags.iter().copied().max();
    let (path, tags) = (oneof.to_string(), tag_list(tags));
    items.extend(quote! {
        #[derive(PartialEq, prost::Oneof)]
        #[prost(skip_debug)]
        pub enum #oneof { #cases }

        #[derive(PartialEq, prost::Message)]
        #[prost(skip_debug)]
        pub struct #record {
            #[prost(oneof = #path, tags = #tags)]
            case: Option<#oneof>,
        }

        impl crate::stored::StoredOneof for #name {
            type Oneof = #oneof;

            const LAST_TAG: u32 = #last_tag;

            fn store_case(&self) -> #oneof {
                match self { #stores }
            }

            fn load_case(case: #oneof) -> Result<Self, StateProblem> {
                Ok(match case { #loads })
            }
        }
    });
    let inline = quote!(<crate::stored::Inline as Form<Self>>);
    Ok(Conversion {
        items,
        record: quote!(#record),
        pattern: quote!(value),
        store: quote!(#record { case: #inline::store(value) }),
        load: quote!(#inline::load(record.case)?),
    })
}

/// The prost attribute and the conversion of one variant. A variant whose attribute names a
/// protobuf type is stored as its only field, and any other as a message of its fields.
fn oneof_case(
    name: &Ident,
    variant: &Variant,
    options: &Options,
) -> Result<(TokenStream, Conversion)> {
    let (case, tag) = (&variant.ident, options.first_tag(variant)?.to_string());
    let path = quote!(Self::#case);
    let Some(kind) = &options.kind else {
        let record = format_ident!("{name}{case}Record");
        let conversion = Fields::parse(&variant.fields)?.message(&record, &path)?;
        return Ok((quote!(#[prost(message, tag = #tag)]), conversion));
    };
    let (items, prost) = (quote!(), quote!(#[prost(#kind, tag = #tag)]));
    let conversion = match Vec::from_iter(&variant.fields)[..] {
        [] => {
            let (record, store) = (quote!(bool), quote!(true));
            Conversion { items, record, pattern: path.clone(), store, load: path }
        }
        [field] if field.ident.is_none() => {
            let form = options.form_of(&field.ty);
            Conversion {
                items,
                record: quote!(#form::Record),
                pattern: quote!(#path(value)),
                store: quote!(#form::store(value)),
                load: quote!(#path(#form::load(record)?)),
            }
        }
        _ => return Err(Error::new_spanned(variant, "give each field its own tag and type")),
    };
    Ok((prost, conversion))
}
