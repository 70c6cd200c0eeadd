//! `#[derive(Layout)]`: implements `machine::Layout`, the binary format of commands, replies and
//! rows, for a struct or an enum.
//!
//! Fields are encoded in the order of their declaration. An enum begins with a `u8` tag. Each
//! variant declares its own tag, so that variants can be reordered without changing stored bytes. A
//! variant with an explicit discriminant (`Sent = 1`) has that number as its tag.
//!
//! | attribute | on | meaning |
//! |---|---|---|
//! | `#[layout(tag = 3)]` | variant | the first byte of the encoded variant |
//! | `#[layout(flatten)]` | variant that wraps a derived enum | uses that enum's tags |
//! | `#[layout(max = N)]` | field of type `Vec` | a longer list is a decoding error |
//! | `#[layout(with = module)]` | field | uses `module::encode` and `module::decode` |
//! | `#[layout(skip)]` | field | is not encoded, and decoded as its default |
//! | `#[layout(version = 1)]` | struct or enum | a version byte; other versions do not decode |
//! | `#[layout(check = function)]` | struct or enum | validates the value after decoding |
//! | `#[layout(size_hint = function)]` | struct or enum | implements `Layout::size_hint` |
//!
//! A flattened variant writes no tag of its own, and decodes every tag that no other variant has.
//! The functions have these signatures: `encode(&T, &mut Writer)`, `decode(&mut Reader)`,
//! `check(&Self) -> Result<(), DecodeError>` and `size_hint(&Self) -> usize`.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::spanned::Spanned as _;
use syn::{
    Attribute, Data, DataEnum, DeriveInput, Error, Expr, Fields, Ident, Path, Result, Variant,
};

/// Derives `machine::Layout`. See the crate's documentation for the attributes.
#[proc_macro_derive(Layout, attributes(layout))]
pub fn derive_layout(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    expand(&input).unwrap_or_else(|error| error.to_compile_error()).into()
}

/// The `#[layout(…)]` attributes of one item.
#[derive(Default)]
struct Options {
    tag: Option<Expr>,
    is_flattened: bool,
    max: Option<Expr>,
    with: Option<Path>,
    is_skipped: bool,
    version: Option<Expr>,
    check: Option<Path>,
    size_hint: Option<Path>,
}

impl Options {
    fn parse(attributes: &[Attribute]) -> Result<Self> {
        let mut options = Self::default();
        for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("layout")) {
            attribute.parse_nested_meta(|meta| {
                if meta.path.is_ident("flatten") {
                    options.is_flattened = true;
                } else if meta.path.is_ident("tag") {
                    options.tag = Some(meta.value()?.parse()?);
                } else if meta.path.is_ident("max") {
                    options.max = Some(meta.value()?.parse()?);
                } else if meta.path.is_ident("with") {
                    options.with = Some(meta.value()?.parse()?);
                } else if meta.path.is_ident("skip") {
                    options.is_skipped = true;
                } else if meta.path.is_ident("version") {
                    options.version = Some(meta.value()?.parse()?);
                } else if meta.path.is_ident("check") {
                    options.check = Some(meta.value()?.parse()?);
                } else if meta.path.is_ident("size_hint") {
                    options.size_hint = Some(meta.value()?.parse()?);
                } else {
                    return Err(meta.error(
                        "unknown option; use tag, flatten, max, with, skip, version, check, size_hint",
                    ));
                }
                Ok(())
            })?;
        }
        Ok(options)
    }
}

/// The code that encodes and decodes the fields of a struct or a variant.
struct FieldCode {
    /// Binds the fields by reference, for a `match` or `let`.
    pattern: TokenStream,
    encode: TokenStream,
    /// Builds the value from `input`.
    construct: TokenStream,
}

fn field_code(fields: &Fields) -> Result<FieldCode> {
    let mut names = Vec::new();
    let mut encode = TokenStream::new();
    let mut values = Vec::new();
    for (index, field) in fields.iter().enumerate() {
        let options = Options::parse(&field.attrs)?;
        let name = field.ident.clone().unwrap_or_else(|| format_ident!("field_{index}"));
        let ty = &field.ty;
        if options.is_skipped {
            encode.extend(quote!(let _ = #name;));
            values.push(quote!(::core::default::Default::default()));
            names.push(name);
            continue;
        }
        let (write, read) = match (&options.with, &options.max) {
            (Some(module), _) => {
                (quote!(#module::encode(#name, out);), quote!(#module::decode(input)?))
            }
            (None, Some(max)) => (quote!(out.list(#name);), quote!(input.list(#max)?)),
            (None, None) => (
                quote!(<#ty as ::machine::Layout>::encode(#name, out);),
                quote!(<#ty as ::machine::Layout>::decode(input)?),
            ),
        };
        encode.extend(write);
        values.push(read);
        names.push(name);
    }
    let (pattern, construct) = match fields {
        Fields::Named(_) => (quote!({ #(#names),* }), quote!({ #(#names: #values),* })),
        Fields::Unnamed(_) => (quote!(( #(#names),* )), quote!(( #(#values),* ))),
        Fields::Unit => (TokenStream::new(), TokenStream::new()),
    };
    Ok(FieldCode { pattern, encode, construct })
}

fn expand(input: &DeriveInput) -> Result<TokenStream> {
    let options = Options::parse(&input.attrs)?;
    let name = &input.ident;
    let (generics, type_generics, bounds) = input.generics.split_for_impl();
    let size_hint = options.size_hint.map(|function| {
        quote! {
            fn size_hint(&self) -> usize {
                #function(self)
            }
        }
    });
    let check = options.check.map(|function| quote!(#function(&value)?;));
    let (write_version, read_version) = match options.version {
        Some(version) => version_code(&to_words(&name.to_string()), &version),
        None => (TokenStream::new(), TokenStream::new()),
    };
    let (encode, decode, tagged) = match &input.data {
        Data::Struct(data) => {
            let FieldCode { pattern, encode, construct } = field_code(&data.fields)?;
            let decode = quote! {
                let value = Self #construct;
                #check
                Ok(value)
            };
            (quote!(let Self #pattern = self; #encode), decode, None)
        }
        Data::Enum(data) => {
            let (encode, decode) = enum_code(name, data)?;
            let tagged = quote! {
                #[automatically_derived]
                impl #generics ::machine::TaggedLayout for #name #type_generics #bounds {
                    fn decode_tagged(
                        tag: u8,
                        input: &mut ::machine::Reader,
                    ) -> ::core::result::Result<Self, ::machine::DecodeError> {
                        let value = #decode;
                        #check
                        Ok(value)
                    }
                }
            };
            let decode = quote! {
                let tag = input.u8()?;
                <Self as ::machine::TaggedLayout>::decode_tagged(tag, input)
            };
            (encode, decode, Some(tagged))
        }
        Data::Union(_) => return Err(Error::new(input.span(), "a union has no layout")),
    };
    Ok(quote! {
        #[automatically_derived]
        impl #generics ::machine::Layout for #name #type_generics #bounds {
            #[inline]
            fn encode(&self, out: &mut ::machine::Writer) {
                #write_version
                #encode
            }

            #[inline]
            fn decode(
                input: &mut ::machine::Reader,
            ) -> ::core::result::Result<Self, ::machine::DecodeError> {
                #read_version
                #decode
            }

            #size_hint
        }
        #tagged
    })
}

/// The code that writes the version byte, and the code that reads and checks it.
fn version_code(what: &str, version: &Expr) -> (TokenStream, TokenStream) {
    let what = format!("{what} version");
    let read = quote! {
        let version = input.u8()?;
        if version != #version {
            return Err(::machine::DecodeError::Unknown { what: #what, tag: version });
        }
    };
    (quote!(out.u8(#version);), read)
}

/// The `match` that encodes an enum, and the one that decodes it by `tag`.
fn enum_code(name: &Ident, data: &DataEnum) -> Result<(TokenStream, TokenStream)> {
    let (mut encode, mut decode) = (TokenStream::new(), TokenStream::new());
    let mut flattened_arm = None;
    let mut tags = Vec::new();
    for variant in &data.variants {
        let options = Options::parse(&variant.attrs)?;
        let variant_name = &variant.ident;
        if options.is_flattened {
            let inner = flattened_type(variant)?;
            encode.extend(
                quote!(Self::#variant_name(inner) => ::machine::Layout::encode(inner, out),),
            );
            let arm = quote! {
                tag => Self::#variant_name(<#inner as ::machine::TaggedLayout>::decode_tagged(tag, input)?),
            };
            if flattened_arm.replace(arm).is_some() {
                return Err(Error::new(variant.span(), "only one variant can be flattened"));
            }
            continue;
        }
        let number = variant.discriminant.as_ref().map(|(_, number)| number);
        let Some(tag) = options.tag.as_ref().or(number) else {
            return Err(Error::new(
                variant.span(),
                "a variant needs #[layout(tag = …)] or a number",
            ));
        };
        let tag_text = quote!(#tag).to_string();
        if tags.contains(&tag_text) {
            return Err(Error::new(tag.span(), "another variant has this tag"));
        }
        tags.push(tag_text);
        let FieldCode { pattern, encode: fields, construct } = field_code(&variant.fields)?;
        encode.extend(quote!(Self::#variant_name #pattern => { out.u8(#tag); #fields }));
        decode.extend(quote!(#tag => Self::#variant_name #construct,));
    }
    let what = to_words(&name.to_string());
    decode.extend(flattened_arm.unwrap_or_else(
        || quote!(tag => return Err(::machine::DecodeError::Unknown { what: #what, tag }),),
    ));
    Ok((quote!(match self { #encode }), quote!(match tag { #decode })))
}

fn flattened_type(variant: &Variant) -> Result<&syn::Type> {
    match &variant.fields {
        Fields::Unnamed(fields) if fields.unnamed.len() == 1 => Ok(&fields.unnamed[0].ty),
        _ => Err(Error::new(variant.span(), "a flattened variant has one unnamed field")),
    }
}

/// Converts a type name such as `AccountKey` to `account key`, for error messages.
fn to_words(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.extend(letter.to_lowercase());
    }
    words
}
