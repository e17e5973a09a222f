//! `#[derive(Stored)]` writes a prost struct for a type, and the conversions to and from that
//! struct. prost does all encoding.

use std::collections::BTreeSet;

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Data, DataEnum, DeriveInput, Error, Ident, Result, Variant};

use crate::attribute::{Options, tag_list};
use crate::fields::{Conversion, Fields};

pub fn expand(input: &DeriveInput) -> Result<TokenStream> {
    let (name, options) = (&input.ident, Options::one(&input.attrs)?);
    let mut conversion = match &input.data {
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
    let mut tags = Vec::from_iter(options.within);
    if let Some(tag) = options.within {
        conversion = within(tag, conversion);
    } else if let Data::Enum(data) = &input.data {
        tags = variant_tags(data)?;
    }
    let Conversion { items, record, pattern, store, load } = conversion;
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

                const TAGS: &[u32] = &[#(#tags),*];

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

fn variant_tags(data: &DataEnum) -> Result<Vec<u32>> {
    data.variants.iter().map(|variant| Options::one(&variant.attrs)?.first_tag(variant)).collect()
}

/// Makes the `inner` record the only field of another message.
fn within(tag: u32, inner: Conversion) -> Conversion {
    let (Conversion { items, record, pattern, store, load }, tag) = (inner, tag.to_string());
    Conversion {
        items: quote! {
            #items

            #[derive(PartialEq, prost::Message)]
            #[prost(skip_debug)]
            pub struct Outer {
                #[prost(message, optional, tag = #tag)]
                inner: Option<#record>,
            }
        },
        record: quote!(Outer),
        pattern,
        store: quote!(Outer { inner: Some(#store) }),
        load: quote!({
            let record = record.inner.ok_or(StateProblem::UnknownNumber)?;
            #load
        }),
    }
}

/// An enum without fields is stored as the number of its variant.
fn enumeration(data: &DataEnum) -> Result<Conversion> {
    let names = Vec::from_iter(data.variants.iter().map(|variant| &variant.ident));
    let numbers = variant_tags(data)?;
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
    for variant in &data.variants {
        let (case, options) = (&variant.ident, Options::one(&variant.attrs)?);
        let (prost, Conversion { items: own, record, pattern, store, load }) =
            oneof_case(name, variant, &options)?;
        items.extend(own);
        cases.extend(quote!(#prost #case(#record),));
        stores.extend(quote!(#pattern => #oneof::#case(#store),));
        loads.extend(quote!(#[allow(unused_variables)] #oneof::#case(record) => #load,));
    }
    let tags = variant_tags(data)?;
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
