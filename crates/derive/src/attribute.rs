use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::parse::{Parse, ParseStream};
use syn::punctuated::Punctuated;
use syn::{Attribute, Error, Ident, LitInt, LitStr, Path, Result, Token, Type};

/// What `#[stored(..)]` says about a type, a variant or one protobuf field.
#[derive(Default)]
pub struct Options {
    /// One tag, or those of an inline `oneof`.
    pub tags: Vec<u32>,
    /// The protobuf type, as prost's attribute spells it.
    pub kind: Option<TokenStream>,
    /// `optional` or `repeated`.
    pub label: Option<TokenStream>,
    /// The `Form` that converts the value, unless that is the type's own `Stored`.
    pub form: Option<TokenStream>,
    pub is_oneof: bool,
    pub skip: bool,
    pub flatten: bool,
    /// The tag of the only field of a message around the type's record.
    pub within: Option<u32>,
    pub after_store: Option<Path>,
    pub after_load: Option<Path>,
}

impl Options {
    /// The parts of the attribute, between its semicolons.
    pub fn all(attributes: &[Attribute]) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for ours in attributes.iter().filter(|attribute| attribute.path().is_ident("stored")) {
            all.extend(ours.parse_args_with(Punctuated::<Self, Token![;]>::parse_terminated)?);
        }
        Ok(all)
    }

    pub fn one(attributes: &[Attribute]) -> Result<Self> {
        let mut all = Self::all(attributes)?;
        match all.len() {
            0 | 1 => Ok(all.pop().unwrap_or_default()),
            _ => Err(Error::new_spanned(&attributes[0], "only a field may have several tags")),
        }
    }

    pub fn first_tag(&self, item: impl ToTokens) -> Result<u32> {
        let tag = self.tags.first().copied();
        tag.ok_or_else(|| Error::new_spanned(item, "needs a tag, as in `#[stored(1, ..)]`"))
    }

    /// The implementation of `Form` that converts a value of type `value`.
    pub fn form_of(&self, value: &Type) -> TokenStream {
        let form = self.form.clone().unwrap_or(quote!(crate::stored::Plain));
        quote!(<#form as Form<#value>>)
    }

    fn parse_tags(&mut self, input: ParseStream) -> Result<()> {
        let first: u32 = input.parse::<LitInt>()?.base10_parse()?;
        let mut last = first;
        if input.parse::<Option<Token![..=]>>()?.is_some() {
            last = input.parse::<LitInt>()?.base10_parse()?;
            (self.is_oneof, self.form) = (true, Some(quote!(crate::stored::Inline)));
        }
        self.tags.extend(first..=last);
        Ok(())
    }

    fn parse_word(&mut self, input: ParseStream) -> Result<()> {
        let word: Ident = input.parse()?;
        match word.to_string().as_str() {
            "bool" | "fixed64" | "message" | "string" | "uint32" | "uint64" => {
                self.kind = Some(quote!(#word));
            }
            "bytes" => self.kind = Some(quote!(bytes = "vec")),
            // Protobuf encodes the two alike.
            "enumeration" => self.kind = Some(quote!(int32)),
            "map" => {
                let types: LitStr = value(input)?;
                self.kind = Some(quote!(btree_map = #types));
            }
            "optional" | "repeated" => self.label = Some(quote!(#word)),
            "omit_default" => {
                self.label = Some(quote!(optional));
                self.form = Some(quote!(crate::stored::OmitDefault));
            }
            "zero_is_none" => self.form = Some(quote!(crate::stored::ZeroIsNone)),
            "with" => self.form = Some(value::<Path>(input)?.into_token_stream()),
            "skip" => self.skip = true,
            "flatten" => self.flatten = true,
            "within" => self.within = Some(value::<LitInt>(input)?.base10_parse()?),
            "after_store" => self.after_store = Some(value(input)?),
            "after_load" => self.after_load = Some(value(input)?),
            _ => return Err(Error::new_spanned(word, "unknown option of `stored`")),
        }
        Ok(())
    }
}

/// The tags of a `oneof`, as prost's attribute spells them.
pub fn tag_list(tags: impl IntoIterator<Item = u32>) -> String {
    Vec::from_iter(tags.into_iter().map(|tag| tag.to_string())).join(", ")
}

fn value<T: Parse>(input: ParseStream) -> Result<T> {
    input.parse::<Token![=]>()?;
    input.parse()
}

impl Parse for Options {
    fn parse(input: ParseStream) -> Result<Self> {
        let mut options = Self::default();
        loop {
            match input.peek(LitInt) {
                true => options.parse_tags(input)?,
                false => options.parse_word(input)?,
            }
            if input.parse::<Option<Token![,]>>()?.is_none() {
                return Ok(options);
            }
        }
    }
}
