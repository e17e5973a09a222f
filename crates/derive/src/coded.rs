use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::parse::{Parse, ParseStream};
use syn::{Attribute, Data, DeriveInput, Error, Ident, Path, Result, Token};

/// The argument of `#[code(..)]`.
#[derive(Clone)]
enum Code {
    Fixed(Ident),
    By(Path),
}

impl Parse for Code {
    fn parse(input: ParseStream) -> Result<Self> {
        let word: Ident = input.parse()?;
        if word != "by" {
            return Ok(Self::Fixed(word));
        }
        input.parse::<Token![=]>()?;
        input.parse().map(Self::By)
    }
}

fn code_in(attributes: &[Attribute]) -> Result<Option<Code>> {
    let ours = attributes.iter().find(|attribute| attribute.path().is_ident("code"));
    ours.map(Attribute::parse_args).transpose()
}

pub fn expand(input: &DeriveInput) -> Result<TokenStream> {
    let (name, default) = (&input.ident, code_in(&input.attrs)?);
    let cases = match &input.data {
        Data::Struct(_) => vec![(name, quote!(#name), &input.attrs)],
        Data::Enum(data) => {
            let variants = data.variants.iter().map(|variant| (&variant.ident, &variant.attrs));
            variants.map(|(case, attributes)| (case, quote!(#name::#case), attributes)).collect()
        }
        Data::Union(_) => return Err(Error::new_spanned(name, "a union can't be an error")),
    };
    let cluster = quote!(::ballast_cluster);
    let (mut constants, mut arms, mut list) = (quote!(), quote!(), quote!());
    for (case, path, attributes) in cases {
        let (code, listed) = match code_in(attributes)?.or(default.clone()) {
            Some(Code::Fixed(code)) => {
                (quote!(#cluster::Code::#code), quote!(Some(#cluster::Code::#code)))
            }
            Some(Code::By(function)) => (quote!(#function(&error)), quote!(None)),
            None => return Err(Error::new_spanned(case, "needs a code, as in `#[code(Aborted)]`")),
        };
        let text = upper_snake_case(&case.to_string());
        let reason = format_ident!("{text}");
        constants
            .extend(quote!(pub const #reason: #cluster::Reason = #cluster::Reason::new(#text);));
        arms.extend(quote!(#path { .. } => (#code, #name::#reason),));
        list.extend(quote!((Self::#reason, #listed),));
    }
    Ok(quote! {
        #[allow(dead_code)]
        impl #name {
            #constants

            /// Each reason, with its code unless that depends on the error's fields.
            pub const REASONS: &[(#cluster::Reason, Option<#cluster::Code>)] = &[#list];
        }

        impl From<#name> for #cluster::Error {
            fn from(error: #name) -> Self {
                let (code, reason) = match &error { #arms };
                Self { code, reason, message: error.to_string() }
            }
        }
    })
}

fn upper_snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.extend(letter.to_uppercase());
    }
    text
}
