//! The fields of a struct or of an enum's variant, as a protobuf message or as a tuple.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Error, Ident, Index, Member, Result, Type};

use crate::attribute::{Options, tag_list};

/// The generated code for a type or a variant.
pub struct Conversion {
    /// The declarations that the rest needs.
    pub items: TokenStream,
    /// The type of the stored form.
    pub record: TokenStream,
    /// Matches a reference to the value, and binds the names that `store` uses.
    pub pattern: TokenStream,
    /// An expression for the record.
    pub store: TokenStream,
    /// An expression for the value, from a variable `record`. It may return an error.
    pub load: TokenStream,
}

struct Field {
    member: Member,
    /// The name that the pattern binds.
    binding: Ident,
    ty: Type,
    /// One for each protobuf field. With several, the field's record is a tuple of as many.
    options: Vec<Options>,
}

pub struct Fields {
    stored: Vec<Field>,
    /// These load as their default.
    skipped: Vec<Member>,
}

impl Fields {
    pub fn parse(fields: &syn::Fields) -> Result<Self> {
        let mut all = Self { stored: Vec::new(), skipped: Vec::new() };
        for (member, field) in fields.members().zip(fields) {
            let mut options = Options::all(&field.attrs)?;
            options.resize_with(options.len().max(1), Options::default);
            if options[1..].iter().any(|part| part.form.is_some()) {
                let message = "a conversion applies to the whole field: name it in the first part";
                return Err(Error::new_spanned(field, message));
            }
            let binding = format_ident!("field_{}", member);
            match options[0].skip {
                true => all.skipped.push(member),
                false => all.stored.push(Field { member, binding, ty: field.ty.clone(), options }),
            }
        }
        Ok(all)
    }

    /// The fields as a tuple. Each message that contains the tuple gives the elements their tags.
    pub fn tuple(&self) -> Conversion {
        let forms = self.stored.iter().map(Field::form);
        let stores = self.stored.iter().map(Field::store);
        let records = (0..self.stored.len()).map(Index::from).map(|at| quote!(record.#at));
        Conversion {
            items: quote!(),
            record: quote!((#(#forms::Record),*)),
            pattern: self.pattern(&quote!(Self)),
            store: quote!((#(#stores),*)),
            load: self.load(&quote!(Self), records),
        }
    }

    /// The fields as the message `record`. `path` is that of the struct or variant.
    pub fn message(&self, record: &Ident, path: &TokenStream) -> Result<Conversion> {
        let (mut items, mut declarations, mut bindings) = (quote!(), quote!(), quote!());
        let (mut all_names, mut records) = (Vec::new(), Vec::new());
        for field in &self.stored {
            let (names, store) = (field.record_names(), field.store());
            for (at, name) in names.iter().enumerate() {
                declarations.extend(field.declaration(at, name, record, &mut items)?);
            }
            let (bound, read) = match &names[..] {
                [name] => (quote!(#name), quote!(record.#name)),
                _ => (quote!((#(#names),*)), quote!((#(record.#names),*))),
            };
            bindings.extend(quote!(let #bound = #store;));
            records.push(read);
            all_names.extend(names);
        }
        items.extend(quote! {
            #[derive(PartialEq, prost::Message)]
            #[prost(skip_debug)]
            pub struct #record { #declarations }
        });
        Ok(Conversion {
            items,
            record: quote!(#record),
            pattern: self.pattern(path),
            store: quote!({ #bindings #record { #(#all_names),* } }),
            load: self.load(path, records),
        })
    }

    fn pattern(&self, path: &TokenStream) -> TokenStream {
        let members = self.stored.iter().map(|field| &field.member);
        let bindings = self.stored.iter().map(|field| &field.binding);
        quote!(#path { #(#members: #bindings,)* .. })
    }

    fn load(
        &self,
        path: &TokenStream,
        records: impl IntoIterator<Item = TokenStream>,
    ) -> TokenStream {
        let members = self.stored.iter().map(|field| &field.member);
        let (forms, skipped) = (self.stored.iter().map(Field::form), &self.skipped);
        let records = records.into_iter();
        quote!(#path { #(#members: #forms::load(#records)?,)* #(#skipped: Default::default(),)* })
    }
}

impl Field {
    fn form(&self) -> TokenStream {
        self.options[0].form_of(&self.ty)
    }

    fn store(&self) -> TokenStream {
        let (form, binding) = (self.form(), &self.binding);
        quote!(#form::store(#binding))
    }

    /// The names of the record's fields that hold this field.
    fn record_names(&self) -> Vec<Ident> {
        match (&self.member, self.options.len()) {
            (Member::Named(name), 1) => vec![name.clone()],
            (member, count) => (0..count).map(|at| format_ident!("part_{}_{at}", member)).collect(),
        }
    }

    /// Declares the record's field for the attribute `at`. Adds what that needs to `items`.
    fn declaration(
        &self,
        at: usize,
        name: &Ident,
        record: &Ident,
        items: &mut TokenStream,
    ) -> Result<TokenStream> {
        let (options, form, value) = (&self.options[at], self.form(), &self.ty);
        let tag = options.first_tag(value)?.to_string();
        if options.is_oneof {
            // prost takes only a plain path here.
            let alias = format_ident!("{record}Oneof");
            items.extend(quote!(type #alias = <#value as crate::stored::StoredOneof>::Oneof;));
            let tags = options.tags.iter().copied();
            let last_tag = tags.clone().max();
            items.extend(quote!(
                const _: () = assert!(
                    <#value as crate::stored::StoredOneof>::LAST_TAG == #last_tag,
                    "the field's range of tags must end at the last tag of its enum"
                );
            ));
            let (path, tags) = (alias.to_string(), tag_list(tags));
            return Ok(
                quote!(#[prost(oneof = #path, tags = #tags)] pub(crate) #name: Option<#alias>,),
            );
        }
        let kind = options.kind.as_ref();
        let kind = kind.ok_or_else(|| Error::new_spanned(value, "needs a protobuf type"))?;
        let required = (kind.to_string() == "message").then(|| quote!(required));
        let label = options.label.clone().or_else(|| self.label_of_type()).or(required).into_iter();
        let ty = match self.options.len() {
            1 => quote!(#form::Record),
            _ => quote!(<#form::Record as crate::stored::Element<#at>>::Type),
        };
        Ok(quote!(#[prost(#kind, #(#label,)* tag = #tag)] pub(crate) #name: #ty,))
    }

    /// The label that follows from the field's type, if that is converted in the usual way.
    fn label_of_type(&self) -> Option<TokenStream> {
        let (Type::Path(ty), [Options { form: None, .. }]) = (&self.ty, &self.options[..]) else {
            return None;
        };
        match ty.path.segments.last()?.ident.to_string().as_str() {
            "Option" => Some(quote!(optional)),
            "Vec" | "BTreeSet" => Some(quote!(repeated)),
            _ => None,
        }
    }
}
