//! The attribute `#[lab::test]`.
#![forbid(unsafe_code)]

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::punctuated::Punctuated;
use syn::{Ident, ItemFn, Token, parse_macro_input, parse_quote};

const TIERS: [&str; 3] = ["quick", "full", "long"];
const TAGS: [&str; 7] = [
    "idle",
    "busy",
    "timed",
    "alone",
    "other_paths",
    "swarm_endpoint",
    "slow_links",
];

/// Marks a test that needs root, installed programs or a fast machine: `#[lab::test(full, busy)]`.
///
/// The first word is the tier, and the others are tags. CONTRIBUTING.md explains them. nextest
/// chooses tests by name, so the words become the end of the test's name: `NAME__full__busy`.
///
/// This takes the place of `#[test]`. An async test keeps its `#[tokio::test]`, below this.
#[proc_macro_attribute]
pub fn test(words: TokenStream, function: TokenStream) -> TokenStream {
    let words = parse_macro_input!(words with Punctuated::<Ident, Token![,]>::parse_terminated);
    let mut function = parse_macro_input!(function as ItemFn);
    if let Err(message) = check(words.iter().map(Ident::to_string)) {
        let error = syn::Error::new_spanned(words, message);
        return error.into_compile_error().into();
    }
    for word in &words {
        function.sig.ident = format_ident!("{}__{}", function.sig.ident, word);
    }
    if function.sig.asyncness.is_none() {
        function.attrs.push(parse_quote!(#[test]));
    }
    let begin = parse_quote! {
        let Some(_watchdog) = ::lab::begin_test() else { return };
    };
    function.block.stmts.insert(0, begin);
    quote!(#[allow(non_snake_case)] #function).into()
}

fn check(mut words: impl Iterator<Item = String>) -> Result<(), String> {
    let tier = words.next().unwrap_or_default();
    if !TIERS.contains(&tier.as_str()) {
        return Err(format!("begin with a tier: {}", TIERS.join(", ")));
    }
    match words.find(|tag| !TAGS.contains(&tag.as_str())) {
        Some(tag) => Err(format!("unknown tag {tag}: use {}", TAGS.join(", "))),
        None => Ok(()),
    }
}
